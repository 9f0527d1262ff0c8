"""Decides, for each statement on a connection of an engine, whether it runs in a transaction's branch or by itself.

SQLAlchemy and the application hold a `Router` in the place of the pool's connection. So everything above it, such as
execution options and events, works as usual, although all connections of a transaction share one branch per database.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, cast
from weakref import WeakSet

from sqlalchemy.engine import Connection, Engine

from .._core.branch.base import Branch
from .._core.branch.current import enclosing, is_outside_on_purpose
from .._core.branch.scope import Scope
from .._core.branch.sharing import Sharing
from .._core.branch.sources import refuse_direct_use
from .._core.branch.state import log
from .._core.settings.server import other_settings
from .._core.transaction.lifecycle import Core
from .._drivers import PostgresDriver, Status
from .._fastapi.requests import Holder, note_unfinished
from ..errors import Aborted, Error, Misuse, marked
from ._checkout import Checkout
from ._cursors import Cursor
from ._direct import Direct
from ._engines import can_wait_here, current_core, name_in, scope_in, wait
from ._errors import as_driver_error, began_earlier, fail_discarded, in_other_block
from ._lease import PoolLease
from ._pool_hooks import has_room
from ._savepoints import Savepoint
from ._statements import MYSQL, Query, Trace, trace_of
from ._users import User

_ONLY_LOOKED_AT = frozenset(
    ("closed", "broken", "info", "record_info", "is_detached", "open", "autocommit", "get_autocommit")
)
"""The public attributes of a connection through which no statement can be sent."""


@dataclass(frozen=True)
class _Written(Holder):
    router: Router

    def is_unfinished(self) -> bool:
        return self.router.has_written()

    def is_in(self, yielded: object) -> bool:
        one = getattr(yielded, "sync_connection", yielded)
        return (
            isinstance(one, Connection)
            and not (one.closed or one.invalidated)
            and cast("object", one.connection) is self.router
        )


def is_elsewhere(core: Core) -> bool:
    """Whether the calling code has said that it works outside a transaction, or in another one."""
    return bool((entry := enclosing()) and entry.state is not core.state and (entry.is_open() or not entry.state))


class Router(Checkout):
    """Stands in for a connection of the pool. It lends that to the branch, unless the database has a branch already."""

    def __init__(self, engine: Engine, user: User[Router] | None) -> None:
        super().__init__(engine)
        self._user = user
        self._branch: Branch | None = None
        self._core: Core | None = None
        self._written: set[Scope] = set()
        """Where it has changed a branch since its last `commit()`."""
        self._writes = 0
        self._savepoints: dict[str, Savepoint] = {}
        self._notes: dict[str, dict[Any, Any]] = {}
        """Its `info` and `record_info`, if it shares the connection of a branch."""
        self._joins = bool(user or self._given.manager)
        self._is_adopted = False
        self._peers: WeakSet[Router] | None = None
        """The other connections of a session, if the application itself has begun the transactions of all."""
        self._has_just_ended = False
        """A direct transaction has, so the driver need not hear of SQLAlchemy's commit or rollback."""
        # In a block the branch's connection serves all, but SQLAlchemy learns about the server from its first one.
        can_wait = user.can_wait(self.dialect) if user else self._joins and current_core(self.dialect)
        if not (can_wait and hasattr(self.dialect, "default_isolation_level")):
            self._checked_out()
        elif self.seating.is_hooked() and not (user and user.is_explicit) and (core := current_core(self.dialect)):
            # The pool's listeners may choose another tenant by the time of the first statement.
            if branch := core.branches.get(name_in(core, self.dialect)):
                self.seating.check_out(branch)
            elif has_room(engine):
                self._checked_out()

    def _report(self, code: str) -> None:
        """A session connects before it has a branch, and perhaps before it has begun its own transaction."""
        if self._joins and (core := current_core(self.dialect)):
            core.setup.failures.report(name_in(core, self.dialect), code)
        elif self._user and self._given.manager:
            self._given.manager._setup.failures.report(self._given.name, code)

    def use_for_session(self, is_enclosing: bool) -> None:
        """A session in a block is bound to it. In test mode, the test's own transaction may enclose the branch."""
        self._joins, self._is_enclosing = True, is_enclosing

    def is_free(self) -> bool:
        """Whether neither a session nor a block ends its transaction."""
        return not (self._user or self._joined())

    def adopt(self, user: User[Router] | None) -> None:
        """Makes the application's connection that of a session, for one transaction. None gives it back."""
        self._user, self._is_adopted, self._joins = user, bool(user), True
        self._core = self._joined()

    def pair_with(self, others: Iterable[Router]) -> None:
        """Keeps it from committing a session's changes while one of the others has some too."""
        self._joins = True
        for other in others:
            self._peers, other._peers = WeakSet([*(self._peers or ()), other]), WeakSet([*(other._peers or ()), self])

    def has_written(self) -> bool:
        """Whether it has changes that neither `commit()` nor `rollback()` has ended."""
        if (self._user and self._user.direct) or not self._joined():
            return self._trace is Trace.WRITES
        return any(not scope.is_dropped() for scope in self._written)

    def begin_direct(self) -> Direct[Router] | None:
        """A transaction without a branch, if its own connection to PostgreSQL is ready for one."""
        if self._own is None or self._trace or self._is_lent or self._is_closed or self._is_adopted or self.is_autocommit():
            return None
        lease = PoolLease(self, self._own)
        if (
            not isinstance(lease.driver, PostgresDriver)
            or lease.driver.status() is not Status.IDLE
            or self.seating.is_carrying()
        ):
            return None
        self.seating.give_back(self._own)
        self._core = self._branch = None
        return Direct(self, lease, lease.driver)

    def direct_for(self, query: Query) -> Direct[Router] | None:
        """As `route` and `note`, for a query that may need no branch."""
        if direct := self._user.direct_for(self) if self._user else None:
            self._trace = max(self._trace, query.trace)
        return direct

    def grow(self) -> Branch | None:
        return self._user.grow() if self._user else None

    def lend_begun(self, core: Core, branch: Branch) -> None:
        """Its transaction without a branch has become one."""
        self._core, self._branch, self._is_lent, self._writes = core, branch, True, 0
        self._written = {core.state.root} if self._trace is Trace.WRITES else set()

    def _joined(self) -> Core | None:
        if self._user and self._user.direct:
            self._user.grow()
        return self._core if self._core and not self._core.state.has_ended else None

    def _is_in_block(self) -> bool:
        return bool((core := self._joined()) and not (self._user and self._user.owns(core)))

    def is_in_sessions_own(self) -> bool:
        """Whether it is in a transaction that its session's `commit()` ends."""
        return bool(self._joined()) and not self._is_in_block()

    def route(self, statement: object, is_next: bool = False) -> tuple[Any, Branch | None]:
        """The pool's connection on which a statement runs, and its branch if it is in one. `is_next` says it runs now."""
        if self._is_closed:
            raise self.dialect.loaded_dbapi.InterfaceError("the connection is closed")
        core = self._user.core_for(self, statement) if self._user else self._core_without_session()
        if not core or (self._user and self._user.owns(core)):
            self._check_other_covenant(statement)
        if core:
            core.state.check()
            if core is not self._core:
                self._join(core, statement if is_next else None)
            assert self._branch and isinstance(self._branch.lease, PoolLease)
            return self._branch.lease.pooled, self._branch
        if not self._is_lent:
            self._notes = {}
            self.seating.give_back(self._own)
        return self._checked_out(), None

    def _check_other_covenant(self, statement: object) -> None:
        """Refuses a write inside the block of a `Covenant` that lacks this engine."""
        if not ((entry := enclosing()) and entry.state and entry.is_open()) or name_in(entry.handle._core, self.dialect):
            return
        if trace_of(statement) is Trace.WRITES:
            why = f"the engine of {self._given.name} was given to another Covenant than that of the open transaction"
            way_out = "give all engines to one, or use covenant_sql.outside() to commit separately"
            raise entry.state.fail(Misuse("OTHER_COVENANT", f"{why}, so the statement was not sent; {way_out}"))

    def _core_without_session(self) -> Core | None:
        if (core := self._joined()) and is_elsewhere(core):
            raise in_other_block("this connection")
        if self._joins:
            return core or current_core(self.dialect)
        if (entry := enclosing()) and entry.state and entry.is_open() and name_in(entry.handle._core, self.dialect):
            way_out = "call covenant_sql.sqlalchemy.manage() to let its connections join"
            raise refuse_direct_use(entry.state, f"the engine of {self._given.name}", way_out)
        return None

    def _join(self, core: Core, first: object) -> None:
        name, is_owned = name_in(core, self.dialect), bool(self._user and self._user.owns(core))
        assert name
        if not is_owned and self.has_earlier_work():
            raise core.state.fail(began_earlier(f"a connection to {name}"))
        if self._is_lent:
            raise in_other_block("this connection")
        # Django may have lent the database's branch its own connection, which SQLAlchemy cannot use.
        is_taken = name in core.branches and not isinstance(core.branches[name].lease, PoolLease)
        key = f"{name} in SQLAlchemy" if is_taken else name
        if is_owned and self._is_adopted and key in core.branches:
            # Outside a block, the application may count on more of this connection than its settings, such as a lock.
            key = f"{name} on {id(self)}"
        self.seating.give_back(self._own)
        is_first = key not in core.branches and not core.is_opening(key)
        lease = self.lend() if key not in core.branches and (self._own is not None or self._options) else None
        try:
            branch = wait(self.dialect.is_async, lambda io: core.branch(io, scope_in(core.state), name, lease, key, first))
        except Error as error:
            if is_owned and (plain := as_driver_error(error, lease, self.dialect.loaded_dbapi)):
                raise plain from None
            raise
        finally:
            self._is_lent = bool(lease) and any(one.lease is lease for one in list(core.branches.values()))
        assert isinstance(branch.lease, PoolLease)
        lender = branch.lease.lender
        has_other_level = "isolation_level" in self._options and self.level() not in ("AUTOCOMMIT", lender.level())
        if has_other_level or (self.is_read_only() and not lender.is_read_only()):
            raise core.state.fail(self._options_too_late())
        if self._is_enclosing and not self._is_lent:
            raise core.state.fail(began_earlier(f"the test's connection to {name}"))
        if not self._is_enclosing:
            if self._own is not None and not self._is_lent:
                self.seating.carry(self._own)
            self._end_own(keep=True)
            if not self._is_lent:
                self.seating.note_lost(self._own)
        if self._user and self._user.is_explicit:
            self.seating.join_as_handle(branch)
        else:
            self.seating.join(branch, self._own, self._is_lent or (is_first and not lease), is_owned)
        self._core, self._branch, self._written, self._writes = core, branch, set(), 0

    def lend(self) -> PoolLease:
        """Lends its own connection to a branch that is about to begin."""
        lease = PoolLease(self, self._checked_out())
        lease.is_enclosed = self._is_enclosing
        if self._is_enclosing:
            # Some adapters send BEGIN only before a statement of their own.
            self._own.cursor().execute("SELECT 1")
            self._trace = Trace.WRITES
        elif self._trace or lease.driver.is_in_transaction():
            self.seating.carry(self._own)
            self._own.commit()
            self._trace = Trace.NOTHING
        self.seating.note_lost(self._own)
        self._is_lent = True
        return lease

    def sharing_for(self, branch: Branch) -> Sharing | None:
        self.seating.seat.is_unique = not self._user and self.seating.is_hooked()
        return self.seating.sharing_for(branch)

    def carry_settings(self) -> None:
        """Comes before the end of its session's own transaction, if the application takes that to go on."""
        if self._joined() and self._branch and isinstance(self._branch.lease, PoolLease):
            self.seating.carry(self._branch.lease.pooled)

    def resume(self) -> None:
        """Compares the settings for what passes no cursor's `execute`, such as the rows of a stream."""
        if self._joined() and (branch := self._branch) and not self.seating.is_seated():
            if not can_wait_here(branch.is_async):
                raise branch.state.fail(other_settings(branch.name, "others have worked since get_raw_connection()"))
            with self._lease().in_turn(), branch.used(scope_in(branch.state)):
                self.seating.sit(branch, "", None)

    def take_back(self, lease: PoolLease, is_clean: bool) -> None:
        """The branch has ended."""
        self._is_lent = False
        try:
            self.seating.give_back(self._own if is_clean else None, lease)
        except Exception as error:
            log.debug("closing a connection to %s, whose settings were not repeated: %s", self._given.name, error)
            is_clean = False
        if not is_clean:
            own, self._own = self._own, None
            # Another connection would lack what the application has set on this one.
            self._is_closed |= (
                self._is_adopted or self.seating.seat.is_unique or bool(self.seating.seat.wanted() and not self._user)
            )
            own.invalidate()
        elif self._is_closed:
            self._release()

    def note(self, trace: Trace, branch: Branch | None) -> None:
        """Records a statement that is about to be sent."""
        if branch and trace is Trace.WRITES and isinstance(branch.lease, PoolLease):
            self._written.add(branch.state.innermost)
            self._writes, branch.lease.writes = self._writes + 1, branch.lease.writes + 1
        if not self._is_in_block():
            self._trace = max(self._trace, trace)
            if trace is Trace.WRITES and self._joins and not self._user:
                note_unfinished(_Written(self))

    def savepoint(self, found: re.Match[str]) -> str | None:
        """The statement to send for one of SQLAlchemy's savepoints, or None if its transaction has ended or failed."""
        verb, name = found.groups()
        if verb != "SAVEPOINT" and name in self._savepoints:
            saved = self._savepoints.pop(name)
            is_undoing = (
                verb.startswith("ROLLBACK") and saved.core is self._joined() and not saved.core.state.innermost.is_dropped()
            )
            if is_undoing:
                saved.check_rollback(self._writes_of_others)
            if saved.is_gone():
                return None
            ours, self._written = saved.sent_name, saved.written if is_undoing else self._written
        elif verb == "SAVEPOINT" and self.route(found[0])[1] and self._core and self._is_in_block():
            core, ours = self._core, self._lease().name_savepoint()
            self._savepoints[name] = Savepoint(
                ours, core, core.state.innermost, self._writes_of_others(), set(self._written)
            )
        else:
            return found[0]
        return f"{verb} {ours}"

    def _lease(self) -> PoolLease:
        assert self._branch and isinstance(self._branch.lease, PoolLease)
        return self._branch.lease

    def _writes_of_others(self) -> int:
        return self._lease().writes - self._writes

    def cursor(self, *arguments: Any, **named: Any) -> Any:
        if self._joins:
            return Cursor(self, arguments, named)
        return self._exposed().cursor(*arguments, **named)

    def is_shared(self) -> bool:
        """Whether a statement of another connection would end an unbuffered result of this one."""
        return self.dialect.name in MYSQL and self._is_in_block()

    def _exposed(self) -> Any:
        """The connection for code whose statements cannot be seen."""
        if self._is_configuring:
            return self._own
        pooled, branch = self.route(None)
        if branch:
            branch.check(scope_in(branch.state))
            self.resume()
            branch.expose()
            wait(branch.is_async and branch.needs_announcement(), lambda _: branch.catch_up())
            branch.is_touched = True
        self.seating.expose()
        self.note(Trace.WRITES, branch)
        return pooled

    def __getattr__(self, name: str) -> Any:
        if self._is_closed or not (name.startswith("_") or name in _ONLY_LOOKED_AT):
            return getattr(self._own if self._is_closed else self._exposed(), name)
        # Listeners note in `info` what they have set on a connection.
        is_noted = name in ("info", "record_info")
        if is_noted and (self._notes or (shared := self._shared_lease())):
            self._notes = self._notes or {"info": shared.new_info(), "record_info": {}}
            return self._notes[name]
        self.seating.has_notes |= is_noted and self._given.server.has_seen_change
        is_own = self._is_configuring or (is_noted and self._own is not None)
        lease = self._branch.lease if self._branch and not is_own else None
        return getattr(lease.pooled if isinstance(lease, PoolLease) else self._checked_out(), name)

    def _shared_lease(self) -> Any:
        """The lease of an open branch that its statements will share, if it has no connection of its own."""
        core = current_core(self.dialect) if self._own is None and not self.seating.seat.is_first else None
        branch = core and core.branches.get(name_in(core, self.dialect))
        return branch.lease if branch and isinstance(branch.lease, PoolLease) and branch.lease.seats else None

    def commit(self) -> None:
        """In a block, it only says that the work is meant to stay."""
        if self._user:
            self._user.check_commit()
        self.seating.end(keep=True)
        if not (core := self._joined()):
            if self.has_written() and any(peer.has_written() for peer in self._peers or ()) and not is_outside_on_purpose():
                self._end_own(keep=False)
                raise self.commits_apart()
            self._end_own(keep=True)
        elif not (self._user and self._user.ends(self, core, True)):
            core.state.check()
            self._written.clear()

    def rollback(self) -> None:
        """In a block, it fails the transaction or the child that has its changes."""
        self.seating.end(keep=False)
        if not (core := self._joined()):
            self._end_own(keep=False)
        elif not (self._user and self._user.ends(self, core, False)):
            self.discard()

    def discard(self) -> None:
        """Keeps its changes in a block from committing. They cannot be undone alone."""
        while self._written and (core := self._joined()):
            fail_discarded(core, self._written.pop())

    def keep(self) -> None:
        """Its session has committed in a block."""
        self._written.clear()

    def direct_ended(self) -> None:
        """Its transaction without a branch has ended, or has never begun."""
        self._trace, self._has_just_ended = Trace.NOTHING, True

    def forget_trace(self, core: Core) -> None:
        """Its session's own transaction has ended, perhaps without it."""
        if self._core is core:
            self._trace = Trace.NOTHING

    def _end_own(self, keep: bool) -> None:
        while self._peers:
            if theirs := self._peers.pop()._peers:
                theirs.discard(self)
        is_idle, self._has_just_ended = self._core or self._has_just_ended, False
        if self._own is not None and not self._is_lent and (self._trace or not is_idle):
            self._trace = Trace.NOTHING
            self._own.commit() if keep else self._own.rollback()

    def close(self) -> None:
        """Returns its connection to the pool, now or at the end of the branch."""
        self._close_special()

    def _close_special(self, transaction_reset: bool = False) -> None:
        if self._is_in_block():
            self.discard()
            self.seating.end(keep=False)
        self.seating.check_in()
        self._is_closed, self._trace = True, Trace.NOTHING
        if not self._is_lent:
            self._release(transaction_reset)

    def let_go(self, user: User[Router]) -> None:
        """Returns its idle connection, for which the claim of a key might otherwise wait in a full pool."""
        if self._user is user and not self._is_lent:
            self.seating.note_lost(self._own)
            self._release()

    def invalidate(self, e: BaseException | None = None, soft: bool = False) -> None:
        """The connection has broken, or a statement on it was interrupted."""
        if not soft and (core := self._joined()) and self._branch:
            lost = Aborted("CONNECTION_LOST", f"the connection to {self._branch.name} broke or was interrupted")
            core.state.fail(marked(lost, "DATABASE_UNREACHABLE"))
            self._branch.cut()
        self._is_closed |= not soft
        if self._own is not None and (soft or not self._is_lent):
            self._own.invalidate(e, soft)
