"""Runs a branch that is never prepared: a transaction in SQLite, or a savepoint inside the transaction of a test."""

from __future__ import annotations

from collections.abc import Sequence

from ...errors import Aborted, Error, SetupError
from ..text.statements import ending_in
from .base import Branch


class PlainBranch(Branch):
    """A branch that uses only BEGIN, COMMIT, ROLLBACK and savepoints."""

    _is_enclosed = False

    def _savepoint(self, depth: int) -> str:
        # An independent transaction of the same test may be on this connection too.
        return f"SAVEPOINT covenant_{self.number}_{depth}"

    async def _run(self, sql: str) -> None:
        try:
            await self.driver.run(sql)
        except self.driver.errors as error:
            raise Aborted("DATABASE_ERROR", f"{self.name}: {error}") from error

    def cannot_prepare(self) -> Error:
        """The error for a use that needs the agent."""
        why = f"{self.name} is in SQLite, which has no agent and cannot prepare a transaction"
        return SetupError("BAD_SOURCE", f"{why}; use it alone and without a key, or in test mode")

    async def open(self) -> None:
        assert self.lease
        self._is_enclosed = self.state.is_test and self.lease.is_enclosed
        if self.driver.is_in_transaction() and not self._is_enclosed:
            raise self.in_transaction_already()
        await self._run(self._savepoint(0) if self._is_enclosed else "BEGIN")
        self.is_open = True
        if not self._is_enclosed:
            self.hook_commit_and_rollback()

    async def claim(self, key: str, lock_timeout: float) -> str | None:
        raise self.cannot_prepare()

    async def prepare(self, always: bool) -> None:
        raise self.cannot_prepare()

    async def begin_children(self, depths: Sequence[int]) -> None:
        self.check_connection()
        for depth in depths:
            await self._run(self._savepoint(depth))

    async def end_child(self, depth: int, keep: bool) -> None:
        self.check_connection()
        if not keep:
            await self._run(f"ROLLBACK TO {self._savepoint(depth)}")
        await self._run(f"RELEASE {self._savepoint(depth)}")

    async def check_commit(self) -> None:
        # PostgreSQL refuses this after a failed statement.
        await self._run("SAVEPOINT covenant")

    async def commit_alone(self) -> None:
        self.check_connection()
        await self._run(f"RELEASE {self._savepoint(0)}" if self._is_enclosed else "COMMIT")
        self.is_open = False

    async def roll_back_open(self) -> None:
        if self._is_enclosed:
            await self.end_child(0, keep=False)
        elif self.driver.is_in_transaction():
            await self._run("ROLLBACK")

    def check_statement(self, query: object) -> None:
        text = self.driver.text_of(query)
        # A trigger of SQLite has END in its body, and sqlite3 runs only one statement at a time.
        if (keyword := ending_in(text)) and not (keyword == "END" and text.lstrip()[:6].upper() == "CREATE"):
            raise self.would_end(keyword)

    def saw_error(self, error: BaseException) -> None:
        if self.is_driver_error(error) and self.driver.is_in_transaction() is False:
            # ON CONFLICT ROLLBACK and a full disk undo the whole transaction.
            self.state.fail(self.swallowed(error))

    def check_connection(self) -> None:
        super().check_connection()
        if self.driver.is_in_transaction() is False and not self._is_enclosed:
            raise self.state.failure or self.state.fail(self.ended_by_application())

    def is_server_error(self, error: BaseException) -> bool:
        return self.is_driver_error(error)

    def explain(self, error: BaseException) -> Error | None:
        return None
