"""Runs an ordinary transaction in MySQL or MariaDB, for a connection that holds table locks. XA cannot start there."""

from __future__ import annotations

import re
import secrets

from ..._drivers import Driver, MysqlDriver, settled
from ...errors import Conflict, Error, Misuse
from ..branch.base import Branch
from ..branch.plain import PlainBranch
from ..text.statements import implicit_commit_in
from .branch import CONFLICTS, ENDING_CONFLICTS, OUTSIDE_XA

_LOCKS = re.compile(r"\bLOCK\s+TABLE|\bFOR\s+EXPORT\b|\bREAD\s+LOCK\b", re.IGNORECASE)
_ENDS = re.compile(r"\s*(COMMIT|ROLLBACK(?!\s+(?:WORK\s+)?TO\b)|BEGIN(?!\s+NOT\b)|START)\b", re.IGNORECASE)
_MAY_COMMIT = re.compile(r"\s*(?:CALL|EXECUTE|BEGIN)\b|\s*$|.*;\s*\S", re.IGNORECASE | re.DOTALL)


def may_lock_tables(statement: object) -> bool:
    """Whether `holds_table_locks` must be asked after a statement. Most begin with a word that rules that out."""
    is_text = isinstance(statement, str) and (";" in statement or implicit_commit_in(statement) in ("LOCK", "FLUSH"))
    return is_text and bool(_LOCKS.search(str(statement)))


async def holds_table_locks(driver: Driver) -> bool:
    """Asks the server whether XA can start, on a connection that is in no transaction."""
    assert isinstance(driver, MysqlDriver)
    probe = f"'covenant-probe-{secrets.token_hex(8)}'"
    try:
        for verb in ("START", "END", "ROLLBACK"):
            await driver.run(f"XA {verb} {probe}")
    except driver.errors as error:
        return driver.number(error) == OUTSIDE_XA
    return False


class LockedBranch(PlainBranch):
    """A transaction that begins by turning autocommit off, because BEGIN would release the table locks."""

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
        if self.state.failure:
            # The application's own UNLOCK TABLES was refused with the rest.
            await self._run("UNLOCK TABLES")

    async def restore(self) -> None:
        await settled(self.raw.autocommit(self._had_autocommit))

    def check_statement(self, query: object) -> None:
        text = self.driver.text_of(query)
        if keyword := found[1].upper() if (found := _ENDS.match(text)) else implicit_commit_in(text):
            raise self.would_end(keyword)
        # A procedure or a second statement may commit, and the server would not say so. `callproc` has no text.
        self.state.follows_part |= bool(_MAY_COMMIT.match(text))

    def saw_error(self, error: BaseException) -> None:
        if self.driver.number(error) in ENDING_CONFLICTS:
            self.state.fail(self.swallowed(error))

    def check_connection(self) -> None:
        Branch.check_connection(self)

    def explain(self, error: BaseException) -> Error | None:
        return Conflict("CONFLICT", str(error.args[-1])) if self.driver.number(error) in CONFLICTS else None
