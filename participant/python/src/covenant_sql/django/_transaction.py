"""Holds one transaction over the aliases of a thread: their branches, their savepoints and their callbacks.

Django has one connection for each alias and thread. So a transaction belongs to one thread, and an alias joins it by lending
that connection at its first use.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any
from weakref import WeakSet

from asgiref.local import Local
from django.db import DEFAULT_DB_ALIAS, DatabaseError, OperationalError, connections, transaction

from covenant_client.waiting import BLOCKING, Waiter, block

from .._core.branch.base import Branch
from .._core.branch.current import Entry, enclosing
from .._core.branch.failures import code_of_connecting
from .._core.branch.scope import Scope, tick
from .._core.branch.state import COMMITTED, ROLLED_BACK, Member, log
from .._core.transaction.lifecycle import Core
from ..errors import Aborted, Error, Misuse, causes_of, marked
from ..transaction import Transaction
from ._caches import Levels
from ._iterators import Iterators
from ._leases import AliasLease, is_elsewhere, taken
from ._rollback_flags import RollbackFlags
from ._savepoints import Savepoint, has_failed_in_postgres, send

_local = Local(thread_critical=True)


class Slot:
    """What the aliases of one thread share."""

    def __init__(self) -> None:
        self.thread_tx: ThreadTransaction | None = None
        self.wrappers: WeakSet[Any] = WeakSet()
        self.savepoint_numbers = count(1)

    def is_in_test_case(self) -> bool:
        """Whether Django's `TestCase` has its blocks open, which are ordinary transactions of each alias."""
        return any(wrapper.is_in_test_case() for wrapper in self.wrappers)

    def active(self) -> ThreadTransaction | None:
        """The thread's open transaction. The block of a blocking `Covenant` gets one when Django first looks for it."""
        if not self.thread_tx and (entry := enclosing()) and entry.is_open() and not is_elsewhere(entry):
            ThreadTransaction(self, None).attach(entry.handle._core)
        return self.thread_tx


def slot_here() -> Slot:
    if not hasattr(_local, "slot"):
        _local.slot = Slot()
    slot: Slot = _local.slot
    return slot


@contextmanager
def other_slot() -> Iterator[Slot]:
    """Gives the calling thread a new slot for a block."""
    before, _local.slot = slot_here(), Slot()
    try:
        yield _local.slot
    finally:
        _local.slot = before


@contextmanager
def django_errors() -> Iterator[None]:
    """Turns a failure without any effect into Django's exception. Every other error keeps its own type."""
    try:
        yield
    except Aborted as error:
        for cause in causes_of(error)[1:]:
            for wrapper in connections.all(initialized_only=True):
                if isinstance(cause, getattr(getattr(wrapper, "Database", None), "Error", ())):
                    marked(cause, error.reason, error.effect)
                    wrapper.wrap_database_errors.__exit__(type(cause), cause, error.__traceback__)
        raise OperationalError(str(error)) from error


