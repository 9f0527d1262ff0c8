"""Opens the branches of a transaction, claims its key, and makes it global when it needs the coordinator."""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from numbers import Real
from typing import Any

from covenant_client.waiting import Waiter

from ..._drivers import MysqlDriver, PostgresDriver
from ...errors import Aborted, Error, Misuse, SetupError, Unknown
from ..branch.base import POLL_S, Branch, Claim, key_in_use
from ..branch.failures import code_of_connecting
from ..branch.notifications import Notifications
from ..branch.plain import PlainBranch
from ..branch.recording import Recorded
from ..branch.scope import Scope
from ..branch.sources import Lease
from ..branch.state import Member, State, worker
from ..branch.steps import Step, clean_up, meanwhile, run_steps
from ..branch.urls import may_show_password
from ..mysql.branch import MysqlBranch
from ..mysql.locked import LockedBranch
from ..postgres.branch import PostgresBranch
from ..protocol.directory import Entry
from ..protocol.formats import MAX_DURATION_MS, NO_LOG, Global
from .setup import Setup

TIMEOUT_S = 30.0
"""The default time from a global transaction's first use of a database or a service to its deadline."""
LOCK_TIMEOUT_S = 5.0
"""How long a global transaction waits for a lock by default. It also ends a deadlock that the coordinator cannot see."""
MIN_TIMEOUT_S = 0.001


def _reserve(io: Waiter, branch: Branch) -> bool:
    """Blocking code cannot wait for an asyncio branch, which is announced before its next statement instead."""
    return (io.is_async or not branch.is_async) and branch.reserve()


