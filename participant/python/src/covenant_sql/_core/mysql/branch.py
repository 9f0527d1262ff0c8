"""Runs a branch in MySQL or MariaDB.

On these servers a failed statement undoes only itself, and the branch could be prepared with half its work. So the driver
shows this module every statement and every error of the connection.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from ..._drivers import as_text, settled
from ...errors import Conflict, Error, Misuse, SetupError, causes_of, marked
from ..branch.base import key_in_use
from ..text.statements import first_word, may_have_several_results, only_mysql_statement, without_mysql_literals
from .tables import DENIED, DUPLICATE, ELSEWHERE, MysqlTables
from .temporary import Statements
from .timeouts import LOCK_TIMEOUTS, Timeouts

AGENT_TABLES = frozenset(f"covenant_{name}" for name in ("identity", "key", "mark", "proof", "session"))

_NO_SUCH_XID, _WRONG_XA_STATE, OUTSIDE_XA = 1397, 1399, 1400
_CANCELLED, _NOT_ROLLED_BACK = 1317, 1196
ENDING_CONFLICTS = (1020, 1213, 1613, 1614, 3101)
"""After these errors the server has rolled back the whole branch, with its savepoints."""
CONFLICTS = (1205, 3572, *ENDING_CONFLICTS)
_DUPLICATES = (1022, DUPLICATE, 1586)
_GRANTS = (
    "GRANT SELECT ON covenant_identity TO app; GRANT INSERT ON covenant_proof TO app; "
    "GRANT SELECT, INSERT ON covenant_key TO app; GRANT SELECT, INSERT, DELETE ON covenant_session TO app"
)
_NAME = r"(?:`([^`]+)`|\"([^\"]+)\"|(\w+))\s*;?\s*"
_SAVEPOINT = re.compile(rf"\s*SAVEPOINT\s+{_NAME}", re.IGNORECASE)
_RELEASE = re.compile(rf"\s*RELEASE\s+SAVEPOINT\s+{_NAME}", re.IGNORECASE)
_ROLLBACK_TO = re.compile(rf"\s*ROLLBACK\s+(?:WORK\s+)?TO\s+(?:SAVEPOINT\s+)?{_NAME}", re.IGNORECASE)
_SET_TRANSACTION = re.compile(r"\s*SET\s+(?:SESSION\s+)?TRANSACTION\s[\w\s,]+;?\s*", re.IGNORECASE)
_SHARED_LOCK = re.compile(r"\bLOCK\s+IN\s+SHARE\s+MODE\b", re.IGNORECASE)
_WRITES = re.compile(r"(?:INSERT|UPDATE|REPLACE)\b")
_CHANGES = re.compile(r"(?:INSERT|UPDATE|REPLACE|DELETE)\b")
_READS = re.compile(r"[(\s]*(?:SELECT|SHOW|DESC|DESCRIBE|EXPLAIN|RELEASE)\b")


def _name_in(found: re.Match[str]) -> str:
    return (found[1] or found[2] or found[3]).lower()


class _Savepoint(NamedTuple):
    """What a rollback to a savepoint brings back."""

    error: BaseException | None
    has_session_row: bool


class MysqlBranch(MysqlTables):
    """An XA transaction. As the `Watcher` of its driver, it is told of every statement and every error."""

    _is_started = _is_trying = False
    _is_serializable: bool | None = None
    _sql = ""
    """The application's last statement."""
    _has_earlier_answer = False
    """Results were still unread when `_sql` was sent, so an error may belong to an earlier statement."""
    _characteristics: tuple[str, ...] = ()
    _error: BaseException | None = None
    """The first failed statement that counts, and that no rollback to a savepoint has undone."""
    _savepoints: dict[str, _Savepoint]
    _statements: Statements
    _timeouts: Timeouts

    @contextmanager
    def _own(self) -> Iterator[None]:
        """Surrounds the library's statements, and says what their failure means."""
        try:
            yield
        except self.driver.errors as error:
            raise self._explain_own(error) from error

    async def open(self) -> None:
        self._savepoints, self._timeouts, self._statements = {}, Timeouts("branch"), Statements()
        try:
            await self._start()
        except self.driver.errors as error:
            if self.driver.number(error) in (OUTSIDE_XA, _WRONG_XA_STATE):
                raise self.in_transaction_already() from error
            raise
        self.driver.watch(self)
        self.hook_commit_and_rollback()

    async def _start(self) -> None:
        await self.run_own(f"XA START {self.xa_id.for_mysql()}")
        self.is_open = self._is_started = True

    def count_if_writer(self, is_commit: bool = False) -> None:
        # A read-only branch cannot insert that row. One that only reads counts at the commit, which may never come.
        if self._has_session_row and self.is_touched and (is_commit or _CHANGES.match(first_word(self._sql))):
            self.state.count_writer(self.name)

    def needs_announcement(self) -> bool:
        return (self._lacks_session_row() or super().needs_announcement()) and not self.driver.is_busy()

    async def announce(self) -> None:
        left_s = self.state.left_s()
        locks = dict.fromkeys(LOCK_TIMEOUTS, min(self.state.lock_timeout, left_s))
        lowering = self._timeouts.lowering({**locks, "wait_timeout": left_s})
        with self._own():
            await (self._insert_session_row(*lowering) if self._lacks_session_row() else self._run_all(lowering))

    async def before_query(self, sql: str) -> str | None:
        if self._is_own:
            return None
        if not self.is_touched and _SET_TRANSACTION.fullmatch(sql):
            await self._start_again_after(sql)
            self._sql = "DO 0"
            return self._sql
        await self.catch_up()
        await self._before_use(sql)
        if _SAVEPOINT.fullmatch(sql):
            await self._fence()
        if self.state.is_called and self.driver.is_mariadb() and _SHARED_LOCK.search(sql):
            await self._check_shared_lock(sql)
        self._statements.add(sql)
        self._sql, self._has_earlier_answer, self.is_touched = sql, self.driver.is_busy(), True
        return None

    async def _start_again_after(self, set_transaction: str) -> None:
        """The server takes SET TRANSACTION only before XA START, and the application has done nothing in this branch yet."""
        try:
            await self.roll_back_open()
            self.is_open = self._is_started = self._has_session_row = self._is_read_only = False
            self._has_fences = None
            # Without SESSION, each holds only for the next transaction.
            self._characteristics += (set_transaction,)
            for statement in self._characteristics:
                await self.run_own(statement)
            await self._start()
            await self.catch_up()
            await self.begin_children(range(1, self.state.innermost.depth + 1))
        except BaseException as error:
            # The next statement might run outside the branch.
            self.is_cut = True
            self.state.fail(self.swallowed(error))
            raise
        if "ISOLATION" in set_transaction.upper():
            self._is_serializable = "SERIALIZABLE" in set_transaction.upper()

    async def _check_shared_lock(self, sql: str) -> None:
        if not _SHARED_LOCK.search(without_mysql_literals(sql)):
            return
        if self._is_serializable is None:
            shown = await self.run_own(
                "SHOW SESSION VARIABLES WHERE Variable_name IN ('tx_isolation', 'transaction_isolation')"
            )
            self._is_serializable = as_text(shown.rows[0][1]) == "SERIALIZABLE"
        if not self._is_serializable:
            why = f"MariaDB would free a shared lock in {self.name} when this service answers, before its caller commits"
            raise self.state.own(Misuse("SHARED_LOCK", f"{why}, so the statement was not sent; use FOR UPDATE"))

    def after_query(self) -> None:
        if not self._is_own:
            self._track_savepoints(self._sql)

    def may_have_several_results(self) -> bool:
        return may_have_several_results(self._sql)

    def _track_savepoints(self, sql: str) -> None:
        if found := _SAVEPOINT.fullmatch(sql):
            self._savepoints[_name_in(found)] = _Savepoint(self._error, self._has_session_row)
        elif found := _ROLLBACK_TO.fullmatch(sql):
            self._error, self._has_session_row = self._savepoints.get(_name_in(found), (self._error, False))
        elif found := _RELEASE.fullmatch(sql):
            self._savepoints.pop(_name_in(found), None)
        elif self._error and "savepoint" in sql.lower():
            # It may have moved a savepoint to after the error.
            self._savepoints.clear()

    @contextmanager
    def trying(self) -> Iterator[None]:
        """Surrounds a statement that seems to commit by itself. If the server refuses it for that, nothing has failed.

        Only the server knows. It commits nothing for a syntax error, or for a comment that is meant for another version.
        """
        self._is_trying = True
        try:
            yield
        except Exception as error:
            if not any(map(self._is_refusal, causes_of(error))):
                raise
        finally:
            self._is_trying = False

    def _is_refusal(self, error: BaseException) -> bool:
        return self.driver.number(error) == _WRONG_XA_STATE and "ROLLBACK ONLY" not in str(error)

    def query_failed(self, error: BaseException) -> None:
        if self._is_trying and self._is_refusal(error):
            return
        number = self.driver.number(error)
        if not self._is_own and not self._is_caught_on_purpose(number):
            self._error = self._error or error
        if not isinstance(error, Exception):
            # The interrupt may have left half an answer unread.
            self.is_cut = True
        elif number == _CANCELLED:
            self.state.suspect_deadlock()
        elif number in (*ENDING_CONFLICTS, _WRONG_XA_STATE) and not (self.state.has_ended or self._is_own):
            # No savepoint undoes a misuse.
            failure = self.state.fail(self.swallowed(error))
            if isinstance(failure, Misuse):
                # Frameworks pass on the driver's own error, which only says XAER_RMFAIL.
                vars(marked(error, failure.reason, failure.effect))["__notes__"] = [str(failure)]

    def _is_caught_on_purpose(self, number: int) -> bool:
        statement = "" if self._has_earlier_answer else only_mysql_statement(self._sql)
        if number in _DUPLICATES and _WRITES.match(statement):
            return True
        is_expected = _READS.match(statement) or (self._is_alone and _CHANGES.match(statement))
        return number not in (0, _CANCELLED, *CONFLICTS) and bool(is_expected)

    def batch_failed(self, error: BaseException) -> None:
        if self.is_server_error(error):
            # The rows before a duplicate may have been sent in a statement of their own.
            self._error = self._error or error
        super().batch_failed(error)

    async def claim(self, key: str, lock_timeout: float) -> str | None:
        self.is_touched = True
        with self._own():
            timeouts = Timeouts("claim")
            try:
                await self._run_all(timeouts.lowering(dict.fromkeys(LOCK_TIMEOUTS, lock_timeout)))
                return await self._at_home(lambda: self._claim(f"X'{key.encode().hex()}'"))
            except self.driver.errors as error:
                if self.driver.number(error) in (*CONFLICTS, _CANCELLED):
                    raise key_in_use() from error
                raise
            finally:
                try:
                    await self._run_all(timeouts.restoring())
                except self.driver.errors:
                    self.is_cut = True

    async def _claim(self, key: str) -> str | None:
        table = self._table("key")
        try:
            await self.run_own(
                f"INSERT INTO {table} (`key`, transaction_id) VALUES ({key}, {self._if_matching(self.state.id)})"
            )
            return None
        except self.driver.errors as error:
            if self.driver.number(error) != DUPLICATE:
                raise
        # The failed INSERT holds a shared lock on the row, so it is still there.
        found = await self.run_own(f"SELECT transaction_id FROM {table} WHERE `key` = {key} LOCK IN SHARE MODE")
        return as_text(found.rows[0][0])

    async def begin_children(self, depths: Sequence[int]) -> None:
        self.check_connection()
        with self._own():
            for depth in depths:
                await self._fence()
                await self.run_own(sql := f"SAVEPOINT covenant_{depth}")
                self._track_savepoints(sql)

    async def end_child(self, depth: int, keep: bool) -> None:
        self.check_connection()
        before = self._error
        try:
            if not keep:
                await self._roll_back_to(sql := f"ROLLBACK TO SAVEPOINT covenant_{depth}")
                self._track_savepoints(sql)
            await self.run_own(f"RELEASE SAVEPOINT covenant_{depth}")
        except self.driver.errors as error:
            # A conflict may have rolled back the whole branch, and its savepoints with it.
            raise ((before and self.explain(before)) or self._explain_own(error)) from error

    def failed_statement(self) -> Error | None:
        return self.failed_batch() or (self.swallowed(self._error) if self._error and self.state.is_global else None)

    async def _undo(self, *statements: str) -> Misuse | None:
        """Runs statements that end with a rollback. Returns an error if a global transaction's change is not undone."""
        if not ((await self._run_all(statements)).warnings and self.state.is_global):
            return None
        if all(int(warning[1]) != _NOT_ROLLED_BACK for warning in (await self.run_own("SHOW WARNINGS")).rows):
            return None
        table: str | None = ""
        with suppress(*self.driver.errors):
            table = await self._statements.suspect(self.run_own)
        if table is None:
            return None
        why = (
            f"the table {table} in {self.name} has no transactions, and beside a temporary table MariaDB does not tell "
            "whether it was changed. Nothing else has taken effect"
            if table
            else f"the transaction changed a table in {self.name} that has no transactions, such as one of MyISAM. "
            "That change has taken effect, and nothing else has"
        )
        return self.state.took_effect("NOT_TRANSACTIONAL", f"{why}; use InnoDB")

    async def _roll_back_to(self, *statements: str) -> None:
        if partial := await self._undo(*statements):
            raise partial

    @contextmanager
    def _ending(self) -> Iterator[None]:
        """Surrounds the statements that end the branch. A failure is blamed on the application's earlier error, if any."""
        self.check_connection()
        try:
            yield
        except self.driver.errors as error:
            is_rolled_back = self._error and not self.driver.is_closed()
            raise (self.swallowed(self._error) if is_rolled_back else self._explain_own(error)) from error

    async def check_commit(self, proves: bool = False, always: bool = False) -> None:
        """With `proves` it inserts the row that proves the commit, unless the branch is read-only and not `always`."""

        def statements() -> list[str]:
            if not (proves and (always or not self._is_read_only)):
                return self._deleting_session_rows()
            proof = f"{self.xa_id.deadline}, {self._if_matching(str(self.xa_id))}"
            return [*self._deleting_session_rows(), f"INSERT INTO {self._table('proof')} VALUES ({proof})"]

        with self._ending():
            if self._lacks_session_row():
                # After a rollback to an unknown savepoint the row may be there, and deleting an absent one locks a gap.
                await self._insert_session_row()
            await self._at_home(lambda: self._roll_back_to(*statements(), "SAVEPOINT covenant", "ROLLBACK TO covenant"))
            self._has_session_row = self._has_fences = False
        if failed := self.failed_statement():
            raise failed

    async def _end(self) -> None:
        await self.run_own(f"XA END {self.xa_id.for_mysql()}")
        self._is_started = False

    async def prepare(self, always: bool) -> None:
        await self.check_commit(True, always)
        if self._is_read_only and not always:
            self.is_reader = True
            return
        self.state.count_writer(self.name)
        with self._ending():
            await self._statements.drop_temporary_tables(self.run_own, self.name)
            await self._end()
        detaching = "SET STATEMENT pseudo_slave_mode = 1 FOR " if self.driver.is_mariadb() else ""
        self.may_be_prepared = True
        with self._own():
            await self.run_own(f"{detaching}XA PREPARE {self.xa_id.for_mysql()}")
            if await self._is_attached():
                why = f"{self.name} keeps a prepared transaction attached to its session, so a commit could be lost"
                way_out = "use MariaDB 10.11 or later, or MySQL 8.0.29 or later with xa_detach_on_prepare = ON"
                raise SetupError("NOT_DETACHED", f"{why}; {way_out}")
        self.is_open = False

    async def _is_attached(self) -> bool:
        if (is_in_transaction := self.driver.is_in_transaction()) is not None:
            return is_in_transaction
        try:
            # The server refuses this while the session has an XA transaction.
            await self.run_own("ROLLBACK AND NO CHAIN NO RELEASE")
        except self.driver.errors as error:
            if self.driver.number(error) == _WRONG_XA_STATE:
                return True
            raise
        return False

    async def commit_alone(self) -> None:
        if self.state.is_coordinated and not self.is_reader:
            await self.check_commit()
        with self._ending():
            await self._at_home(lambda: self._run_all(self._deleting_session_rows()))
            await self._end()
        try:
            await self.run_own(f"XA COMMIT {self.xa_id.for_mysql()} ONE PHASE")
        except self.driver.errors as error:
            if self.driver.number(error) in CONFLICTS:
                raise self._explain_own(error) from error
            raise self.unconfirmed(error) from error
        self.is_open = False

    async def roll_back_open(self) -> None:
        if self._is_started:
            # It fails after a deadlock, and XA ROLLBACK then still works.
            with suppress(*self.driver.errors):
                await self._end()
        await self._undo(f"XA ROLLBACK {self.xa_id.for_mysql()}")
        self.may_be_prepared = False

    async def roll_back_prepared(self) -> None:
        if await self._is_attached():
            raise self.in_transaction_already()
        # Without autocommit, the session counts as inside a transaction of its own and may not finish another.
        before = self.raw.get_autocommit()
        await settled(self.raw.autocommit(True))
        try:
            await self.run_own(f"XA ROLLBACK {self.xa_id.for_mysql()}")
        except self.driver.errors as error:
            if self.driver.number(error) != _NO_SUCH_XID:
                raise
        await settled(self.raw.autocommit(before))

    async def restore(self) -> None:
        await self._run_all(self._timeouts.restoring())
        if self.driver.is_in_transaction() or self.driver.is_closed():
            raise self.in_transaction_already()

    def is_server_error(self, error: BaseException) -> bool:
        return bool(self.driver.number(error))

    def explain(self, error: BaseException) -> Error | None:
        if (number := self.driver.number(error)) in CONFLICTS:
            return Conflict("CONFLICT", str(error.args[-1]))
        if number == _WRONG_XA_STATE and "ROLLBACK ONLY" in str(error):
            # With innodb_rollback_on_timeout, a lock timeout that the application caught leaves the branch in this state.
            return Conflict("CONFLICT", f"{self.name} has rolled the transaction back after a conflict")
        if number == _WRONG_XA_STATE:
            why = f"{self.name} refused a statement that commits by itself, such as DDL or COMMIT"
            return Misuse("ENDED_BY_APPLICATION", f"{why}; run it outside the transaction")
        return None

    def _explain_own(self, error: Exception) -> Error:
        if (number := self.driver.number(error)) in ELSEWHERE:
            return self.wrong_database()
        if number in DENIED:
            return self.not_allowed(error, _GRANTS)
        if number == _WRONG_XA_STATE:
            # The library sends nothing that commits by itself, so the server has rolled the branch back.
            return self.swallowed(self._error) if self._error else self.database_error(str(error))
        return self.explain(error) or self.database_error(str(error))
