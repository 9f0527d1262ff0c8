"""Runs a branch in PostgreSQL."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from ..._drivers import Commit, PostgresDriver, Status, as_text, filled
from ...errors import Aborted, Conflict, Error, Misuse, SetupError, Unknown
from ..branch.announcing import Announcement
from ..branch.base import Branch, Claim, key_in_use
from ..branch.notifications import ADVICE
from ..protocol.formats import label_of
from ..text.statements import ending_in, first_word
from .attestations import Attestations
from .inquiry import TICKET

_CONFLICTS = ("40001", "40P01", "55P03")
_CANCELLED, _IN_FAILED_TRANSACTION, _NO_SUCH_OBJECT = "57014", "25P02", "42704"
_MAX_SETTING_MS = 2**31 - 1
_UNITS_MS = {"": 1, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_ENDED = "covenant_transaction_has_ended"
"""A setting that does not exist. Reading it fails, and so keeps the COMMIT behind it from running."""
_IS_OURS = "current_setting('covenant.branch', true) IS NOT DISTINCT FROM 'open'"
QUERIES = ("SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH")
"""Statements with these first words take the snapshot, so a SELECT of the library just before them changes nothing."""
_AT_SAVEPOINTS = ("SAVEPOINT", "RELEASE", "ROLLBACK")
_ABOUT_SETTINGS = re.compile("ROLLBACK|SAVEPOINT|RESET", re.IGNORECASE)
_ROLLBACK = re.compile(r"\bROLLBACK\b", re.IGNORECASE)
_SAVEPOINT = re.compile(r"\bSAVEPOINT\b", re.IGNORECASE)
_RESET_ALL = re.compile(r"\bRESET\s+ALL\b", re.IGNORECASE)
_NAME = f"CASE WHEN {_IS_OURS} THEN set_config('covenant.branch', %s, true) ELSE %s END"
"""Replaces the open flag, if it is set, by the branch's id, which `prove` then checks."""
_PROVE_IF_WRITTEN = (
    f"SELECT covenant_agent.prove({_NAME}, %s, 'if written'), "
    "bool_or(l.mode = 'RowExclusiveLock' AND f.ftrelid IS NOT NULL), "
    "bool_or(l.locktype = 'advisory' OR (l.locktype = 'relation' AND l.mode <> 'AccessShareLock')), pg_is_in_recovery() "
    "FROM pg_locks l LEFT JOIN pg_foreign_table f ON f.ftrelid = l.relation "
    "WHERE l.pid = pg_backend_pid() AND pg_current_xact_id_if_assigned() IS NULL"
)
_HAS_WRITTEN = "SELECT 1 WHERE pg_current_xact_id_if_assigned() IS NOT NULL"
_CLAIM = (
    "SELECT earlier, set_config('lock_timeout', current_setting('covenant.lock_timeout'), true) "
    "FROM covenant_agent.claim(convert_from(decode(%s, 'hex'), 'UTF8'), %s, "
    "coalesce(nullif(%s, ''), (SELECT identity FROM covenant_agent.identity))) earlier"
)
_GRANTS = (
    "GRANT USAGE ON SCHEMA covenant_agent TO app; GRANT SELECT ON covenant_agent.identity TO app; "
    "GRANT SELECT, INSERT ON covenant_agent.proof, covenant_agent.key TO app"
)


def _milliseconds(shown: Any) -> int:
    digits = as_text(shown).rstrip("msinhd")
    return int(digits) * _UNITS_MS[as_text(shown)[len(digits) :]]


def _setting(seconds: float) -> int | None:
    """A timeout in milliseconds, unless it is longer than the server accepts."""
    return max(1, math.ceil(seconds * 1000)) if seconds * 1000 <= _MAX_SETTING_MS else None


def _lowering(name: str, now: str, ms: int) -> str:
    """Sets a timeout, unless its value `now` is shorter."""
    return (
        f"CASE WHEN {now}::interval NOT BETWEEN '1ms' AND '{ms}ms'::interval THEN set_config('{name}', '{ms}ms', true) END"
    )