class Opening:
    """The part of a transaction that deals with its databases while its block runs."""

    def __init__(self, setup: Setup, id: str, timeout: float | None, lock_timeout: float | None) -> None:
        for what, seconds in (("timeout", timeout), ("lock timeout", lock_timeout)):
            if seconds is not None and not (isinstance(seconds, Real) and seconds >= MIN_TIMEOUT_S):
                raise Misuse("BAD_ARGUMENT", f"the {what} is {seconds!r}; give at least {MIN_TIMEOUT_S}, in seconds")
        self.setup, self.state = setup, State(id, lock_timeout or math.inf, setup.deadlock_of)
        self.branches: dict[str, Branch] = {}
        self.members: list[Member] = []
        self.recorded: Recorded | None = None
        """Stands in for the coordinator in test mode, and is None otherwise."""
        self.has_key = False
        self.was_too_early = False
        """The transaction failed only because a branch began before the coordinator's first answer, which has come since."""
        self._timeout, self._lock_timeout = timeout, lock_timeout or LOCK_TIMEOUT_S
        self._first_use: float | None = None
        self._opening: dict[str, str] = {}
        """The database of each branch that is being opened, by the branch's key. Other users of that key wait."""
        self._identities: dict[str, str] = {}
        self._must_become_global = False
        self._nesting: list[object] = []
        """The threads and tasks that are beginning or ending a child."""
        self._is_put_off = False

    @contextmanager
    def failing(self) -> Iterator[None]:
        """Surrounds a call of the application. The library's errors and bad arguments in it fail the whole transaction."""
        self.state.check()
        try:
            yield
        except Error as error:
            # The late work of an aborted child would have been undone anyway.
            if error.code != "ENDED":
                self.state.fail(error)
            raise
        except (ValueError, TypeError) as error:
            raise self.state.fail(Misuse("BAD_ARGUMENT", str(error))) from error

    def _start_clock(self) -> float:
        with self.state.lock:
            if self._first_use is None:
                self._first_use = time.monotonic()
                self.state.until = min(self.state.until, self._first_use + (self._timeout or math.inf))
            return self._first_use

    def _global_timeout(self) -> float:
        return min(self._timeout or TIMEOUT_S, MAX_DURATION_MS / 1000)

    def _name_whole(self, entry: Entry | None) -> Global:
        """Fixes the log and the times in the transaction's ids, unless that has been done."""
        with self.state.lock:
            if not self.state.whole:
                now = entry.now_ms() if entry else time.time_ns() // 1_000_000
                created = now - round((time.monotonic() - self._start_clock()) * 1000)
                deadline = created + round(self._global_timeout() * 1000)
                self.state.whole = Global(self.state.id, created, deadline, entry.log if entry else NO_LOG)
            return self.state.whole

    async def _entry(self, io: Waiter, database: str) -> Entry:
        """What the coordinator says about a database. It raises unless the answer names the transaction's log."""
        directory = self.setup.directory
        for _ in range(2):
            entry = await directory.look_up(io, database, max(POLL_S, min(self.setup.call_timeout, self.state.left_s())))
            if (log := self._name_whole(entry).log) == entry.log:
                self._identities[database] = entry.identity
                return entry
            if log == NO_LOG and not self.state.is_called:
                self.was_too_early = True
                why = "the coordinator had not answered when the transaction began in MySQL, so it cannot become global"
                raise Aborted("COORDINATOR_UNREACHABLE", f"{why}; run it again")
            directory.forget()
        why = "the transaction names another log than the coordinator's; give all of its services the same coordinator"
        raise Aborted("OTHER_LOG", why)

    async def become_global(self, io: Waiter) -> Global:
        """Makes the transaction global. That must precede a second database, a call, an operation or an event."""
        await run_steps(io, await self._widen(io), Branch.catch_up_reserved, self.state.left_s())
        if not self.state.is_test:
            self.state.check()
        return self._name_whole(None)

    async def _widen(self, io: Waiter) -> list[Branch]:
        """Makes the transaction global, and returns the branches that it has reserved for their announcement."""
        state = self.state
        if state.is_test:
            state.is_global = True
            self._name_whole(None)
            return []
        if not state.is_global:
            await self._ask_about_branches(io)
        # Such a statement may wait for a lock. Going on could close a cycle that nobody would see.
        while any(branch.is_hidden_at_work() for branch in list(self.branches.values())):
            await io.sleep(POLL_S)
            state.check()
        return self._reserve_idle(io)

    def _reserve_idle(self, io: Waiter) -> list[Branch]:
        with self.state.lock:
            self.state.check()
            self._is_put_off = any(one != worker() for one in self._nesting)
            if self._is_put_off:
                return []
            return [branch for key, branch in self.branches.items() if key not in self._opening and _reserve(io, branch)]

    async def nesting(self, io: Waiter, step: Callable[[], Awaitable[None]]) -> None:
        """Begins or ends a child, in turn with the announcements that a call of another thread or task causes."""
        with self.state.lock:
            self._nesting.append(own := worker())
        try:
            while any(branch.is_reserved for branch in list(self.branches.values())) and self.state.left_s() > 0:
                await io.sleep(POLL_S)
            await step()
        finally:
            with self.state.lock:
                self._nesting.remove(own)
        if self._is_put_off:
            # The step itself has succeeded, and a failed transaction raises at its next use.
            with suppress(Error):
                await run_steps(io, self._reserve_idle(io), Branch.catch_up_reserved, self.state.left_s())

    async def _ask_about_branches(self, io: Waiter) -> None:
        """Checks that the coordinator knows the databases that are in use, and then applies the global limits."""
        state = self.state
        if time.monotonic() >= (until := self._start_clock() + self._global_timeout()):
            why = f"a transaction can become global only in the first {self._global_timeout():g} s"
            raise Aborted("DEADLINE_EXCEEDED", f"{why}; do less before, or raise its timeout to at most 60 s")
        with state.lock:
            branches, names = list(self.branches.values()), list(self._opening.values())
        for branch in branches:
            if isinstance(branch, PlainBranch):
                raise branch.cannot_prepare()
        for name in dict.fromkeys([*(branch.name for branch in branches), *names] or [self.setup.any_database()]):
            await self._entry(io, name)
        with state.lock:
            state.is_global, state.until, state.lock_timeout = True, until, self._lock_timeout

    async def branch(
        self, io: Waiter, handle: Scope, name: str, lease: Lease | None = None, key: str = "", first: object = None
    ) -> Branch:
        """The branch in a database, which is opened at its first use, on `lease` if there is one.

        With a `key` of its own, a connection becomes a further branch in the same database. `first` is for `foresee`.
        """
        key = key or name
        with self.failing():
            if not (lease or key in self.branches):
                self.setup.source(name)
            while True:
                with self.state.lock:
                    depth = self.state.check_sql(name, handle).depth
                    if key in self.branches and key not in self._opening:
                        return self.branches[key]
                    if key not in self._opening:
                        self._must_become_global |= bool(self.branches or self._opening)
                        self._opening[key] = name
                        break
                await io.sleep(POLL_S)
            try:
                self._start_clock()
                earlier = await self._widen(io) if self._must_become_global else []
                # Their announcements share a round trip with the opening, which takes no lock.
                async with meanwhile(io, earlier, Branch.catch_up_reserved, self.state.left_s()):
                    if self.state.is_coordinated and name not in self._identities:
                        await self._entry(io, name)
                    self.state.check()
                    branch = await self._open(io, key, name, lease or await self._borrow(io, name), depth, first)
                for member in self.members:
                    await member.opened(io, branch)
                if earlier:
                    self.state.check()
                return branch
            except BaseException as error:
                if not isinstance(error, Error):
                    self.state.fail(Aborted("INTERRUPTED", f"opening the branch in {name} was interrupted"))
                raise
            finally:
                del self._opening[key]

    def is_opening(self, key: str) -> bool:
        """Whether another thread or task is opening that branch."""
        return key in self._opening

    def adopt(self, name: str, lease: Lease, began_at: float, has_written: bool) -> PostgresBranch:
        """Makes a transaction that is already open in PostgreSQL the first branch of this one."""
        self._first_use = began_at
        self.state.check_sql(name)
        self.branches[name] = branch = PostgresBranch(self.state, name, lease, self.setup.failures)
        branch.adopt(has_written)
        return branch

    async def _borrow(self, io: Waiter, name: str) -> Lease:
        self.setup.source(name).check_use(self.state)
        try:
            return await self.setup.source(name).borrow(io, max(POLL_S, self.state.left_s()))
        except Error:
            raise
        except Exception as error:
            self.setup.failures.report(name, code_of_connecting(error))
            if not may_show_password(error):
                raise Aborted("DATABASE_UNREACHABLE", f"there is no connection to {name}: {error!s}") from error
        # It is raised here, so that it does not have the driver's error as its context.
        why = "the driver's message is left out, because it may have a part of the password"
        raise Aborted("DATABASE_UNREACHABLE", f"there is no connection to {name}, and {why}; percent-encode that in a URL")

    async def _open(self, io: Waiter, key: str, name: str, lease: Lease, depth: int, first: object) -> Branch:
        state = self.state
        kind: type[Branch] = PlainBranch
        if not (state.is_test and lease.is_enclosed):
            kind = PostgresBranch if isinstance(lease.driver, PostgresDriver) else kind
            kind = MysqlBranch if isinstance(lease.driver, MysqlDriver) else kind
            kind = LockedBranch if lease.has_table_locks else kind
        branch = kind(state, name, lease, self.setup.failures)
        with state.lock:
            if not (is_late := state.has_ended):
                self.branches[key] = branch
        if is_late:
            # Another thread or task has ended the transaction meanwhile.
            await clean_up(io, [branch], Branch.give_back)
            state.check()
        if isinstance(branch, PlainBranch) and state.is_coordinated:
            raise branch.cannot_prepare()
        if kind is MysqlBranch and not state.whole:
            # Half of a short timeout is left for the work.
            self._name_whole(None if state.is_test else await self.setup.directory.any_entry(io, name, state.left_s() / 2))

        async def open_it(one: Branch) -> None:
            if first is not None:
                one.foresee(first)
            await one.open()
            if state.is_test and isinstance(one.driver, PostgresDriver):
                one.notifications = Notifications(one.driver, one.number)
                await one.notifications.trace(lease.is_enclosed)
            await one.catch_up()
            if depth:
                await one.begin_children(range(1, depth + 1))

        await self.steps(io, [branch], open_it)
        lease.opened(branch)
        return branch

    async def _claim(self, io: Waiter, key: str, database: str) -> str | None:
        """Returns the id of the transaction that has used the key, if there is one."""
        if self.recorded:
            until = time.monotonic() + self._lock_timeout
            while not self.recorded._hold(key, self.state.id):
                if time.monotonic() > until:
                    raise self.state.own(key_in_use())
                await io.sleep(POLL_S)
            return self.recorded.keys.get(key)
        branch = await self.branch(io, self.state.root, database, first=Claim(self._lock_timeout))
        branch.identity = entry.identity if (entry := self.setup.directory.cached(database)) else ""
        try:
            earlier: str | None = (await self.steps(io, [branch], lambda one: one.claim(key, self._lock_timeout)))[0]
        except Aborted as error:
            if error.code != "DEADLINE_EXCEEDED":
                raise
            raise self.state.own(key_in_use()) from error
        return earlier

    async def steps(self, io: Waiter, branches: list[Branch], step: Step) -> list[Any]:
        """Runs a step on the branches, and raises the error that matters most."""

        async def if_still_borrowed(branch: Branch) -> Any:
            if not branch.lease:
                raise Aborted("INTERRUPTED", "the transaction was ended meanwhile")
            branch.identity = self._identities.get(branch.name, branch.identity)
            return await step(branch)

        results = await run_steps(io, branches, if_still_borrowed, self.state.left_s())
        errors = [(branch, one) for branch, one in zip(branches, results, strict=True) if isinstance(one, BaseException)]
        for branch, error in sorted(errors, key=lambda pair: not isinstance(pair[1], Misuse | SetupError)):
            if isinstance(error, SetupError) and error.code == "WRONG_DATABASE":
                self.setup.directory.forget()
            if self.state.left_s() <= 0 and not isinstance(error, Misuse | SetupError | Unknown):
                raise self.state.too_late() from error
            if isinstance(error, Error):
                raise self.state.own(error)
            raise self.state.own(Aborted("DATABASE_UNREACHABLE", f"{branch.name}: {error}")) from error
        return results

    def is_busy(self) -> bool:
        """Whether a statement of the application or of the library is running."""
        return bool(self._opening or self.state.is_at_savepoint or any(one.is_used() for one in self.branches.values()))

    def check_nothing_runs(self) -> None:
        with self.state.lock:
            if self.is_busy():
                raise Misuse("STILL_RUNNING", "a statement is still running, or was not awaited; wait for it in the block")