class ThreadTransaction(Member):
    """The time for which the aliases of a thread share a transaction, or one after the other without autocommit."""

    core: Core
    ends_first = True

    def __init__(self, slot: Slot, leader: Any) -> None:
        self._slot, self.leader = slot, leader
        """The alias of the outermost block. Without one, the transaction is that of a `Covenant`'s own block."""
        self.flags: dict[str, Any] = vars(leader) if leader else _flags_inside_a_block()
        """The attributes by which Django's `Atomic` works."""
        self.is_enclosed = slot.is_in_test_case()
        self.inherited = enclosing() if leader else None
        self.manual: set[Any] = set()
        """The aliases for which the application has turned autocommit off."""
        self.depth = 0
        """How many blocks of the leader lie outside this transaction."""
        self.boundary: str | None = None
        """In a `TestCase`: the savepoint of the application's outermost block."""
        self.due: list[Any] = []
        """The callbacks of what has committed."""
        self._savepoints: list[Savepoint] = []
        self._callbacks: list[tuple[Any, tuple[set[str], Callable[[], object], bool]]] = []
        self._children: list[int] = []
        self._entry: Entry | None = None
        self.rollback_flags, self.iterators = RollbackFlags(self.flags), Iterators()
        self.levels = Levels(leader and leader.alias)
        self._changes: dict[str, int] = {}
        """How many writes and callbacks of each alias a rollback would undo."""
        self._asked_for = ""
        """The outcome for which Django has called the leader's own method."""
        self._has_others = False
        """Another alias than the leader has joined, or has tried to."""
        self._has_committed_part = self._is_going_on = self._may_have_committed = self._has_exit_failed = False

    def attach(self, core: Core) -> None:
        """Makes the aliases use a transaction that has begun."""
        self.core, self._slot.thread_tx = core, self
        self._savepoints, self._children = [], [0] * core.state.innermost.depth
        self._changes = {}
        self._joined = [one.lease for one in self.branches() if isinstance(one.lease, AliasLease)]
        core.members.append(self)
        if not self.is_enclosed:
            # The names repeat, because pg_stat_statements keeps an entry for each.
            self._slot.savepoint_numbers = count(1)

    def begin(self, tx: Transaction) -> None:
        """Begins a transaction, and makes it current. That sends nothing."""
        block(tx._core.begin(BLOCKING))
        self.attach(tx._core)
        self._entry = tx._make_current()

    def end(self, commit: bool) -> None:
        """Ends the transaction that `begin` began, unless that has been done."""
        if commit and not self.core.state.failure:
            self.rollback_flags.check()
        entry, self._entry, self._asked_for = self._entry, None, COMMITTED if commit else ROLLED_BACK
        if entry:
            try:
                with django_errors():
                    try:
                        self.iterators.fetch()
                    except BaseException:
                        block(self.core.roll_back(BLOCKING))
                        raise
                    block(self.core.end(BLOCKING, None) if commit else self.core.roll_back(BLOCKING))
            except BaseException as error:
                self._has_exit_failed = not (isinstance(error, DatabaseError) or self.manual or self._is_going_on)
                raise
            finally:
                entry.leave()

    def begin_next(self, tx: Transaction) -> None:
        """Begins the transaction that follows `commit()` or `rollback()` while autocommit is off."""
        self.begin(tx)
        self._has_committed_part = False
        self.rollback_flags.choose(False)
        try:
            self.levels.end(self._may_have_committed)
        finally:
            self.levels = Levels(self.leader.alias)

    def is_only(self, wrapper: Any) -> bool:
        """Whether the transaction is nothing but Django's own on that alias."""
        state = self.core.state
        return self.leader is wrapper and not (self._has_others or state.is_global or state.innermost.parent)

    def commit_part(self, rest: Transaction, is_change: bool) -> None:
        """Commits for a statement that does so by itself. The block goes on, and keeps its callbacks."""
        self._has_committed_part |= bool(self._changes) and not self.leader.editors
        rest._core.state.follows_part = is_change or bool(self._changes) or self.core.state.follows_part
        self._is_going_on = True
        try:
            self.end(commit=True)
        except BaseException as error:
            rest._core.state.follows_part = self.core.state.follows_part
            self.begin(rest)
            failed = Aborted("ROLLED_BACK", "a commit inside the block has failed")
            self.core.state.fail(error if isinstance(error, Error) else failed)
            raise
        finally:
            self._is_going_on = False
        self.begin(rest)

    def close(self) -> None:
        """Leaves the aliases to themselves."""
        try:
            self.end(commit=False)
        finally:
            self._slot.thread_tx = None
            self.levels.end(self._may_have_committed, self._has_exit_failed)

    def has_block(self, alias: str, but_last: bool = False) -> bool:
        """Whether the application has asked for a transaction on that alias. Otherwise it expects autocommit mode."""
        if not self.leader or any(alias == one.alias for one in (self.leader, *self.manual)):
            return True
        return self._has_atomic(alias, but_last)

    def _has_atomic(self, alias: str, but_last: bool = False) -> bool:
        blocks = self.flags["atomic_blocks"][self.depth if self.leader else 1 : -1 if but_last else None]
        return any(alias == (one.using or DEFAULT_DB_ALIAS) for one in blocks)

    def _tell_backends(self, method: str, *arguments: str, but: Any = None) -> None:
        for lease in self._joined:
            if lease.wrapper is not but:
                lease.wrapper.tell_backend(method, *arguments)
            lease.wrapper.tenant_notes.undone()

    def note_change(self, alias: str) -> None:
        self._changes[alias] = self._changes.get(alias, 0) + 1

    def check_write(self, wrapper: Any) -> None:
        """Raises if the write could not commit together with the rest of its block."""
        if self._has_committed_part and wrapper is not self.leader:
            raise self._after_part(f"a write to the alias {wrapper.alias!r}")

    def _after_part(self, what: str) -> Misuse:
        why, state = f"DDL, LOCK TABLES or COMMIT has committed a part of this block, so {what} is refused", self.core.state
        return state.fail(state.took_effect("ENDED_BY_APPLICATION", f"{why}; run that statement outside the block"))

    def loses_others(self, alias: str, is_whole: bool = False) -> bool:
        """Whether a rollback of the innermost block, or of the whole one, would undo other work than it does in Django."""
        state = self.core.state
        if state.failure and (self._has_others or state.is_global):
            return True
        sid = None if is_whole else next(filter(None, reversed(self.flags["savepoint_ids"])), None)
        savepoint = next((one for one in reversed(self._savepoints) if one.sid == sid), None)
        before = savepoint.changes if savepoint else {}
        if savepoint and before.get(alias) and getattr(savepoint.owner, "alias", None) != alias:
            # Django would undo the alias's own block, which began earlier.
            return True
        return any(count > before.get(one, 0) for one, count in self._changes.items() if one != alias)

    def set_rollback(self, alias: str, rolls_back: bool) -> None:
        """Marks the alias's own innermost block, with all that lies inside it. Without one, it marks the innermost."""
        blocks = list(enumerate(self.flags["atomic_blocks"]))[self.depth if self.leader else 1 :]
        own = [(at, one) for at, one in blocks if alias == (one.using or DEFAULT_DB_ALIAS)]
        self.rollback_flags.choose(
            rolls_back, max((at for at, one in own if one.savepoint or at == own[0][0]), default=math.inf)
        )

    def check_rollback_flags(self) -> None:
        """As `RollbackFlags.check`. If the whole transaction has failed, that error says more."""
        if self.rollback_flags.is_hidden():
            with django_errors():
                self.core.state.check()
            self.rollback_flags.check()

    async def before_commit(self, io: Waiter) -> None:
        if self._has_committed_part and self.core.position():
            raise self._after_part("a later event, operation or call")
        if self.core.state.is_called:
            self.levels.check_needs_no_outcome()
        if not self.leader and self.rollback_flags.is_set():
            why = (
                "Django has marked the transaction for a rollback; to go on after an error, catch it outside an inner atomic"
            )
            raise Aborted("ROLLED_BACK", why) from self.flags["rollback_exc"]

    async def begin_child(self, io: Waiter, scope: Scope) -> None:
        if self.rollback_flags.is_set():
            raise Aborted("ROLLED_BACK", "Django has marked the enclosing block for a rollback, so no child can begin")
        self._children.append(len(self._callbacks))

    async def end_child(self, io: Waiter, scope: Scope, keep: bool) -> None:
        self._savepoints = [savepoint for savepoint in self._savepoints if savepoint.depth < scope.depth]
        if not keep:
            self._drop_callbacks(self._children[scope.depth - 1])
            self.rollback_flags.choose(False)
            self.levels.forget_reads()
            self._tell_backends("savepoint_rollback", f"covenant_{scope.depth}")
        del self._children[scope.depth - 1 :]

    async def ended(self, io: Waiter, outcome: str) -> None:
        """As `Member.ended`. In a `TestCase` the callbacks stay where `captureOnCommitCallbacks` finds them."""
        self._may_have_committed = outcome != ROLLED_BACK
        told = self.leader if outcome == self._asked_for and not self.is_enclosed else None
        self._tell_backends("commit" if outcome == COMMITTED else "rollback", but=told)
        if self._is_going_on:
            return
        if outcome == COMMITTED and not self.is_enclosed:
            self.due += [callback for _, callback in self._callbacks]
        if outcome != COMMITTED or not self.is_enclosed:
            self._drop_callbacks(0)
        if not self.leader:
            self.close()
        elif outcome == ROLLED_BACK and not self.manual:
            for lease in self._joined:
                lease.repeat_undone()

    async def afterwards(self, io: Waiter, outcome: str) -> None:
        if not self.leader:
            for _, function, is_robust in self.due:
                try:
                    function()
                except Exception:
                    if not is_robust:
                        raise
                    log.exception("the callback %r of on_commit() has failed", function)

    def on_commit(self, wrapper: Any, function: Callable[[], object], is_robust: bool) -> None:
        if self.core.state.is_called:
            why = "on_commit() was used in a called service, which never learns whether its caller commits"
            raise self.core.state.fail(Misuse("NO_CALLBACK", f"{why}; use covenant.current().emit() instead"))
        self._callbacks.append((wrapper, callback := (set(vars(wrapper)["savepoint_ids"]), function, is_robust)))
        wrapper.run_on_commit.append(callback)
        self.note_change(wrapper.alias)

    def _drop_callbacks(self, kept: int) -> None:
        # Django rebuilds the tuples, but not the set in each.
        dropped = {id(callback[0]) for _, callback in self._callbacks[kept:]}
        for wrapper in {wrapper for wrapper, _ in self._callbacks[kept:]}:
            wrapper.run_on_commit = [callback for callback in wrapper.run_on_commit if id(callback[0]) not in dropped]
        del self._callbacks[kept:]

    def branches(self) -> list[Branch]:
        """The open branches, also those on a `Covenant`'s own pools, so that an inner `atomic` covers them too."""
        return [branch for branch in self.core.branches.values() if branch.lease]

    def join(self, wrapper: Any) -> Branch:
        """The branch of an alias, which is opened at its first use."""
        state, entry = self.core.state, enclosing()
        is_other = entry.state is not state if entry and entry.is_open() else not self.leader
        if is_other and not self.is_enclosed:
            raise taken(wrapper.alias)
        state.check()
        if not (wrapper.branch and wrapper.branch.state is state):
            name, alias = wrapper.covenant_name, wrapper.alias
            self._has_others |= wrapper is not self.leader
            with self._failing(f"the alias {wrapper.alias!r} could not join"):
                # Several aliases may lead to one database, each with its own schema.
                is_first = getattr(self.core.setup.sources.get(name), "alias", alias) == alias
                key = name if is_first and name not in self.core.branches else f"{name} as {alias}"
                try:
                    lease = AliasLease(wrapper)
                except OperationalError as error:
                    self.core.setup.failures.report(name, code_of_connecting(error))
                    raise
                block(self.core.branch(BLOCKING, state.root, name, lease, key))
        branch: Branch = wrapper.branch
        return branch

    async def opened(self, io: Waiter, branch: Branch) -> None:
        """Sets the open savepoints. They must be in order with those of children, so these are set again."""
        if isinstance(branch.lease, AliasLease):
            self._joined.append(branch.lease)
        for depth in range(self.core.state.innermost.depth + 1 if self._savepoints else 0):
            if depth:
                await branch.begin_children([depth])
            for savepoint in self._savepoints:
                if savepoint.depth == depth:
                    send([branch], "SAVEPOINT", savepoint)

    @contextmanager
    def _failing(self, what: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self.core.state.fail(error if isinstance(error, Error) else Aborted("DATABASE_UNREACHABLE", f"{what}: {error}"))
            raise

    def set_savepoint(self, owner: Any) -> str:
        """Sets a savepoint on every branch, and returns its name."""
        # Django's own numbers are those of one alias, and a `TestCase` has used them on each.
        core, sid = self.core, f"covenant_s{next(self._slot.savepoint_numbers)}"
        with django_errors():
            depth = core.state.scope_of(core.state.root).depth
            for member in list(core.members):
                member.before_savepoint()
            savepoint = Savepoint(
                sid,
                owner,
                depth,
                work=core.position(),
                callbacks=len(self._callbacks),
                open_calls=set(core.open_calls),
                writes=self._writes(),
                changes=dict(self._changes),
                iterators=self.iterators.count,
                time=tick(),
            )
            send(self.branches(), "SAVEPOINT", savepoint)
        self._savepoints.append(savepoint)
        return sid

    def _writes(self) -> int:
        return sum(branch.lease.writes for branch in self.core.branches.values() if branch.lease)

    def _find(self, sid: str) -> int:
        self.core.state.check()
        for at in reversed(range(len(self._savepoints))):
            if self._savepoints[at].sid == sid and self._savepoints[at].depth == self.core.state.innermost.depth:
                return at
        raise OperationalError(f"The savepoint {sid} does not exist, or is older than the open nested transaction.")

    def release(self, sid: str, by: Any) -> None:
        """Releases a savepoint, and all later ones."""
        # PostgreSQL refuses it after a failed statement. Django then rolls back to it, so the others must still have it.
        branches = sorted(self.branches(), key=has_failed_in_postgres, reverse=True)
        with django_errors():
            send(branches, "RELEASE SAVEPOINT", savepoint := self._savepoints[at := self._find(sid)])
            del self._savepoints[at:]
            if by.branch and not (by is self.leader or by in self.manual or self._has_atomic(by.alias)):
                by.branch.lease.seats.end(by.branch.lease.seat, keep=True, since=savepoint.time)

    def roll_back_to(self, sid: str, by: Any) -> None:
        """Undoes what has followed a savepoint: statements, callbacks, events, operations and calls."""
        core = self.core
        with django_errors():
            del self._savepoints[self._find(sid) + 1 :]
            savepoint = self._savepoints[-1]
            with self._failing("a rollback to a savepoint failed"):
                if savepoint.open_calls != core.open_calls.keys():
                    why = "a call to another service began on one side of a savepoint, and ended on the other"
                    raise Aborted("CALL_OPEN", f"{why}; read its response in the block that began it")
                if savepoint.writes != self._writes() or any(member.has_pending() for member in core.members):
                    why = "a savepoint of Django cannot undo what a SQLAlchemy session or connection has changed"
                    raise Aborted("ROLLED_BACK", f"{why}; use tx.nested() for that")
                self.iterators.fetch(savepoint.iterators)
                send(self.branches(), "ROLLBACK TO SAVEPOINT", savepoint)
                self._tell_backends("savepoint_rollback", sid, but=by)
                for branch in self.branches():
                    # In Django, the block of one alias undoes nothing in another.
                    is_other = isinstance(branch.lease, AliasLease) and branch.lease.wrapper is not by
                    branch.undone(savepoint.time, is_expected=not is_other)
        self._changes = dict(savepoint.changes)
        self.rollback_flags.after_rollback()
        self.levels.forget_reads()
        self._drop_callbacks(savepoint.callbacks)
        with core.state.lock:
            releases = core.release_dropped(savepoint.work)
        # The application may want the same rows next.
        block(core.setup.wait_for(BLOCKING, releases))


def _flags_inside_a_block() -> dict[str, Any]:
    return {
        "in_atomic_block": True,
        "atomic_blocks": [transaction.atomic()],
        "savepoint_ids": [],
        "commit_on_exit": True,
        "needs_rollback": False,
        "rollback_exc": None,
    }