def _selecting(texts: Mapping[str, str], timeouts: Mapping[str, int]) -> str:
    """Sets each text, and each timeout unless the session's own is shorter."""
    columns = [f"set_config('{name}', '{text}', true)" for name, text in texts.items()]
    columns += (_lowering(name, f"current_setting('{name}')", ms) for name, ms in timeouts.items())
    return f"SELECT concat({', '.join(columns)})"


def _before_claim(lock_timeout: float) -> str:
    saving = "set_config('covenant.lock_timeout', current_setting('lock_timeout'), true)"
    return f"SELECT {_lowering('lock_timeout', saving, _setting(lock_timeout) or _MAX_SETTING_MS)}"


class PostgresBranch(Branch):
    """A transaction. Its announcement sets the open flag, the local setting covenant.branch, which ends with it."""

    driver: PostgresDriver
    _last_error: BaseException | None = None
    _name_before: str | None = None
    """The application_name that shows that a rollback to an older savepoint has undone the announcement."""
    _has_late_timeouts = False
    """A rollback to an older savepoint may undo the announced timeouts, and no application_name would show that."""
    _has_open_flag = _has_savepoint = _is_exposed = False
    _is_open_flag_late = False
    """The open flag followed a savepoint, so a rollback may undo it. To set an earlier flag again would hide a COMMIT."""
    has_snapshot = False
    _claim_wait: float | None = None
    """The lock timeout that `open` has set for the claim of a key, or None if it has set none."""
    is_blank = True
    attestations: Attestations | None = None
    """It is set only in the service that began the transaction, because a called service's branches are not attested."""
    answer: Commit | BaseException | None = None
    """What has come of a COMMIT that was sent before the transaction became a branch."""

    @contextmanager
    def _own(self) -> Iterator[None]:
        """Surrounds the library's statements, and says what their failure means."""
        try:
            yield
        except self.driver.errors as error:
            if self.driver.report(error).state == _CANCELLED:
                self.state.suspect_deadlock()
            raise self._explain_own(error) from error

    def _state_of(self, error: Error) -> str:
        return self.driver.report(error.__cause__).state if error.__cause__ else ""

    def _check_outside(self) -> None:
        if self.driver.is_closed():
            raise ConnectionError("the connection is closed")
        if self.driver.is_in_transaction():
            raise self.in_transaction_already()

    def foresee(self, first: object) -> None:
        if isinstance(first, Claim):
            self._claim_wait = first.lock_timeout
            self.expect("SELECT")
        elif any(self._wanted()) and first_word(self.driver.text_of(first)) in QUERIES:
            self.expect(first)

    async def open(self) -> None:
        self._check_outside()
        wanted, statements = self._wanted(), []
        # A query follows, so whatever must precede it can travel with BEGIN. The server skips it if that fails.
        if announces := self.has_snapshot and any(wanted):
            statements.append(_selecting(*self._lacking()))
        if self._claim_wait is not None:
            statements.append(_before_claim(self._claim_wait))
        self.is_open = True
        try:
            await self.driver.begin("; ".join(statements))
        except self.driver.errors:
            if not (statements and self.driver.is_in_transaction()):
                raise
            with self._own():
                raise
        if announces:
            self._announced, self._has_open_flag = wanted, True
        self.hook_commit_and_rollback()

    def adopt(self, has_written: bool) -> None:
        """In place of `open`, for a transaction that has run only queries. It sends nothing."""
        self.is_open = self.is_touched = self.has_snapshot = True
        self.is_blank, self.has_written = False, has_written
        self.driver.adopt()
        self.hook_commit_and_rollback()

    def expect(self, query: object, values: object = None) -> None:
        if not self.has_snapshot:
            text = "" if query is None else self.driver.text_of(query)
            self.has_snapshot = (word := first_word(text)) in QUERIES
            self.is_blank &= word in _AT_SAVEPOINTS and ";" not in text

    def expose(self) -> None:
        self.expect(None)
        self._is_exposed = self.is_touched = True

    def saw_savepoint(self) -> None:
        self._has_savepoint = self.is_touched = True

    async def check_late_open_flag(self) -> None:
        if self._is_open_flag_late:
            await self._check_open_flag()

    async def _check_open_flag(self) -> None:
        if not (self._has_open_flag and self._is_exposed and self.driver.status() is Status.IN_TRANSACTION):
            return
        try:
            with self._own():
                (shown,) = await self.driver.show(["covenant.branch"])
        except Error as error:
            # asyncpg does not tell of an unseen failure, which the application may be about to roll back.
            if self._state_of(error) == _IN_FAILED_TRANSACTION:
                return
            raise
        if as_text(shown) != "open":
            raise self.state.fail(self.ended_by_application())

    def saw_rollback(self) -> None:
        self._has_open_flag &= not self._is_open_flag_late
        if self._has_late_timeouts:
            self._announced = Announcement()

    def _is_undone(self) -> bool:
        return self._name_before is not None and self.driver.parameter("application_name") == self._name_before

    def needs_announcement(self) -> bool:
        lacks_flag = not self._has_open_flag and (self._is_exposed or any(self._announced))
        is_due = lacks_flag or super().needs_announcement() or self._is_undone()
        return is_due and not self.is_blank and self.driver.status() is Status.IN_TRANSACTION

    def _lacking(self) -> tuple[dict[str, str], dict[str, int]]:
        """The settings and the timeouts of the next announcement. The caller must send them."""
        state, texts = self.state, {}
        if not self._has_open_flag or (self._is_open_flag_late and self._is_undone()):
            texts["covenant.branch"], self._is_open_flag_late = "open", self._has_savepoint
        if state.whole and state.is_coordinated:
            texts["application_name"] = label_of(state.whole)
        limits_s = dict.fromkeys(("statement_timeout", "idle_in_transaction_session_timeout"), state.left_s())
        limits_s["lock_timeout"] = state.lock_timeout
        return texts, {name: ms for name, seconds in limits_s.items() if (ms := _setting(seconds))}

    async def announce(self) -> None:
        before, (texts, timeouts) = self.driver.parameter("application_name"), self._lacking()
        with self._own():
            if not self.has_snapshot:
                await self._set_locally(texts, timeouts)
            elif texts or timeouts:
                await self.driver.call(_selecting(texts, timeouts))
        if self.is_touched and self.driver.parameter("application_name") != before:
            self._name_before = before
        self._has_open_flag, self._has_late_timeouts = True, self.is_touched and "application_name" not in texts

    async def _set_locally(self, texts: Mapping[str, str], timeouts: Mapping[str, int]) -> None:
        """As `_selecting`, but it takes no snapshot. Before PostgreSQL 18, pg_stat_statements keeps each such text."""
        shown = map(_milliseconds, await self.driver.show(list(timeouts)) if timeouts else ())
        pairs = zip(timeouts.items(), shown, strict=True)
        statements = [f"SET LOCAL {name} = {ms}" for (name, ms), own in pairs if not 0 < own <= ms]
        if statements := statements + [f"SET LOCAL {name} = '{text}'" for name, text in texts.items()]:
            await self.driver.run("; ".join(statements))

    async def _before_own_query(self) -> None:
        self.expect("SELECT")
        await self.catch_up()

    async def claim(self, key: str, lock_timeout: float) -> str | None:
        self.has_written = True
        await self._before_own_query()
        try:
            with self._own():
                if self._claim_wait is None:
                    await self.driver.call(_before_claim(lock_timeout))
                rows = await self.driver.ask(_CLAIM, [key.encode().hex(), self.state.id, self.identity])
        except Error as error:
            if self._state_of(error) in (*_CONFLICTS, _CANCELLED):
                raise key_in_use() from error.__cause__
            raise
        return None if rows[0][0] is None else as_text(rows[0][0])

    async def begin_children(self, depths: Sequence[int]) -> None:
        await self.check_late_open_flag()
        self.saw_savepoint()
        await self._run_at_savepoint("; ".join(f"SAVEPOINT covenant_{depth}" for depth in depths))

    async def end_child(self, depth: int, keep: bool) -> None:
        undo = "" if keep else f"ROLLBACK TO SAVEPOINT covenant_{depth}; "
        await self._run_at_savepoint(f"{undo}RELEASE SAVEPOINT covenant_{depth}")
        if undo:
            self.saw_rollback()

    async def _run_at_savepoint(self, sql: str) -> None:
        self._check_idle()
        self.check_connection()
        with self._own():
            await self.driver.run(sql)

    def failed_statement(self) -> Error | None:
        return self.swallowed(self._last_error) if self.driver.status() is Status.FAILED else super().failed_statement()

    def _check_idle(self) -> None:
        # An unfinished stream or COPY holds the driver's lock, so another statement would wait for ever.
        if self.driver.is_busy():
            self.is_cut = True
            raise Misuse("STILL_RUNNING", f"a statement in {self.name} is still running; finish it inside the block")

    async def may_have_written(self) -> bool:
        if not self.has_written:
            self._check_idle()
            self.check_connection()
            with self._own():
                self.has_written = bool((await self.driver.run(_HAS_WRITTEN)).rows)
        return self.has_written

    async def check_as_only_writer(self) -> None:
        """Makes the checks of a prepare, but writes no proof. The one-phase commit becomes as durable as a prepared one."""
        self._check_idle()
        self.check_connection()
        await self._before_own_query()
        with self._own():
            rows = await self.driver.ask(f"SELECT {TICKET}, covenant_agent.prove('open', %s, 'never')", [self.identity])
        self.ticket = as_text(rows[0][0])

    async def prepare(self, always: bool) -> None:
        self._check_idle()
        self.check_connection()
        await self._before_own_query()
        xa_id = self.xa_id
        gid, values = f"'{xa_id.for_postgres()}'", [str(xa_id), str(xa_id), self.identity]
        statements = [filled(f"SELECT covenant_agent.prove({_NAME}, %s, 'always')", values), f"PREPARE TRANSACTION {gid}"]
        with self._own():
            if not (always or self.has_written):
                has_proof, *holdings = (await self.driver.ask(_PROVE_IF_WRITTEN, values))[0]
                if has_proof:
                    del statements[0]
                elif await self._end_reader(gid, *holdings):
                    return
            self.state.count_writer(self.name)
            self.may_be_prepared = True
            if self.attestations:
                self.attestation = await self.attestations.prepare(self.driver, self.name, statements)
            else:
                await self.driver.end("; ".join(statements))
            self.is_open = False
            # psycopg2 would otherwise idle in an empty transaction until the outcome is known.
            await self.driver.restore()

    async def _end_reader(self, gid: str, wrote_elsewhere: bool, holds_locks: bool, is_standby: bool) -> bool:
        """Makes a branch that changed no row a reader. It returns False if the branch must be prepared like any other."""
        if wrote_elsewhere or (self.state.is_called and holds_locks):
            return False
        if self.state.is_called and not is_standby:
            # Only this finds a notification that is waiting, which a rollback would drop silently.
            self.may_be_prepared = True
            await self.driver.end(f"PREPARE TRANSACTION {gid}")
            self.is_open = False
            await self.driver.run_outside(f"ROLLBACK PREPARED {gid}")
            self.may_be_prepared = False
        self.is_reader = True
        return True

    async def check_commit(self) -> None:
        await self._run_at_savepoint("SET CONSTRAINTS ALL IMMEDIATE")

    async def _commit(self) -> Commit:
        if isinstance(self.answer, BaseException):
            raise self.answer
        check = (
            f"SELECT current_setting('{_ENDED}') WHERE NOT {_IS_OURS}" if self._has_open_flag and not self.is_reader else ""
        )
        return self.answer or await self.driver.commit(check)

    async def commit_alone(self) -> None:
        if self.answer is None:
            self._check_idle()
            self.check_connection()
            if self.driver.status() is Status.FAILED:
                raise self.swallowed(self._last_error)
        try:
            with self._own():
                result = await self._commit()
        except Error as error:
            if not self.driver.is_refusal(error.__cause__ or error):
                raise self.unconfirmed("the connection broke during the commit") from error.__cause__
            raise
        self.is_open = False
        if result is Commit.ROLLED_BACK:
            raise self.swallowed(self._last_error)
        if result is Commit.NOT_REPLICATED:
            why = f"{self.name} has committed, but its wait for a synchronous standby was cancelled"
            raise Unknown("NOT_REPLICATED", why)

    async def roll_back_open(self) -> None:
        self._check_idle()
        if self.driver.is_in_transaction():
            await self.driver.end("ROLLBACK")

    async def roll_back_prepared(self) -> None:
        try:
            await self.driver.run_outside(f"ROLLBACK PREPARED '{self.xa_id.for_postgres()}'")
        except self.driver.errors as error:
            if self.driver.report(error).state != _NO_SUCH_OBJECT:
                raise

    async def restore(self) -> None:
        await self.driver.restore()
        self._check_outside()

    def check_connection(self) -> None:
        if self.driver.status() is Status.IDLE:
            raise self.state.fail(self.ended_by_application())
        super().check_connection()

    def check_statement(self, query: object) -> None:
        text = self.driver.text_of(query)
        if keyword := ending_in(text, self.driver.parameter("standard_conforming_strings") == "off"):
            raise self.would_end(keyword)

    async def before(self, query: object, values: object = None) -> None:
        await super().before(query, values)
        self.is_touched = True
        if _ABOUT_SETTINGS.search(text := self.driver.text_of(query)):
            if _SAVEPOINT.search(text):
                await self.check_late_open_flag()
                self._has_savepoint = True
            if _RESET_ALL.search(text):
                await self._check_open_flag()
                self._has_open_flag = False
            if _ROLLBACK.search(text):
                self.saw_rollback()

    def after(self, cursor: object = None) -> None:
        self.has_written |= (getattr(cursor, "statusmessage", None) or "").startswith(("INSERT", "UPDATE", "DELETE"))
        self.driver.saw(None)
        super().after(cursor)

    def saw_error(self, error: BaseException) -> None:
        if self.is_driver_error(error):
            self.driver.saw(error)
            state = self.driver.report(error).state
            if state != _IN_FAILED_TRANSACTION:
                self._last_error = error
            if state == _CANCELLED:
                self.state.suspect_deadlock()
            if self.driver.status() is Status.IDLE:
                # Something before the failed statement has ended the transaction, so this is no plain abort or conflict.
                self.state.fail(self.ended_by_application())
        super().saw_error(error)

    def is_server_error(self, error: BaseException) -> bool:
        return bool(self.driver.report(error).severity)

    def explain(self, error: BaseException) -> Error | None:
        said = self.driver.report(error)
        return Conflict("CONFLICT", said.message) if said.state in _CONFLICTS else None

    def _explain_own(self, error: Exception) -> Error:
        state, said, _, routine, _ = self.driver.report(error)
        if state == _IN_FAILED_TRANSACTION:
            return self.swallowed(self._last_error)
        if state == "CV002" or (state == _NO_SUCH_OBJECT and (_ENDED in said or "covenant.branch" in said)):
            return self.ended_by_application()
        if state in ("25P01", "3B001"):
            # COMMIT AND CHAIN leaves the connection in a new transaction, which lacks a child's savepoint.
            return self.ended_by_application(", or ended an older savepoint inside a child")
        if state == "CV001" or (state in ("3F000", "42P01") and "covenant_agent" in said):
            return self.wrong_database()
        if state == "42501":
            return self.not_allowed(said, _GRANTS)
        if state == "55000" and routine == "MarkAsPreparing":
            return SetupError("PREPARE_DISABLED", f"max_prepared_transactions is 0 in {self.name}; raise it, and restart")
        if state == "53200" and routine == "MarkAsPreparing":
            way_out = "raise it to at least max_connections, or look for old ones with `covenant in-doubt`"
            return Aborted("TOO_MANY_PREPARED", f"max_prepared_transactions is used up in {self.name}; {way_out}")
        if state == "0A000" and "NOTIFY" in said:
            said += f"; {ADVICE}"
        return self.explain(error) or self.database_error(said or str(error))
