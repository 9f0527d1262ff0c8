"""Follows the settings of one connection of the application, into a branch and out of it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from contextvars import ContextVar
from typing import Any, TypeVar

from sqlalchemy.engine import Engine
from sqlalchemy.pool import NullPool
from sqlalchemy.util import greenlet_spawn

from .._core.branch.base import Branch
from .._core.branch.sharing import Change, Seat, Sharing
from .._core.branch.sources import Lease
from .._core.branch.state import COMMITTED
from .._core.settings.scanning import Scan
from .._core.settings.server import Settings, difference, local_assignment
from .._drivers import PostgresDriver, Status
from ._engines import GIVEN, scope_in, wait
from ._lease import PoolLease
from ._pool_hooks import Hooks, Sender, has_hooks, has_makers, has_room

BEGINNING: ContextVar[bool] = ContextVar("covenant_beginning", default=False)
"""SQLAlchemy is running the listeners for the begin of a session's transaction."""
T = TypeVar("T")


class Seating:
    """The seat of one router."""

    def __init__(self, engine: Engine) -> None:
        self._engine, self._server = engine, GIVEN[engine.dialect].server
        self.seat = Seat(self._server, self._repeat)
        self.is_beginning_again = False
        """The listeners for a begin are running in a transaction that goes on."""
        self.has_notes = False
        """A listener has used the `info` of its own connection, where it may have noted a tenant."""
        self._branch: Branch | None = None
        self._sharing: Sharing | None = None
        self._is_handle = self._has_run_hooks = self._was_exposed = False
        self._carried: Settings | None = None
        """The settings of a transaction that the library has ended, although the application takes it to go on."""
        self._spare: Any = None
        """A connection that a pool without a limit has made only to show what its listeners set."""
        self._hooks: list[Hooks] = []
        """Those that have run on its own connection for others, and whose checkin is due with its own."""
        self._on_own: dict[str, Change] = {}
        """The changes that its own connection has."""

    def is_hooked(self) -> bool:
        """As `has_hooks`, for a database that has settings."""
        return self._server.has_settings and has_hooks(self._engine)

    def learn(self, statement: object, values: object) -> None:
        """Comes before a statement that has its connection to itself."""
        if not isinstance(statement, str):
            self.expose()
        elif (found := self._server.scan(statement, values)).sets or found.function:
            self._on_own.update((one.name, one) for one in self.seat.record(found, statement, values))

    def expose(self) -> None:
        """The application may send statements that nobody sees."""
        if not self._sharing:
            self._was_exposed = True
        elif self._branch and isinstance(self._branch.lease, PoolLease) and not self._is_handle:
            self._branch.lease.exposed.add(self.seat)

    def _read(self, pooled: Any) -> Settings:
        driver = Lease(pooled.driver_connection).driver
        was_idle = not driver.is_in_transaction()
        found = wait(self._engine.dialect.is_async, lambda _: self._server.read(driver.run))
        if was_idle and driver.is_in_transaction() is not False:
            pooled.commit()
        return found

    def carry(self, pooled: Any) -> None:
        """Comes before the library ends a transaction that the application takes to go on."""
        if self._carried is None and (self._was_exposed or self.seat.wanted() or self.is_hooked()):
            driver = Lease(pooled.driver_connection).driver
            if isinstance(driver, PostgresDriver) and driver.status() is Status.IN_TRANSACTION:
                self._carried = self._read(pooled)

    def is_carrying(self) -> bool:
        """Whether it has local settings that its own connection has lost."""
        return self._carried is not None or bool(self.seat.lacking(self._on_own))

    def note_lost(self, own: Any) -> None:
        """Follows `carry` and that end. It finds the local settings, and a statement that makes each of them again."""
        carried, self._carried = self._carried, None
        if carried is None or own is None:
            return
        lost, seat = difference(self._read(own), carried), self.seat
        self._on_own = {name: one for name, one in self._on_own.items() if one.is_lasting()}
        again = {one.name for one in seat.lacking({})}
        seat.changes = {name: made for name, made in seat.changes.items() if name in again or name in self._on_own}
        for name in sorted(lost.keys() - again, key=lambda name: name == "role"):
            seat.record(Scan({name: True}, works=False), local_assignment(name, lost[name]), None, is_set_up=True)

    def sharing_for(self, branch: Branch) -> Sharing | None:
        """For a branch that has been opened on its connection."""
        assert isinstance(branch.lease, PoolLease)
        branch.lease.exposed.update([self.seat] * self._was_exposed)
        lasting = {name: one for name, one in self._on_own.items() if one.is_lasting() or not one.has_ended}
        return Sharing(branch, self.seat, lasting) if self._server.has_settings else None

    def join(self, branch: Branch, own: Any, is_first: bool, is_alone: bool) -> None:
        """`is_first` says that it has opened the branch, and `is_alone` that the transaction is its session's own."""
        self._branch, self._sharing, self._is_handle, self.seat.is_first = branch, _sharing_of(branch), False, is_first
        if not self._sharing:
            return
        self._sharing.is_alone = is_alone
        if (
            own is not None
            and not is_first
            and (self._was_exposed or self.has_notes or self.is_hooked() or has_makers(self._engine))
        ):
            self.seat.origin = lambda: self._in_greenlet(self._read, own)
        elif own is None and not (is_first or self._has_run_hooks):
            self.check_out(branch)

    def join_as_handle(self, branch: Branch) -> None:
        """As `join`, for `tx.session()`."""
        self._branch, self._sharing, self._is_handle = branch, _sharing_of(branch), True

    def check_out(self, branch: Branch | None = None) -> None:
        """Runs the pool's listeners, because without Covenant it would get a connection from the pool now."""
        branch, self.seat.is_closed = branch or self._branch, False
        if not (branch and (sharing := _sharing_of(branch)) and self.is_hooked() and not self._is_handle):
            return
        lease = branch.lease
        assert isinstance(lease, PoolLease)
        self._has_run_hooks = True
        if isinstance(self._engine.pool, NullPool):
            self._close_spare()
            self.seat, self._spare = Seat(self._server), self._engine.pool.connect()
            self.seat.origin = lambda: self._in_greenlet(self._read, self._spare)
            return

        with lease.in_turn(), branch.used(scope_in(branch.state)):
            if branch.can_ask():
                wait(branch.is_async, lambda _: sharing.keep_first())
                self.seat.is_first = False
                lease.hooks = lease.hooks or Hooks(self._engine, lease.pooled, lease.new_info())
                lease.hooks.check_out(Sender(branch, sharing, self.seat))

    def sit(self, branch: Branch, statement: object, values: object) -> None:
        """Comes before a statement, whose sender has the turn."""
        if not ((sharing := self._sharing) and branch is self._branch):
            self.learn(statement, values)
            return
        assert isinstance(branch.lease, PoolLease)
        seat, text = sharing.handle if self._is_handle else self.seat, branch.driver.text_of(statement)
        if branch.lease.exposed - {seat} and not (seat.origin or self._is_handle or self.is_hooked()):
            seat.origin = lambda: self._usual(branch)
        wait(branch.is_async, lambda _: sharing.before(seat, text, values, BEGINNING.get()))

    async def _in_greenlet(self, function: Callable[..., T], *arguments: Any) -> T:
        return await greenlet_spawn(function, *arguments) if self._engine.dialect.is_async else function(*arguments)

    async def _repeat(self, change: Change) -> None:
        assert self._branch and isinstance(self._branch.lease, PoolLease)
        await self._branch.before(change.text, change.values)
        await self._in_greenlet(_repeat, change, self._branch.lease.pooled)

    async def _usual(self, branch: Branch) -> Settings:
        """What the pool's connections have. A further one is asked only if the branch's has more than the defaults."""
        now = await branch.read_settings(self._server)
        if (chosen := self._server.chosen(now)).keys() - self.seat.wanted() and has_room(self._engine):
            return await self._in_greenlet(self._read_another)
        return {name: value for name, value in now.items() if name not in chosen}

    def _read_another(self) -> Settings:
        with closing(self._engine.pool.connect()) as pooled:
            return self._read(pooled)

    def _close_spare(self) -> None:
        spare, self._spare = self._spare, None
        if spare is not None:
            spare.close()

    def is_seated(self) -> bool:
        """Whether nothing has to be compared before it reads further rows."""
        sharing = self._sharing
        return not sharing or not sharing.in_force or sharing.current is (sharing.handle if self._is_handle else self.seat)

    def failed(self) -> None:
        """Its last statement has failed."""
        if self._sharing:
            self._sharing.failed()

    def refused(self, statement: str, values: object) -> None:
        """As `Seat.refused`."""
        self.seat.refused(self._server.scan(statement, values))

    def end(self, keep: bool) -> None:
        """Follows `commit()` or `rollback()`."""
        self._carried = None
        if self._sharing and not self._is_handle:
            self._sharing.end(self.seat, keep)
        else:
            self.seat.end(keep)
            self._on_own = {name: one for name, one in self.seat.wanted().items() if name in self._on_own}

    def check_in(self) -> None:
        """Without Covenant, its connection would be back in the pool now."""
        self.seat.is_closed = True

    def release(self) -> None:
        """Its own connection returns to the pool."""
        self._on_own, self._was_exposed = {}, False
        self._close_spare()
        while self._hooks:
            self._hooks.pop().check_in()

    def give_back(self, own: Any, ended: PoolLease | None = None) -> None:
        """Leaves the branch, and gives its own connection its lasting changes. `ended` is the lease that it had lent."""
        branch, sharing, self._branch, self._sharing = self._branch, self._sharing, None, None
        self._hooks += [ended.hooks] if ended and ended.hooks and own is not None else []
        if not (branch and sharing) or self._is_handle:
            return
        if ended:
            self._on_own = sharing.in_force if branch.state.outcome == COMMITTED or self._server.is_mysql else self._on_own
        if self._carried is not None:
            return
        self.seat.origin, self._has_run_hooks = None, False
        self._close_spare()
        self.seat.end(keep=branch.state.outcome == COMMITTED)
        if own is not None and not (ended and self.seat.is_closed) and (lacking := self.seat.lacking(self._on_own)):
            for change in lacking:
                _repeat(change, own)
            own.commit()
        self._on_own = self.seat.wanted() if own is not None else {}


def _repeat(change: Change, pooled: Any) -> None:
    with closing(pooled.cursor()) as cursor:
        cursor.execute(change.text, *([] if change.values is None else [change.values]))


def _sharing_of(branch: Branch) -> Sharing | None:
    return branch.lease.seats if isinstance(branch.lease, PoolLease) else None
