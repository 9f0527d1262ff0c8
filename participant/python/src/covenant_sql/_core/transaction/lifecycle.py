"""Holds the rules of one transaction, from its begin to its commit or its receipt, for both blocking code and asyncio."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from covenant.v1 import types_pb2 as types
from covenant.v1.database_pb2 import Receipt
from covenant.v1.transaction_pb2 import Branch as Operation

import covenant_client as client
from covenant_client.waiting import Waiter

from ...errors import Aborted, AlreadyDone, Deadlock, Error, Heuristic, Misuse, SetupError, Unknown, causes_of, marked
from ..branch.base import Branch
from ..branch.recording import ACTIVE
from ..branch.state import COMMITTED, PREPARED, ROLLED_BACK, UNKNOWN, log
from ..branch.steps import clean_up, run_steps
from ..postgres.branch import PostgresBranch
from ..postgres.inquiry import inquire
from ..protocol.formats import (
    MAX_DURATION_MS,
    MAX_RECEIPT_CHARACTERS,
    read_context,
    with_attestations,
    with_early,
    write_receipt,
)
from .adding import Adding
from .outcome import half_done, how_to_ask, judge
from .setup import Setup
from .work import Work
from .writers import check_settings, only_writer, refuse_notifications

MAX_FLUSHES = 100
"""How often sessions are flushed while their listeners add more. SQLAlchemy's own commit has the same bound."""
MAX_KEY_BYTES = 255
_WRAPPING = ("sqlalchemy.", "django.db.")
"""The packages that wrap a driver's error in one of their own."""
CONFIRM_TIMEOUT_S = 1.0
"""How long the coordinator is asked about a transaction whose key shows that it has committed."""
BEFORE_TRANSACTION: list[Callable[[], None]] = []
"""Functions of frameworks that run at the begin of every transaction."""


