"""Finds the agent's tables in MySQL or MariaDB, and keeps the rows by which the agent recognises a branch's session."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from ..._drivers import Answer, MysqlDriver, as_text
from ..branch.base import Branch
from ..protocol.formats import NO_LOG
from ..text.statements import first_word

DUPLICATE, _NO_TABLE, _NO_SCHEMA, _READ_ONLY, _IS_NULL = 1062, 1146, 1046, 1792, 1048
DENIED = (1044, 1142, 1143)
ELSEWHERE = (_NO_TABLE, _NO_SCHEMA, _IS_NULL)
"""These errors mean that the selected database is not the agent's."""
_NOTED_ID = (
    "/*M! @covenant_connection := GREATEST(CAST(IFNULL(@covenant_connection, 0) AS UNSIGNED), */ CONNECTION_ID() /*M! ) */"
)
"""Newer releases of MariaDB set CONNECTION_ID() to 0 at a detached XA PREPARE, so a variable keeps the id."""
_OWN_ID = "/*M! GREATEST(@covenant_connection, */ CONNECTION_ID() /*M! ) */"

T = TypeVar("T")


class MysqlTables(Branch):
    driver: MysqlDriver
    _is_own = _has_session_row = _is_read_only = False
    _has_fences: bool | None = None
    """Whether the two rows of `_fence` are in the session table. It is None until their insertion was tried."""
    _home = ""
    """The database with the agent's tables, once that is known not to be the selected one."""

    async def run_own(self, sql: str) -> Answer:
        await self._before_use(sql)
        self._is_own = True
        try:
            return await self.driver.run(sql)
        finally:
            self._is_own = False

    async def _run_all(self, statements: Sequence[str]) -> Answer:
        """Runs statements until one fails, and returns the last answer. Only MariaDB gets them in one round trip."""
        if len(statements) > 1 and self.driver.is_mariadb():
            statements = [f"BEGIN NOT ATOMIC {'; '.join(statements)}; END"]
        answer = Answer()
        for statement in statements:
            answer = await self.run_own(statement)
        return answer

    def _table(self, name: str) -> str:
        return f"`{self._home.replace('`', '``')}`.covenant_{name}" if self._home else f"covenant_{name}"

    def _if_matching(self, text: str) -> str:
        """An expression that gives `text` in the agent's database. Elsewhere it gives NULL, which no column takes."""
        database = f"X'{self._home.encode().hex()}'" if self._home else "DATABASE()"
        matches = f" WHERE LEFT(SHA2(CONCAT(seed, {database}), 256), 32) = '{self.identity}'" if self.identity else ""
        return f"(SELECT '{text}' FROM {self._table('identity')}{matches})"

    async def _at_home(self, step: Callable[[], Awaitable[T]]) -> T:
        """Runs a step on the agent's tables. If a tenant's database is selected, it runs it again in that of the pool."""
        try:
            return await step()
        except self.driver.errors as error:
            home = self.lease.database() if self.lease else ""
            if home in ("", self._home) or self.driver.number(error) not in (*ELSEWHERE, *DENIED):
                raise
            self._home = home
        return await step()

    def _lacks_session_row(self) -> bool:
        return self.state.is_coordinated and not (self._has_session_row or self._is_read_only)

    async def _insert_session_row(self, *before: str) -> None:
        """By this row, the agent finds the transaction of a session that waits for a lock or holds one."""
        try:
            row = f"VALUES ({_NOTED_ID}, '{self.xa_id}')"
            await self._at_home(lambda: self._run_all([*before, f"INSERT INTO {self._table('session')} {row}"]))
        except self.driver.errors as error:
            if self.driver.number(error) not in (_READ_ONLY, DUPLICATE):
                raise
            self._is_read_only = self.driver.number(error) == _READ_ONLY
        self._has_session_row = not self._is_read_only

    async def _fence(self) -> None:
        """Comes before a savepoint that may later undo the session's row.

        MySQL then locks the gap where that row was, which would stop other sessions. Two rows around it keep the gap small.
        """
        may_become_global = self.state.whole and self.state.whole.log != NO_LOG
        if may_become_global and self._has_fences is None and not (self._has_session_row or self.driver.is_mariadb()):
            self._has_fences = False
            # A transaction in one database needs neither the table nor the right to write.
            with suppress(*self.driver.errors):
                rows = ", ".join(f"(CONNECTION_ID(), '{id}')" for id in self._fence_ids())
                await self._at_home(lambda: self.run_own(f"INSERT INTO {self._table('session')} VALUES {rows}"))
                self._has_fences = True

    async def _before_use(self, sql: str) -> None:
        """Notes the selected database before a USE, because the branch's session rows must be deleted there."""
        if (self._has_fences or self._has_session_row) and not self._home and first_word(sql) == "USE":
            self._home = as_text((await self.run_own("SELECT DATABASE()")).rows[0][0])

    def _fence_ids(self) -> list[str]:
        """The ids of the two fence rows. They differ by branch, because a prepared one keeps its rows locked."""
        return [f"{str(self.xa_id)[:-1]}!", f"{self.xa_id}~"]

    def _deleting_session_rows(self) -> list[str]:
        # MySQL would check the rights on an alias in the selected database.
        target = "{0} FROM {0}".format(self._table("session"))
        # For a list of ids, MySQL scans the connection's rows and locks the gaps between them.
        ids = self._fence_ids() * bool(self._has_fences) + [str(self.xa_id)] * self._has_session_row
        return [f"DELETE {target} FORCE INDEX (PRIMARY) WHERE connection_id = {_OWN_ID} AND xa_id = '{id}'" for id in ids]
