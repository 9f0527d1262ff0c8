"""Adapts the connections of asyncpg, with or without SQLAlchemy's adapter around them."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import asyncpg

from . import STANDBY_WAIT, Answer, Commit, PostgresDriver, Report, Status

_WITH_ROWS = ("SELECT", "SHOW")


class Asyncpg(PostgresDriver):
    """asyncpg does not tell whether a transaction has failed, so that is concluded from its errors."""

    is_async = True
    errors = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)
    needs = ("_top_xact", "_stmt_exclusive_section", "_transport")
    adapter: Any = None
    """SQLAlchemy's, which holds the isolation level, and would send a BEGIN of its own."""
    _level: str | None = None
    _has_begun = _has_failed = False

    async def run(self, sql: str) -> Answer:
        try:
            if ";" in sql or not sql.startswith(_WITH_ROWS):
                await self.raw.execute(sql)
                self._has_failed = False
                return Answer()
            # A statement without a name stays out of the cache, and a pooler cannot lose it.
            return Answer([tuple(row) for row in await (await self.raw.prepare(sql, name="")).fetch()])
        except asyncpg.PostgresError:
            self._has_failed = True
            raise

    def saw(self, error: BaseException | None) -> None:
        self._has_failed = isinstance(error, asyncpg.PostgresError) or (self._has_failed and error is not None)

    async def begin(self, then: str = "") -> None:
        modes = []
        self.adopt()
        if adapter := self.adapter:
            if self._level not in (None, "autocommit"):
                modes.append(f"ISOLATION LEVEL {str(self._level).replace('_', ' ')}")
            modes += ["READ ONLY"] * bool(adapter.readonly) + ["DEFERRABLE"] * bool(adapter.deferrable)
        await self.run(" ".join(["BEGIN", *modes]) + (then and f"; {then}"))

    def adopt(self) -> None:
        if self._has_begun:
            return
        if adapter := self.adapter:
            self._level, adapter.isolation_level = adapter.isolation_level, "autocommit"
            self._set_transaction(SimpleNamespace())
        # It makes the application's `async with connection.transaction()` a savepoint.
        self._has_begun, self.raw._top_xact = True, SimpleNamespace(_isolation=None, _managed=True)

    def hook(self, name: str, function: Callable[..., Any]) -> None:
        """asyncpg has no `commit()` and `rollback()`. The adapter's call those of its transaction, if it has one."""
        if self.adapter:
            self._set_transaction(SimpleNamespace(**getattr(self.adapter._transaction, "__dict__", {}), **{name: function}))

    def unhook(self) -> None:
        if self.adapter and isinstance(self.adapter._transaction, SimpleNamespace):
            self._set_transaction(None)

    def _set_transaction(self, transaction: object) -> None:
        self.adapter._transaction = transaction
        if hasattr(self.adapter, "_started"):
            # SQLAlchemy 2.0 asks this instead.
            self.adapter._started = transaction is not None

    async def commit(self, check: str) -> Commit:
        functions: list[str | None] = []

        def note(_: object, notice: Any) -> None:
            functions.append(notice.server_source_function)

        # asyncpg schedules its listeners before it wakes the task that waits for the answer.
        self.raw.add_log_listener(note)
        try:
            done = await self.raw.execute(f"{check}; COMMIT" if check else "COMMIT")
        finally:
            self.raw.remove_log_listener(note)
        # A statement whose task was cancelled has failed the transaction without an error.
        if done == "ROLLBACK":
            return Commit.ROLLED_BACK
        return Commit.NOT_REPLICATED if STANDBY_WAIT in functions else Commit.DONE

    def hear_notices(self, hear: Callable[[str], None]) -> Callable[[], object]:
        def note(_: object, notice: Any) -> None:
            hear(notice.message)

        self.raw.add_log_listener(note)
        return lambda: self.raw.remove_log_listener(note)

    async def run_outside(self, sql: str) -> None:
        await self.run(sql)

    async def restore(self) -> None:
        if self._has_begun:
            self._has_begun, self.raw._top_xact = False, None
            if self.adapter:
                self.adapter.isolation_level = self._level

    def status(self) -> Status:
        if self.raw.is_closed():
            return Status.CLOSED
        if self.raw._stmt_exclusive_section._acquired:
            return Status.BUSY
        if not self.raw.is_in_transaction():
            return Status.IDLE
        return Status.FAILED if self._has_failed else Status.IN_TRANSACTION

    def parameter(self, name: str) -> str:
        return "" if self.raw.is_closed() else str(getattr(self.raw.get_settings(), name, ""))

    def report(self, error: BaseException) -> Report:
        if not isinstance(error, asyncpg.PostgresError):
            return Report()
        said = error.as_dict()
        return Report(
            error.sqlstate or "", error.args[0], said.get("severity_en", ""), said.get("server_source_function", "")
        )

    def socket_number(self) -> int:
        return int(self.raw._transport.get_extra_info("socket").fileno())

    def discard(self) -> None:
        self.raw.terminate()
