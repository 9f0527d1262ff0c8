"""Adapts the connections of psycopg2."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import psycopg2
from psycopg2.extensions import cursor as Cursor
from psycopg2.extensions import encodings
from psycopg2.sql import Composable

from . import Answer, Commit, PostgresDriver, Report, Status

_MAY_WARN_IN_ANOTHER_LANGUAGE = (
    "SELECT 1 WHERE current_setting('synchronous_standby_names') <> '' "
    "AND current_setting('lc_messages') !~ '^(C|POSIX|en|English)([._]|$)'"
)


class Psycopg2(PostgresDriver):
    """Its methods cannot be replaced, but after `tpc_begin` psycopg2 itself refuses `commit()` and `rollback()`.

    Autocommit mode would instead make them do nothing, and would rule out named cursors.
    """

    errors = (psycopg2.Error,)

    def __init__(self, raw: Any) -> None:
        super().__init__(raw)
        self._autocommit, self._has_begun = raw.autocommit, False

    async def run(self, sql: str) -> Answer:
        with self.raw.cursor(cursor_factory=Cursor) as cursor:
            cursor.execute(sql)
            return Answer(cursor.fetchall() if cursor.description else ())

    async def begin(self, then: str = "") -> None:
        self.raw.autocommit = False
        self.let_begin()
        if then:
            await self.run(then)

    def let_begin(self) -> None:
        # It sends only BEGIN, and this id is never used.
        self.raw.tpc_begin("covenant")
        self._has_begun = True

    async def end(self, sql: str) -> None:
        if sql == "ROLLBACK":
            self._leave()
        else:
            # psycopg2 does not notice the end, and the server would log a warning about its own ROLLBACK.
            await self.run(f"{sql}; BEGIN")

    async def commit(self, check: str) -> Commit:
        if check:
            await self.run(check)
        earlier, self.raw.notices = self.raw.notices, []
        try:
            # Without `tpc_prepare` it sends a plain COMMIT.
            self.raw.tpc_commit()
            self._has_begun = False
            return Commit.NOT_REPLICATED if await self._may_be_cancelled(self.raw.notices) else Commit.DONE
        except psycopg2.Error:
            # psycopg2 keeps the id, and would refuse every commit and rollback until a transaction with one has ended.
            with suppress(psycopg2.Error):
                self.raw.tpc_begin("covenant")
            raise
        finally:
            earlier += self.raw.notices
            self.raw.notices = earlier

    async def _may_be_cancelled(self, notices: list[str]) -> bool:
        """Whether a commit's notices may say that its wait for a standby was cancelled. psycopg2 has only their texts."""
        if not notices or any("wait for synchronous replication" in notice for notice in notices):
            return bool(notices)
        try:
            self.raw.autocommit = True
            return bool((await self.run(_MAY_WARN_IN_ANOTHER_LANGUAGE)).rows)
        except psycopg2.Error:
            return True

    def hear_notices(self, hear: Callable[[str], None]) -> Callable[[], object]:
        own = self.raw.notices

        class Notices(list[str]):
            def append(self, notice: str) -> None:
                hear(notice)
                super().append(notice)
                own.append(notice)

        self.raw.notices = Notices(own if isinstance(own, list) else ())
        return lambda: setattr(self.raw, "notices", own)

    def _leave(self) -> None:
        if self._has_begun:
            self._has_begun = False
            self.raw.tpc_rollback()

    async def run_outside(self, sql: str) -> None:
        self._leave()
        self.raw.autocommit = True
        await self.run(sql)

    async def restore(self) -> None:
        self._leave()
        self.raw.autocommit = self._autocommit

    def status(self) -> Status:
        return Status.CLOSED if self.raw.closed else Status(self.raw.get_transaction_status())

    def parameter(self, name: str) -> str:
        return "" if self.raw.closed else self.raw.get_parameter_status(name) or ""

    def report(self, error: BaseException) -> Report:
        if not isinstance(error, psycopg2.Error):
            return Report()
        said = error.diag
        message = said.message_primary or str(error)
        return Report(error.pgcode or "", message, said.severity_nonlocalized or "", said.source_function or "")

    def text_of(self, query: Any) -> str:
        if isinstance(query, Composable):
            return query.as_string(self.raw)
        return query.decode(encodings[self.raw.encoding], errors="replace") if isinstance(query, bytes) else str(query)
