"""Runs an ordinary transaction in MySQL or MariaDB, for a connection that holds table locks. XA cannot start there."""

from __future__ import annotations

from .._drivers import MysqlDriver, settled
from ..errors import Conflict, Error, Misuse
from .branch import Branch
from .mysql import CONFLICTS, ENDING_CONFLICTS
from .plain import PlainBranch


class LockedBranch(PlainBranch):
    """BEGIN would release the locks, so it turns autocommit off instead."""

    driver: MysqlDriver
    _had_autocommit = True

    def cannot_prepare(self) -> Error:
        why = f"the connection to {self.name} has run LOCK TABLES, so its work cannot commit together with other work"
        return self.state.own(Misuse("ENDED_BY_APPLICATION", f"{why}; do that after UNLOCK TABLES, in another block"))

    async def open(self) -> None:
        self._had_autocommit = self.raw.get_autocommit()
        await settled(self.raw.autocommit(False))
        self.is_open = True
        self.hook_commit_and_rollback()

    async def commit_alone(self) -> None:
        self.check_connection()
        # Without an answer the outcome is unknown, so the driver's error must pass.
        await self.driver.run("COMMIT")
        self.is_open = False

    async def roll_back_open(self) -> None:
        await self._run("ROLLBACK")

    async def restore(self) -> None:
        await settled(self.raw.autocommit(self._had_autocommit))

    def check_statement(self, query: object) -> None:
        if self.driver.text_of(query).upper().replace(";", " ").split() in (["ROLLBACK"], ["COMMIT"]):
            raise self.would_end(self.driver.text_of(query).strip())

    def saw_error(self, error: BaseException) -> None:
        if self.driver.number(error) in ENDING_CONFLICTS:
            self.state.fail(self.swallowed(error))

    def check_connection(self) -> None:
        Branch.check_connection(self)

    def explain(self, error: BaseException) -> Error | None:
        return Conflict("CONFLICT", str(error.args[-1])) if self.driver.number(error) in CONFLICTS else None
