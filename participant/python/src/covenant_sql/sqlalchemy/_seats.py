"""Follows the settings of one connection of the application, into a branch and out of it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from contextvars import ContextVar
from typing import Any

from sqlalchemy.engine import Engine
from sqlalchemy.pool import NullPool
from sqlalchemy.util import greenlet_spawn

from .._core.branch import Branch
from .._core.scanning import Scan, Work
from .._core.settings import Settings, difference, local_assignment
from .._core.sharing import Change, Seat, Sharing
from .._core.sources import Lease
from .._core.state import COMMITTED
from .._drivers import PostgresDriver, Status
from ._engines import GIVEN, scope_in, wait
from ._lease import PoolLease
from ._pool_hooks import Hooks, has_connect_hooks, has_hooks, has_room

BEGINNING: ContextVar[bool] = ContextVar("covenant_beginning", default=False)
"""SQLAlchemy is running the listeners for the begin of a session's transaction."""


class Seating:
    """The seat of one router."""

    def __init__(self, engine: Engine) -> None:
        self._engine, self._server = engine, GIVEN[engine.dialect].server
        self.seat = Seat(self._server)
        self.is_beginning_again = False
        """The listeners for a begin are running in a transaction that goes on."""
        self._branch: Branch | None = None
        self._sharing: Sharing | None = None
        self._is_handle = self._has_run_hooks = self._was_exposed = False
        self._carried: Settings | None = None
        """The settings of a transaction that the library has ended, although the application takes it to go on."""
        self._origin: Any = None
        """The connection that it would work on without Covenant, if its seat `has_origin`."""
        self._spare: Any = None
        """That connection, if a pool without a limit has made it only to show what its listeners set."""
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
        elif not self._is_handle:
            self._sharing.expose(self.seat)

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
        lost, wanted = difference(self._read(own), carried), self.seat.wanted()
        self._on_own = {name: one for name, one in self._on_own.items() if one.is_lasting()}
        for one in wanted.values():
            one.is_dropped = not (one.is_lasting() or one.is_constant)
        for name in sorted(lost.keys() - self.seat.wanted().keys(), key=lambda name: name == "role"):
            self.seat.record(Scan(Work.NONE, ((name, True),), True), local_assignment(name, lost[name]), None)

    def sharing_for(self, branch: Branch) -> Sharing | None:
        """For a branch that has been opened on its connection."""
        if not self._server.has_settings:
            return None
        sharing = Sharing(branch, self.seat, {name: one for name, one in self._on_own.items() if one.is_lasting()})
        if self._was_exposed:
            sharing.expose(self.seat)
        return sharing

    def join(self, branch: Branch, own: Any, is_first: bool, is_alone: bool) -> None:
        """`is_first` says that it has opened the branch, and `is_alone` that the transaction is its session's own."""
        self._branch, self._sharing, self._is_handle = branch, _sharing_of(branch), False
        if not self._sharing:
            return
        self._sharing.is_alone = is_alone
        if is_first:
            return
        if own is not None and (self._was_exposed or self.is_hooked() or has_connect_hooks(self._engine)):
            self.seat.has_origin, self._origin = True, own
        elif own is None and not self._has_run_hooks:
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
            self.seat, self._origin = Seat(self._server), self._engine.pool.connect()
            self.seat.has_origin, self._spare = True, self._origin
            return

        @contextmanager
        def sending(statement: Any, values: Any) -> Iterator[None]:
            # A ping needs no tenant.
            if (found := self._server.scan(text := branch.driver.text_of(statement), values)).sets or found.function:
                wait(branch.is_async, lambda _: sharing.before(self.seat, text, values, None, is_set_up=True))
            _before(branch, statement, values)
            yield
            branch.after()

        with lease.in_turn(), branch.used(scope_in(branch.state)):
            if branch.can_ask():
                wait(branch.is_async, lambda _: sharing.count_as_work())
                lease.hooks = lease.hooks or Hooks(self._engine, lease.pooled)
                lease.hooks.check_out(sending, lambda keep: sharing.end(self.seat, keep))

    def sit(self, branch: Branch, statement: object, values: object) -> None:
        """Comes before a statement, whose sender has the turn."""
        if not ((sharing := self._sharing) and branch is self._branch):
            self.learn(statement, values)
            return
        assert isinstance(branch.lease, PoolLease)
        seat, text = sharing.handle if self._is_handle else self.seat, branch.driver.text_of(statement)
        if sharing.current in (None, seat) and not (sharing.has_handed_over or self._is_handle) and branch.can_ask():
            # It has the session to itself, so it gets what the library has ended or undone.
            if any(name not in sharing.in_force and one.is_opaque() for name, one in seat.wanted().items()):
                wait(branch.is_async, lambda _: branch.read_catalog(self._server))
            for change in seat.lacking(sharing.in_force):
                _before(branch, change.text, change.values)
                _repeat(change, branch.lease.pooled)
                sharing.repeated(change)
        wait(branch.is_async, lambda _: sharing.before(seat, text, values, self._ask, BEGINNING.get()))

    def _ask_now(self) -> Settings | None:
        if self.seat.has_origin:
            return self._read(self._origin)
        # The listeners might choose another tenant by now, and blocks like this one may hold all of a full pool.
        if self.is_hooked() or not has_room(self._engine):
            return None
        with closing(self._engine.pool.connect()) as pooled:
            return self._read(pooled)

    async def _ask(self) -> Settings | None:
        return await greenlet_spawn(self._ask_now) if self._engine.dialect.is_async else self._ask_now()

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
        self.seat.has_origin, self._origin, self._has_run_hooks = False, None, False
        self._close_spare()
        self.seat.end(keep=branch.state.outcome == COMMITTED)
        if own is not None and not self.seat.is_closed and (lacking := self.seat.lacking(self._on_own)):
            for change in lacking:
                _repeat(change, own)
            own.commit()
        self._on_own = self.seat.wanted() if own is not None else {}


def _before(branch: Branch, statement: object, values: object) -> None:
    wait(branch.is_async, lambda _: branch.before(statement, values))


def _repeat(change: Change, pooled: Any) -> None:
    with closing(pooled.cursor()) as cursor:
        cursor.execute(change.text, *([] if change.values is None else [change.values]))


def _sharing_of(branch: Branch) -> Sharing | None:
    return branch.lease.seats if isinstance(branch.lease, PoolLease) else None
