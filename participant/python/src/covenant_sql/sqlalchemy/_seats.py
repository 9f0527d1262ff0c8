"""Finds the settings with which a connection comes to a branch, and gives it back those that it has changed there."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from contextvars import ContextVar
from typing import Any

from sqlalchemy.engine import Engine

from .._core.branch import Branch
from .._core.settings import Effect, Settings, add_variables
from .._core.sharing import Seat, Sharing
from .._core.sources import Lease
from .._core.state import COMMITTED
from .._drivers import PostgresDriver, Status
from ._engines import GIVEN, scope_in, wait
from ._lease import PoolLease
from ._pool_hooks import DryRun, has_connect_hooks, has_hooks, has_room

BEGINNING: ContextVar[bool] = ContextVar("covenant_beginning", default=False)
"""SQLAlchemy is running the listeners for the begin of a session's transaction."""


class Seating:
    """The settings of one router."""

    def __init__(self, engine: Engine) -> None:
        self._engine, self._server = engine, GIVEN[engine.dialect].server
        self.is_set_up = False
        """Its own connection may differ from the pool's others."""
        self.origin: Settings | None = None
        """What its next seat begins with, if that has been read already."""
        self.carried: Settings | None = None
        """The settings of a transaction that the library has ended, although the application takes it to go on."""
        self._seat: Seat | None = None
        self._branch: Branch | None = None
        self._is_new = self._is_lender = self._is_held = False
        self.is_beginning_again = False
        """The listeners for a begin are running in a transaction that goes on."""

    def is_hooked(self) -> bool:
        """As `has_hooks`, for a database that has settings."""
        return bool(self._server) and has_hooks(self._engine)

    def may_differ(self, is_held: bool) -> bool:
        """Whether its own connection may differ from the pool's others. The application may do anything with a held one."""
        if self.is_set_up or not (is_held and self._server):
            return self.is_set_up
        return self._server.has_seen_setter or self.is_hooked() or has_connect_hooks(self._engine)

    def shares_all(self) -> bool:
        """Whether the application has chosen that all connections of its block have the same settings."""
        return bool(self._branch and self._branch.state.shares_settings)

    def learn(self, statement: object, values: object) -> None:
        """Comes before a statement that has no seat."""
        if self._server and (not isinstance(statement, str) or self._server.learn(statement, values)):
            self.is_set_up = True

    @contextmanager
    def _running(self, pooled: Any) -> Iterator[Any]:
        """Gives a function that runs a statement, and ends the transaction if that has begun one."""
        driver = Lease(pooled.driver_connection).driver
        was_idle = not driver.is_in_transaction()
        yield driver.run
        if was_idle and driver.is_in_transaction() is not False:
            pooled.commit()

    def _read(self, pooled: Any) -> Settings:
        server = self._server
        assert server
        with self._running(pooled) as run:
            return wait(self._engine.dialect.is_async, lambda _: server.read(run))

    def ask_hooks(self, branch: Branch) -> Settings | None:
        """As `_ask_pool`. Hooks that set nothing need no further connection, which the server might refuse."""
        lease = branch.lease
        if not (isinstance(lease, PoolLease) and (sharing := lease.seats) and self._server):
            return None

        def after_dry_run() -> Settings | None:
            if sharing.base is None and branch.can_ask() and not branch.driver.is_busy():
                with lease.in_turn(), branch.used(scope_in(branch.state)):
                    wait(branch.is_async, lambda _: sharing.read())
            lease.dry_run = lease.dry_run or DryRun(self._engine, lease.pooled)
            base = sharing.base
            return dict(base) if base and not self._changed_in(base) and lease.dry_run.sets_nothing() else None

        if not has_room(self._engine):
            return after_dry_run() or self._ask_pool(branch)
        try:
            return self._ask_pool(branch)
        except Exception:
            if found := after_dry_run():
                return found
            raise

    def _ask_pool(self, branch: Branch) -> Settings:
        """The settings that a checkout gives now. It waits for no connection, because blocks like this one may have all."""
        pool, lease = self._engine.pool, branch.lease
        if isinstance(lease, PoolLease) and not has_room(self._engine):
            pool = lease.spare = lease.spare or pool.recreate()
        with closing(pool.connect()) as pooled:
            return self._read(pooled)

    def _changed_in(self, settings: Settings) -> set[str]:
        assert self._server
        usual = self._server.from_client | {"database": self._engine.url.database, "role": self._engine.url.username}
        return {name for name, value in settings.items() if value and value != usual.get(name)}

    def _hooked_seat(self, sharing: Sharing, origin: Settings | None) -> Seat:
        return sharing.seat_from_pool(origin, self._changed_in(origin or {}))

    def carry(self, pooled: Any) -> None:
        """Comes before the library ends a transaction that the application takes to go on."""
        if self.carried is None and (self.is_set_up or self.is_hooked()):
            driver = Lease(pooled.driver_connection).driver
            if isinstance(driver, PostgresDriver) and driver.status() is Status.IN_TRANSACTION:
                self.carried = found if self._changed_in(found := self._read(pooled)) else None

    def sharing_for(self, branch: Branch) -> Sharing | None:
        """For a branch that has been opened on its connection."""
        if not self._server or branch.state.shares_settings:
            return None
        assert isinstance(branch.lease, PoolLease)
        sharing, branch.lease.is_hooked = Sharing(branch, self._server), self.is_hooked()
        sharing.handle.origin = self.carried
        return sharing

    def join(self, branch: Branch, own: Any, is_first: bool, is_alone: bool, is_held: bool) -> None:
        """`is_first` says that it has opened the branch, and `is_alone` that the transaction is its session's own.

        `is_held` says that the application has made the connection, and may have done anything with it.
        """
        sharing, origin, carried, self.origin, self.carried = _sharing_of(branch), self.origin, self.carried, None, None
        self._branch, self._seat, self._is_lender, self._is_new = branch, None, is_first, False
        if not sharing:
            return
        self._is_held = is_held
        if is_first or (is_alone and own is None):
            carried = carried or sharing.handle.origin
        elif own is not None and (self.may_differ(is_held) or self.is_hooked()):
            origin = origin or self._read(own)
        elif self.is_hooked():
            self._seat = self._hooked_seat(sharing, origin or self.ask_hooks(branch))
            return
        if origin or carried or not is_alone:
            self._is_new = not (origin or carried or is_first)
            self._seat = sharing.seat_from_pool() if self._is_new else Seat(origin, carried)

    def join_as_handle(self, branch: Branch) -> None:
        """As `join`, for `tx.session()`."""
        self._branch, self._seat = branch, sharing.handle if (sharing := _sharing_of(branch)) else None

    def sit(self, branch: Branch, own: Any, statement: object, values: object) -> Sharing | None:
        """Comes before a statement, whose sender has the turn. `own` is its connection, if that is idle."""
        if not (self._server and branch is self._branch and (seat := self._seat) and (sharing := _sharing_of(branch))):
            self.learn(statement, values)
            return None
        self._server.learn(text := branch.driver.text_of(statement), values)
        if self._is_new and branch.can_ask():
            seat.begin_with(self._usual(branch, sharing))
            self._is_new = False
        if seat.origin and not (self._is_lender or seat is sharing.handle or self._server.is_complete(seat.origin)):
            add_variables(seat.origin, (self.ask_hooks(branch) or {}) if own is None else self._read(own))
        is_set_up = BEGINNING.get() or bool(self._engine.dispatch.begin and not seat.has_worked)
        is_watched = self._is_held or (seat is sharing.handle and self.is_hooked())
        wait(branch.is_async, lambda _: sharing.before(text, seat, values, is_watched, is_set_up))
        return sharing

    def is_seated(self) -> bool:
        """Whether the branch has its settings without another statement."""
        if not (found := self._open()):
            return True
        sharing, seat = found
        return sharing.is_ready_for(seat)

    def _usual(self, branch: Branch, sharing: Sharing) -> Settings | None:
        """What any connection of the pool has, if the branch's may differ from that."""
        lease = branch.lease
        assert isinstance(lease, PoolLease)
        if sharing.base is None and (sharing.unseen or lease.lender.is_set_up()):
            wait(branch.is_async, lambda _: sharing.read())
        if not ((sharing.has_foreign_base() or lease.lender.is_set_up()) and self._changed_in(sharing.base or {})):
            return None
        lease.usual = lease.usual or self._ask_pool(branch)
        return lease.usual

    def _open(self) -> tuple[Sharing, Seat] | None:
        sharing = _sharing_of(self._branch) if self._branch else None
        return (sharing, self._seat) if sharing and self._seat and self._seat is not sharing.handle else None

    def end(self, keep: bool) -> None:
        """Follows `commit()` or `rollback()`."""
        if found := self._open():
            assert self._server
            found[1].end(keep, self._server)
        self.carried = None

    def expose(self) -> None:
        """The application has got the driver's connection, whose statements nobody sees."""
        if found := self._open():
            found[0].ran_unseen(found[1], None)
        else:
            self.is_set_up = True

    def check_in(self) -> None:
        """Without Covenant, its connection would be back in the pool now."""
        if found := self._open():
            found[0].leave(found[1])
            if found[1].is_reset_refused or self._engine.pool.dispatch.reset:
                found[0].left.changes = []

    def failed(self, statement: object, values: object) -> None:
        """A failed block refuses the application's own reset too, so what that was meant to end must not outlast it."""
        if (found := self._open()) and self._server and self._server.learn(str(statement), values) is Effect.LASTING:
            found[1].is_reset_refused = True

    def check_out_again(self) -> None:
        """Without Covenant, its session would get a connection from the pool now."""
        if (found := self._open()) and self._branch and (self.is_hooked() or found[1].has_called):
            sharing, self._is_new, self._is_lender = found[0], not self.is_hooked(), False
            self._seat = (
                sharing.seat_from_pool() if self._is_new else self._hooked_seat(sharing, self.ask_hooks(self._branch))
            )

    def give_back(self, own: Any, ended: PoolLease | None = None, is_closed: bool = False) -> None:
        """Gives its own connection what would last on it, once that is free. `ended` is the lease of the ended branch."""
        seat, branch, self._seat, self._branch = self._seat, self._branch, None, None
        sharing, has_committed = ended and ended.seats, bool(branch and branch.state.outcome == COMMITTED)
        has_failed = sharing.has_failed() if sharing else branch and branch.state.failure
        is_refused = has_failed or (seat and seat.is_reset_refused and not has_committed)
        owed = seat.lasting(has_committed) if seat and not is_refused else {}
        self.is_set_up |= bool(owed or (seat and seat.has_called))
        is_postgres = bool(ended and isinstance(ended.driver, PostgresDriver))
        if sharing and sharing.base and (sharing.is_shared or (is_postgres and sharing.current is not sharing.handle)):
            names = sharing.changed_names[Effect.LASTING]
            if seat and not (is_closed or sharing.unseen):
                names = names | (sharing.changed_names[Effect.HIDDEN] - seat.hidden())
            first = {name: sharing.base.get(name) for name in names}
            owed = first | owed | (sharing.left.lasting() if is_closed and not is_refused else {})
        elif ended and (has_committed or ended.is_enclosed or not is_postgres):
            return
        if owed and own is not None and (server := self._server):
            with self._running(own) as run:
                wait(self._engine.dialect.is_async, lambda _: server.write(run, owed, is_local=False))


def _sharing_of(branch: Branch) -> Sharing | None:
    return branch.lease.seats if isinstance(branch.lease, PoolLease) else None
