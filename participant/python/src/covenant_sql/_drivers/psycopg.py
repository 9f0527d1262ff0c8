"""Adapts the blocking and the asyncio connections of psycopg 3."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import psycopg
from psycopg.rows import tuple_row
from psycopg.sql import Composable

from . import STANDBY_WAIT, Answer, Commit, PostgresDriver, Report, Status, settled

_STATUSES = tuple(Status)


class Psycopg(PostgresDriver):
    """After `begin` the connection is in autocommit mode, so that psycopg sends no BEGIN of its own."""

    errors = (psycopg.Error,)
    gives_all_rows = True

    def __init__(self, raw: Any) -> None:
        super().__init__(raw)
        self.is_async, self._autocommit = isinstance(raw, psycopg.AsyncConnection), raw.autocommit

    async def run(self, sql: str) -> Answer:
        cursor: Any = (psycopg.AsyncCursor if self.is_async else psycopg.Cursor)(self.raw, row_factory=tuple_row)
        # No statement is named for a pooler to lose.
        await settled(cursor.execute(sql, prepare=False))
        rows = []
        while True:
            if cursor.pgresult.ntuples:
                rows += await settled(cursor.fetchall())
            if not cursor.nextset():
                return Answer(rows)

    async def show(self, names: Sequence[str]) -> list[Any]:
        return [row[0] for row in (await self.run("; ".join(f"SHOW {name}" for name in names))).rows]

    async def _set_autocommit(self, value: bool) -> None:
        if self.is_async:
            await self.raw.set_autocommit(value)
        else:
            self.raw.autocommit = value

    async def begin(self, then: str = "") -> None:
        level = self.raw.isolation_level
        modes = [f"ISOLATION LEVEL {level.name.replace('_', ' ')}"] if level else []
        if self.raw.read_only is not None:
            modes.append("READ ONLY" if self.raw.read_only else "READ WRITE")
        if self.raw.deferrable is not None:
            modes.append("DEFERRABLE" if self.raw.deferrable else "NOT DEFERRABLE")
        await self.run_outside(" ".join(["BEGIN", *modes]) + (then and f"; {then}"))

    async def commit(self, check: str) -> Commit:
        functions: list[str | None] = []

        def note(notice: psycopg.errors.Diagnostic) -> None:
            functions.append(notice.source_function)

        kind: Any = psycopg.AsyncConnection if self.is_async else psycopg.Connection
        self.raw.add_notice_handler(note)
        try:
            # The class's own method needs no cursor. That of the connection is hooked.
            await (self.end(f"{check}; COMMIT") if check else settled(kind.commit(self.raw)))
        finally:
            self.raw.remove_notice_handler(note)
        return Commit.NOT_REPLICATED if STANDBY_WAIT in functions else Commit.DONE

    def hear_notices(self, hear: Callable[[str], None]) -> Callable[[], object]:
        def note(notice: psycopg.errors.Diagnostic) -> None:
            hear(notice.message_primary or "")

        self.raw.add_notice_handler(note)
        return lambda: self.raw.remove_notice_handler(note)

    async def run_outside(self, sql: str) -> None:
        await self._set_autocommit(True)
        await self.run(sql)

    async def restore(self) -> None:
        if self.raw.autocommit != self._autocommit:
            await self._set_autocommit(self._autocommit)

    def status(self) -> Status:
        status = _STATUSES[(pgconn := self.raw.pgconn).transaction_status]
        return Status.BUSY if pgconn.pipeline_status and status is not Status.CLOSED else status

    def parameter(self, name: str) -> str:
        return "" if self.is_closed() else (self.raw.pgconn.parameter_status(name.encode()) or b"").decode(errors="replace")

    def report(self, error: BaseException) -> Report:
        if not isinstance(error, psycopg.Error):
            return Report()
        said = error.diag
        message = said.message_primary or str(error)
        severity, routine = said.severity_nonlocalized or "", said.source_function or ""
        return Report(error.sqlstate or "", message, severity, routine, said.context or "")

    def text_of(self, query: Any) -> str:
        if isinstance(query, Composable):
            return query.as_string(self.raw)
        if isinstance(query, bytes):
            return query.decode(self.raw.info.encoding, errors="replace")
        # A template string has its text in parts.
        return query if isinstance(query, str) else " ? ".join(getattr(query, "strings", ()))

    def discard(self) -> None:
        # A pool can make close() return the connection instead.
        self.raw.pgconn.finish()