class Core(Adding):
    """A transaction that began here, or a called service's part of one."""

    def __init__(
        self,
        setup: Setup,
        id: str,
        key: str | None,
        timeout: float | None,
        lock_timeout: float | None,
        trace: types.TraceContext | None,
    ) -> None:
        super().__init__(setup, id, timeout, lock_timeout)
        self.key, self._trace = key, trace
        self.pending: tuple[str, ...] = ()
        self.receipt = self._child = ""
        self._sent: tuple[str, ...] = ()
        """The databases and participants that Execute named. It is empty if the coordinator cannot have run that call."""
        self._named_log: str | None = None
        """The coordinator's log that the XA ids name. An answer from another log does not decide the branches."""
        self._is_handed_over = False
        """The commit may have been sent, or the receipt may have left. From then on, no prepared branch is touched."""

    def _take_mode(self) -> None:
        for prepare in BEFORE_TRANSACTION:
            prepare()
        self.recorded = next(reversed(ACTIVE), None)
        self.state.is_test, self.state.thread = bool(self.recorded), threading.get_ident()

    async def begin(self, io: Waiter) -> None:
        """Claims the key, if there is one. If it raises, the transaction has ended."""
        self._take_mode()
        self.state.has_ended = False
        if (key := self.key) is None:
            return
        try:
            if not isinstance(key, str) or "\0" in key or not 1 <= len(_utf8(key)) <= MAX_KEY_BYTES:
                wanted = f"1 to {MAX_KEY_BYTES} bytes of UTF-8, without NUL"
                raise Misuse("BAD_ARGUMENT", f"the key is {key!r:.300}; give {wanted}")
            if self.setup.keys_in is None:
                raise SetupError("NO_KEY_DATABASE", "a key needs a database to be stored in; name one with keys_in")
            earlier = await self._claim(io, key, self.setup.keys_in)
            if earlier is not None:
                done = AlreadyDone("ALREADY_DONE", f"the key {key!r} has taken effect in the transaction {earlier}")
                done.transaction_id = earlier
                raise done
            self.has_key = True
        except BaseException as error:
            await self.end(io, error)
            raise

    async def join(self, io: Waiter, context: str) -> None:
        """Makes this a called service's part of the caller's transaction."""
        if not (read := read_context(context)):
            raise Misuse("BAD_CONTEXT", "the header covenant-context is malformed")
        whole, self._child = read
        if not 0 < whole.deadline - whole.created <= MAX_DURATION_MS:
            raise Misuse("BAD_CONTEXT", f"the context must last more than 0 and at most {MAX_DURATION_MS} ms")
        self._take_mode()
        self.state.id, self.state.whole, self.state.is_global = whole.id, whole, True
        if self.state.is_test:
            self.state.has_ended = False
            return
        self.state.is_called, self.state.lock_timeout = True, self._lock_timeout
        left_ms = whole.deadline - (await self._entry(io, self.setup.any_database())).now_ms()
        # The two clocks are estimates of the same one, so they differ by far less than this margin.
        if left_ms > 2 * MAX_DURATION_MS:
            raise Misuse("BAD_CONTEXT", "the context begins in the future")
        self.state.until = time.monotonic() + left_ms / 1000
        if left_ms <= 0:
            raise self.state.too_late()
        self.state.has_ended = False

    async def end(self, io: Waiter, error: BaseException | None, leave: Callable[[], object] | None = None) -> None:
        """Commits or writes the receipt, or rolls back after the block's `error`. It raises if it has a better error.

        `leave` runs before the members learn the outcome.
        """
        state, was_interrupted = self.state, isinstance(error, KeyboardInterrupt | SystemExit)
        if state.outcome or state.process != os.getpid():
            if error is None:
                state.check()
            return
        try:
            await self._decide(io, error)
        except BaseException as failed:
            error = state.own(failed) if isinstance(failed, Error) else failed
            raise
        finally:
            with state.lock:
                state.has_ended = True
                state.outcome = state.outcome or (UNKNOWN if self._is_handed_over else ROLLED_BACK)
            try:
                await self._clean_up(io, was_interrupted)
            finally:
                if error:
                    self._note_effect(error)
                if leave:
                    leave()
                await self._tell_members(io)

    async def roll_back(self, io: Waiter) -> None:
        """Ends the transaction because a framework says so. It raises only if a part has taken effect."""
        with suppress(Aborted):
            await self.end(io, Aborted("ROLLED_BACK", "the application rolled back"))

    async def _decide(self, io: Waiter, error: BaseException | None) -> None:
        if error is None:
            try:
                await self._flush_and_finish(io)
            except Exception as failed:
                await self.raise_if_explained(io, failed)
                raise
        else:
            if self._has_failed_call and not self._child:
                # The cancelled statement may have been the other service's.
                self.state.suspect_deadlock(was_cancelled=False)
            await self.raise_if_explained(io, error)

    def _note_effect(self, error: BaseException) -> None:
        """Makes an error that passes through say what has taken effect."""
        if partial := self.state.partial_effect:
            marked(error, partial.code, partial.effect)
        elif self.state.outcome != ROLLED_BACK and not isinstance(error, Error):
            marked(error, "UNKNOWN", "unknown")

    async def _tell_members(self, io: Waiter) -> None:
        first: Exception | None = None
        members = sorted(self.members, key=lambda member: not member.ends_first)
        for tell in [*(member.ended for member in members), *(member.afterwards for member in members)]:
            try:
                await tell(io, self.state.outcome)
            except Exception as error:
                if first or self.state.outcome != COMMITTED:
                    log.exception("a callback failed after the transaction %s had ended", self.state.id)
                else:
                    first = marked(error, "CALLBACK_FAILED", "partial")
        if first:
            raise first

    async def raise_if_explained(self, io: Waiter, error: BaseException) -> None:
        """Raises what an error means for the transaction, if that is more than the error says."""
        if (partial := self.state.partial_effect) and partial is not error and isinstance(error, Exception):
            raise partial from error
        # Those say what may have taken effect, or what to correct.
        if isinstance(error, Exception) and not isinstance(error, Unknown | Heuristic | Misuse | SetupError):
            deadlock = await self.state.find_deadlock(io)
            if deadlock and deadlock is self.state.failure and deadlock is not error:
                raise deadlock from error
        # The application's own error stays, even if it has a driver's as its cause.
        cause = next((one for one in causes_of(error) if not type(one).__module__.startswith(_WRAPPING)), error)
        for branch in list(self.branches.values()):
            if branch.is_driver_error(cause):
                if isinstance(self.state.failure, Misuse):
                    raise self.state.failure from error
                if self.state.left_s() <= 0:
                    raise self.state.too_late() from error
                if explained := branch.explain(cause):
                    raise self.state.own(explained) from error
                if branch.lease and branch.driver.is_closed():
                    marked(error, "DATABASE_UNREACHABLE")

    async def flush(self, io: Waiter, savepoints: bool = True) -> None:
        """Flushes all members. With `savepoints` it also commits those of the application that are still open."""
        if not self.members:
            return
        self.check_nothing_runs()
        # A listener of one session may add to another one, or open it.
        for _ in range(MAX_FLUSHES):
            if not any([await member.flush(io, savepoints) for member in self.members]):
                return
        raise endless_flush()

    def _check_can_commit(self) -> None:
        self.state.check()
        if self.state.innermost.parent:
            raise Aborted("CHILD_OPEN", "a nested transaction is still open; wait for its end inside the block")

    async def _flush_and_finish(self, io: Waiter) -> None:
        self._check_can_commit()
        for member in self.members:
            await member.before_commit(io)
        await self.flush(io)
        if self._must_become_global and not self.state.is_global:
            self.check_nothing_runs()
            await self.become_global(io)
        with self.state.lock:
            self._check_can_commit()
            self.state.has_ended = True
            branches, work = list(self.branches.values()), self._work
            if not all(map(self.has_dropped, self.open_calls)):
                raise Aborted("CALL_OPEN", "a call to another service is still open; read its response inside the block")
            self.check_nothing_runs()
        for branch in branches:
            if half_batch := branch.failed_batch():
                raise half_batch
        if work.events and not (work.operations or work.numbers or branches or self._child or self.has_key):
            raise Misuse("NO_BRANCH", "the transaction has events and nothing else; use a database or a participant in it")
        await check_settings(self, io, branches)
        is_only_sql = not (work.operations or work.events or self._has_called or self._child)
        if self.state.is_test:
            await self._commit_in_test(io, branches, is_only_sql)
        elif len(branches) > 1 or not is_only_sql:
            # Only the coordinator knows whether a database has lost an earlier run with the key.
            writer = await only_writer(self, io, branches) if is_only_sql and not self.has_key else None
            await self._commit_together(io, branches, writer)
        elif branches:
            await self._commit_alone(io, branches[0])
        self.state.outcome = PREPARED if self.state.is_called else COMMITTED
        # Their locks had to last until now. The outcome does not depend on them.
        if readers := [branch for branch in branches if branch.is_reader and branch.lease]:
            await clean_up(io, readers, lambda branch: branch.commit_alone())

    async def _commit_together(self, io: Waiter, branches: list[Branch], writer: Branch | None) -> None:
        work, whole = self._work, self._name_whole(None)
        needs_branch = bool(work.events) and not (work.operations or work.numbers)
        forced = branches[:1] if needs_branch and not any(branch.has_written for branch in branches) else []
        for branch in branches:
            branch.count_if_writer(is_commit=True)
            if isinstance(branch, PostgresBranch) and not self._child:
                branch.attestations = self.setup.attestations
        await self.steps(
            io, others := [one for one in branches if one is not writer], lambda one: one.prepare(one in forced)
        )
        if isinstance(writer, PostgresBranch):
            if all(branch.is_reader for branch in others):
                await self.steps(io, [writer], lambda _: writer.check_as_only_writer())
                await self._commit_alone(io, writer)
                return
            await self.steps(io, [writer], lambda branch: branch.prepare(True))
        own = Work()
        own.numbers, own.operations = dict(work.numbers), work.operations
        for branch in branches:
            if branch.may_be_prepared:
                own.add_branches(branch.name, [branch.number])
        # A connection that a framework has lent cannot be borrowed again, and a rollback may still need it.
        done = [one for one in branches if self._child or (one.source and not one.is_reader)]
        await clean_up(io, done, Branch.give_back)
        if not (own.numbers or own.operations or self._child):
            return
        try:
            keys = {name: self.key for name in own.numbers if self.key and name == self.setup.keys_in}
            operations = own.branches(whole, None if self._child else self.state.root.tree(), keys)
            if self._child:
                self._write_receipt(operations)
                return
            attested = {one.name: one.attestation for one in branches if one.attestation}
            transaction = client.Transaction(
                whole.id,
                with_attestations(with_early(operations), attested),
                work.events,
                created=whole.created,
                wait_until_completed=True,
                trace=self._trace,
            )
            transaction.to_request()
        except ValueError as error:
            raise Misuse("TOO_LARGE", str(error)) from error
        self._sent, self._named_log = tuple(sorted(operations)), whole.log if own.numbers else None
        await self._execute(io, transaction)

    async def _commit_alone(self, io: Waiter, branch: Branch) -> None:
        self._is_handed_over = True
        (error,) = await run_steps(io, [branch], lambda one: one.commit_alone(), self.state.left_s())
        if error and not isinstance(error, Error):
            cause, error = error, branch.unconfirmed(error)
            error.__cause__ = cause
        if isinstance(error, Unknown) and error.code == "CONNECTION_LOST":
            error = await inquire(io, branch, self.setup.sources.get(branch.name), error)
        if error:
            self._is_handed_over = isinstance(error, Unknown)
            raise error

    async def _commit_in_test(self, io: Waiter, branches: list[Branch], is_only_sql: bool) -> None:
        assert self.recorded
        if self.state.is_global:
            await self.steps(io, branches, lambda branch: branch.check_commit())
            await refuse_notifications(self, io, branches, is_only_sql, is_called=bool(self._child))
        for count, branch in enumerate(branches):
            try:
                await self._commit_alone(io, branch)
            except Error as error:
                if not count:
                    raise
                why = f"test mode commits the databases in turn, and {branch.name} failed after another had committed"
                raise self.state.took_effect("HEURISTIC", why) from error
        self.recorded.events += self._work.events
        self.recorded.operations += self._work.operations.items()
        if self.key is not None:
            self.recorded.keys[self.key] = self.state.id
        if self._child:
            self.receipt = write_receipt(Receipt(child=self._child))

    def _write_receipt(self, operations: dict[str, bytes]) -> None:
        branches = [Operation(participant=name, operation=operation) for name, operation in operations.items()]
        receipt = Receipt(child=self._child, branches=branches, events=self._work.events, tree=self.state.root.tree())
        if len(text := write_receipt(receipt)) > MAX_RECEIPT_CHARACTERS:
            receipt.ClearField("tree")
            text = write_receipt(receipt)
        if len(text) > MAX_RECEIPT_CHARACTERS:
            bound = f"at most {MAX_RECEIPT_CHARACTERS} fit into a header, so use smaller events and operations"
            raise ValueError(f"the receipt has {len(text)} characters; {bound}")
        self._is_handed_over, self.receipt = True, text

    async def _execute(self, io: Waiter, transaction: client.Transaction) -> None:
        self._is_handed_over = True
        try:
            outcome = await self.setup.calls.execute(io, transaction, self.setup.call_timeout)
        except client.CallError as error:
            self._is_handed_over, self._sent = False, ()
            if not isinstance(error, client.Refused):
                raise Aborted("COORDINATOR_UNREACHABLE", str(error)) from error
            if error.reason in ("OTHER_LOG", "NOT_RUN"):
                self.setup.directory.forget()
            refused = Aborted(error.reason, f"the coordinator ran nothing: {error.message}")
            raise half_done(refused) or refused from error
        try:
            self.pending = judge(outcome, self.state, self._named_log)
        except Aborted as error:
            self._is_handed_over = False
            if partial := half_done(error):
                raise partial from error
            if error.code == "DEADLOCK":
                with suppress(client.CallError):
                    self.state.deadlock = await self.setup.deadlock_of(io, self.state.id)
                self.state.deadlock = self.state.deadlock or Deadlock("DEADLOCK", outcome.view.reason.detail)
                raise self.state.deadlock from error
            raise

    async def confirm(self, io: Waiter) -> tuple[str, ...]:
        """The outcome was unknown, and then the key was found used by this transaction. The coordinator may know more.

        It returns the databases and participants where the effects may not be visible yet, or raises `Heuristic`.
        """
        pending = self._sent
        if self._sent:
            try:
                with suppress(client.CallError, Unknown):
                    outcome = await self.setup.calls.get(io, self.state.id, None, CONFIRM_TIMEOUT_S)
                    pending = judge(outcome, self.state, self._named_log)
            except Aborted as error:
                why = "the transaction was aborted, but the branch with its key has committed"
                raise self.state.own(
                    Heuristic("HEURISTIC", f"{why}; `covenant tx show {self.state.id}` shows it")
                ) from error
        # The key has been read there, although the agent may not have read the proof yet.
        return tuple(name for name in pending if name != self.setup.keys_in)

    async def remaining_doubt(self, io: Waiter) -> Unknown | None:
        """The outcome was unknown, and then a later run claimed the key and failed.

        It returns None if nothing was sent, or the transaction's own log has aborted it.
        """
        if not self._sent:
            return None
        try:
            with suppress(client.CallError, Unknown, Heuristic):
                judge(await self.setup.calls.get(io, self.state.id, None, CONFIRM_TIMEOUT_S), self.state, self._named_log)
        except Aborted:
            return None
        why = "a later run found the key free and failed, but the key's database may have lost this commit"
        return self.state.own(Unknown("UNKNOWN", f"{why}; {how_to_ask(self.state.id)}"))

    async def _clean_up(self, io: Waiter, was_interrupted: bool) -> None:
        if self.recorded and isinstance(self.key, str):
            self.recorded._free(self.key, self.state.id)
        undo, whole = not self._is_handed_over, self.state.whole
        releases = self.setup.release(whole, self._work) if undo and whole else []
        if is_abandoned := self._has_called and not (self._child or self._sent or self.state.is_test):
            releases += self.setup.abandon(self.state.id)
        branches = [branch for branch in self.branches.values() if branch.lease or (undo and branch.may_be_prepared)]
        for branch in branches:
            # The interrupt may have hit the driver anywhere, so the connection's state is not known.
            if was_interrupted:
                branch.cut()
        results = await clean_up(io, branches, Branch.abort if undo else Branch.give_back)
        for branch, error in zip(branches, results, strict=True):
            if error or (undo and branch.may_be_prepared):
                why = error or "the connection failed"
                log.warning("the branch of %s in %s is left to its agent: %s", self.state.id, branch.name, why)
        if is_abandoned or self.state.deadlock:
            # Another transaction may wait for those branches, and so would the next run.
            await self.setup.wait_for(io, releases)


def endless_flush() -> Misuse:
    """The error for listeners that never stop."""
    why = f"the sessions still have changes after {MAX_FLUSHES} flushes; look for a listener that adds some at every flush"
    return Misuse("ENDLESS_FLUSH", why)


def _utf8(text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeError:
        return b""
