"""Decides in which transaction a session works: in the enclosing block, in one of its own, or in none."""

from __future__ import annotations

import asyncio
import weakref
from typing import Any

from sqlalchemy.engine import Connection, Dialect
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.orm.session import SessionTransactionState

from covenant_client.waiting import Waiter

from .._core.branch.current import enclosing, is_outside_on_purpose
from .._core.branch.recording import ACTIVE
from .._core.branch.scope import Scope
from .._core.branch.state import ROLLED_BACK
from .._core.postgres.branch import PostgresBranch
from .._core.transaction.lifecycle import Core
from .._drivers import Commit, Status
from .._fastapi.requests import Holder, note_unfinished
from ..errors import Aborted, Error, Misuse, marked
from ._connections import Router, is_elsewhere
from ._direct import Direct
from ._engines import GIVEN, current_core, name_in, scope_in, wait
from ._errors import as_driver_error, as_sqlalchemy_error, began_earlier, in_other_block, refused_commit
from ._forgotten import if_forgotten
from ._members import Joined, SessionMember, call, has_changes, has_one_bind, is_unfinished, mark_prepared, routers_of
from ._statements import MYSQL, Trace, ending_of, is_definition, trace_of

_PART, _SESSION = "_covenant_part", "_covenant_session"


def known_part(session: Session) -> Part | None:
    """The session's part, if it has ever used an engine that Covenant was given."""
    return session.__dict__.get(_PART)


def part_of(session: Session) -> Part:
    part: Part = known_part(session) or vars(session).setdefault(_PART, Part(session))
    return part


class Part(Holder):
    """What the library knows about one session. The session holds it, and so do its connections, as their `User`."""

    def __init__(self, session: Session) -> None:
        self._session = weakref.ref(session)
        self.joined: Joined | None = None
        self._own: SessionMember | None = None
        self.direct: Direct[Router] | None = None
        """Its own transaction, while that needs no core."""
        self.handle: Any = None
        """The application's handle for its own transaction."""
        self.is_explicit = False
        """It was made by `tx.session()`, so it belongs to that transaction wherever it is used."""
        self.is_async = False
        self.was_asked_for = False
        """The application has got the handle."""
        self._apart: set[Router] = set()
        """The connections whose transaction is the database's own, and so cannot commit together with anything."""
        self._has_own_phases = False
        """SQLAlchemy itself has begun a transaction in two phases."""
        self._adopted: dict[Router, weakref.ref[Connection]] = {}
        self._broken: Error | None = None
        self._finalizer: weakref.finalize[Any, Any] | None = None

    @property
    def own(self) -> SessionMember | None:
        """Its own transaction. After the session has joined a block, that has only read, and is about to end.

        Asking gives a direct transaction its core, so only the code that asks for `direct` must know about those.
        """
        if self.direct:
            self.grow()
        return self._own

    @property
    def member(self) -> SessionMember | None:
        """Its place in whichever transaction it works in."""
        return self.joined or self.own

    def _get_session(self) -> Session:
        if (session := self._session()) is None:
            raise Misuse("ENDED", "the session of this connection no longer exists; keep it while you use the connection")
        return session

    def touch(self, dialect: Dialect) -> None:
        """Comes before the session changes an object or uses a connection of an engine. It sends nothing."""
        self.is_async = dialect.is_async
        if self.joined:
            self.touch_joined()
        elif (core := current_core(dialect)) and not (self.own and self.own.core is core):
            self._join(core, dialect.is_async)
        else:
            note_unfinished(self)

    def touch_joined(self) -> None:
        """As `touch`, for a session that has joined a block."""
        assert self.joined
        if not (self.is_explicit or self.joined.is_driving):
            if is_elsewhere(self.joined.core):
                raise in_other_block("this session")
            _check_turn(self.joined.core)

    def is_unfinished(self) -> bool:
        """Whether it has work outside any block that it has neither committed nor rolled back."""
        session = self._session()
        return bool(session and not self.joined and (self._has_extras() or is_unfinished(session)))

    def is_in(self, yielded: object) -> bool:
        """Whether a session or an `AsyncSession` is this one, or a registry may hold it."""
        return hasattr(yielded, "registry") or getattr(yielded, "sync_session", yielded) is self._session()

    def commits_together(self, dialect: Dialect) -> bool:
        """Whether its work with that engine may have to commit together with something else."""
        if not (manager := GIVEN[dialect].manager):
            return False
        has_several = len(manager._setup.sources) > 1 and not has_one_bind(self._get_session())
        return has_several or self.was_asked_for or bool(self._own and self._own.core.state.is_global)

    def replaces_phases(self, dialect: Dialect) -> bool:
        """Decides who runs the phases of `twophase=True`, before the session begins on a connection."""
        if self._has_own_phases and GIVEN[dialect].manager and any(one.dialect is not dialect for one in self._apart):
            why = "the session has begun in two phases without the coordinator, because it seemed to have one database"
            raise Misuse("TWO_PHASE", f"{why}; give all of its engines to one Covenant, and name them in its binds")
        is_replaced = bool(name_in(self.joined.core, dialect)) if self.joined else self.commits_together(dialect)
        self._has_own_phases |= not (is_replaced or self.joined)
        return is_replaced and not self._has_own_phases

    def bind(self, connection: Connection) -> None:
        """Comes before the session begins on a connection that the application has made."""
        session, router = self._get_session(), vars(connection)["_dbapi_connection"]
        if self.joined:
            _bind_in_block(connection, self.joined.core)
        elif isinstance(router, Router) and GIVEN[router.dialect].manager and router.is_free():
            is_controlled = session.join_transaction_mode == "control_fully" and not connection.in_nested_transaction()
            is_sessions = not connection.in_transaction() or (is_controlled and not router.has_earlier_work())
            if is_sessions and self.commits_together(router.dialect):
                router.adopt(self)
                # A forgotten session would roll back what the application may still commit through the connection.
                self._adopted[router], vars(connection)[_SESSION] = weakref.ref(connection), session
            elif not router.is_autocommit():
                router.pair_with(self._apart)
                self._apart.add(router)

    def unbind(self) -> None:
        """The session's outermost transaction has been closed."""
        while self._adopted:
            router, held = self._adopted.popitem()
            router.adopt(None)
            if connection := held():
                vars(connection).pop(_SESSION, None)
        self._apart.clear()
        self._has_own_phases = self.was_asked_for = False

    def _has_extras(self) -> bool:
        """Whether its own transaction has more than SQL."""
        if not self._own:
            return False
        core = self._own.core
        return bool(core.has_key or core._work.events or core._work.operations or core._work.numbers or core.open_calls)

    def _join(self, core: Core, is_async: bool) -> None:
        session, state = self._get_session(), core.state
        with state.lock:
            scope = _check_turn(core)
            if self._has_own_phases:
                why = "the session has begun a transaction in two phases before this block"
                raise state.fail(Misuse("TWO_PHASE", f"{why}; end that first, or remove twophase=True"))
            root = session.get_transaction()
            for connection, _, _, is_sessions_own in root._connections.values() if root else ():
                if not is_sessions_own:
                    _bind_in_block(connection, core)
            # What is pending would be sent in the child, and would be lost with it.
            is_lost = scope.parent and has_changes(session)
            if is_lost or self._has_extras() or any(router.has_earlier_work() for router in routers_of(session)):
                raise state.fail(self._after_part(began_earlier("the session")))
            self.attach(Joined(session, core, is_async, self.detach))

    def attach(self, joined: Joined) -> None:
        """Makes the session a member of a block."""
        joined.session._autobegin_t(begin=True)
        self.joined = joined
        joined.core.members.append(joined)
        for scope in joined.core.state.innermost.path()[1:]:
            joined.open_child(scope)

    def detach(self) -> None:
        """The block has ended."""
        self.joined = None
        self.end_reads()

    def can_wait(self, dialect: Dialect) -> bool:
        return bool(self.joined or (self.own and name_in(self.own.core, dialect) in self.own.core.branches))

    def owns(self, core: Core) -> bool:
        return bool(self.own and self.own.core is core)

    def direct_for(self, router: Router) -> Direct[Router] | None:
        if enclosing():
            return None
        if direct := self.direct:
            return direct if direct.router is router and direct.is_sound() and self._session() else None
        if self._own or self.joined or self._broken or self._apart or self._has_own_phases or ACTIVE:
            return None
        if GIVEN[router.dialect].manager and (session := self._session()) and (direct := router.begin_direct()):
            self.direct, self._finalizer = direct, if_forgotten(session, direct.loop, self._forget_direct)
            note_unfinished(self)
        return self.direct

    async def _forget_direct(self, io: Waiter) -> None:
        direct, self.direct = self.direct, None
        if direct:
            await call(self.is_async, io, direct.roll_back)

    def _take_direct(self) -> Direct[Router] | None:
        if not (self.direct and self._finalizer and self._finalizer.detach()):
            # If the session is gone, its transaction is being rolled back.
            return None
        direct, self.direct = self.direct, None
        return direct

    def grow(self) -> PostgresBranch | None:
        return self._branch_of(direct) if (direct := self._take_direct()) else None

    def _branch_of(self, direct: Direct[Router]) -> PostgresBranch | None:
        router = direct.router
        if not direct.has_run and direct.driver.status() is Status.IDLE:
            # The driver has refused the first query before it began.
            router.direct_ended()
            return None
        try:
            core = self.begin_own(GIVEN[router.dialect].manager, direct.driver.is_async, direct.loop)
            branch = core.adopt(str(name_in(core, router.dialect)), direct.lease, direct.began_at, direct.has_written)
            core.state.process = direct.process
            router.lend_begun(core, branch)
        except BaseException:
            # The work so far belongs to no branch, so nothing may commit. Under asyncio, this code may be unable to wait.
            self._broken = Aborted("INTERRUPTED", "the session's transaction was interrupted; call the session's rollback()")
            if not direct.driver.is_async:
                direct.roll_back()
            raise
        return branch

    def _commit_direct(self, root: SessionTransaction) -> bool:
        """Returns whether it has committed. Otherwise the transaction needs its core, to commit or to say what happened."""
        # A connection has two entries: one for itself, and one for its engine.
        is_alone = len(root._connections) == 2 and not self._apart
        if not (is_alone and self.direct and self.direct.is_sound() and (direct := self._take_direct())):
            return False
        if (answer := wait(direct.driver.is_async, direct.commit)) is Commit.DONE:
            direct.router.direct_ended()
        elif branch := self._branch_of(direct):
            branch.answer = answer
            if not isinstance(answer, Commit | Exception):
                branch.cut()
        return answer is Commit.DONE

    def core_for(self, router: Router, statement: object) -> Core | None:
        dialect = router.dialect
        self.touch(dialect)
        if self.joined:
            self.end_reads()
            return self.joined.core if name_in(self.joined.core, dialect) else None
        if self._broken:
            raise self._broken
        manager = GIVEN[dialect].manager
        if manager and (self._has_own_phases or (router not in self._apart and router.has_table_locks())):
            self._apart.add(router)
        if not manager or router in self._apart:
            return None
        if router.is_autocommit():
            self._check_autocommit(router, statement)
            return None
        if dialect.name == "sqlite" and not self.own and trace_of(statement) is Trace.READS:
            # Its driver begins no transaction for a read, which would keep other connections from writing.
            return None
        if router.is_everyones() and not (self.own or ACTIVE) and self._is_only(router):
            # A branch would keep the other sessions from ending the transaction that they all share.
            self._apart.add(router)
            return None
        if dialect.name in MYSQL and is_definition(statement) and self._has_only_read(router):
            # It commits by itself, and nothing of this transaction with it.
            self.end_reads()
            return None
        if (ending := ending_of(statement, dialect.name)) and self._is_only(router):
            self._end_as_driver(router, keep=ending != "ROLLBACK")
            self._apart.add(router)
            return None
        if not self.own:
            self.begin_own(manager, dialect.is_async)
        assert self.own
        return self.own.core if name_in(self.own.core, dialect) else None

    def _is_only(self, router: Router) -> bool:
        """Whether the session's transaction is nothing but that of this connection, and is not meant to become more."""
        return not self.commits_together(router.dialect) and set(routers_of(self._get_session())) <= {router}

    def _end_as_driver(self, router: Router, keep: bool) -> None:
        """As `end_own`, for a call that passes the session by. So it flushes nothing, and raises the driver's errors."""
        if not (own := self.own):
            return
        lease = next((branch.lease for branch in own.core.branches.values()), None)
        own.core.members.remove(own)
        try:
            self.end_own(keep)
        except Error as error:
            if plain := as_driver_error(error, lease, router.dialect.loaded_dbapi):
                raise plain from None
            raise

    def _check_autocommit(self, router: Router, statement: object) -> None:
        """Refuses a write that would commit without the rest of the session's work."""
        if trace_of(statement) is Trace.WRITES and not (is_outside_on_purpose() or router.is_begun_manually(statement)):
            if self._is_only(router):
                self._apart.add(router)
                return
            why = f"the session's connection to {GIVEN[router.dialect].name} is in AUTOCOMMIT mode, so a write was not sent"
            way_out = "turn that mode off, or write in `with covenant_sql.outside()` to commit each statement separately"
            error = Misuse("OTHER_OPTIONS", f"{why}; {way_out}")
            raise self.own.core.state.fail(error) if self.own else error

    def _has_only_read(self, router: Router) -> bool:
        """Whether a commit of that connection's database would end no savepoint, and nothing in another database."""
        session = self._get_session()
        others = (one for one in routers_of(session) if one is not router)
        return not (self._has_written() or session.in_nested_transaction() or any(one.has_earlier_work() for one in others))

    def _has_written(self) -> bool:
        return self._has_extras() or any(router.has_written() for router in routers_of(self._get_session()))

    def begin_own(
        self, covenant: Any, is_async: bool, loop: asyncio.AbstractEventLoop | None = None, /, **options: Any
    ) -> Core:
        """Begins the transaction that the session's `commit()` ends. Without a key it sends nothing."""
        session, handle = self._get_session(), covenant.transaction(**options)
        session._autobegin_t()
        wait(is_async and options.get("key") is not None, handle._core.begin)
        core: Core = handle._core
        self.handle, self._own = handle, SessionMember(session, core, is_async)
        core.members.append(self._own)
        self._finalizer = if_forgotten(session, (loop or asyncio.get_running_loop()) if is_async else None, core.roll_back)
        note_unfinished(self)
        return core

    def make_way(self) -> None:
        """Ends the session's reads, so that a transaction with a key or other options can begin."""
        routers = routers_of(self._get_session())
        if self._has_extras() or any(router.has_earlier_work() for router in routers):
            why = "the session has sent changes or holds locks; give the key and the options first"
            raise self._after_part(Misuse("BEGAN_EARLIER", why))
        self.end_reads()
        for router in routers:
            router.let_go(self)

    def end_reads(self) -> None:
        """Ends the session's own transaction, which has changed nothing. What is pending belongs to the next one."""
        if self.own:
            for router in routers_of(self._get_session()):
                router.carry_settings()
            self.own.core.members.remove(self.own)
            self.end_own(keep=True)

    def end_own(self, keep: bool) -> None:
        """Commits or rolls back the session's own transaction, if it has one."""
        if not (own := self.own):
            return
        core, routers = own.core, routers_of(session) if (session := self._session()) else []
        try:
            wait(own.is_async, lambda io: core.end(io, None) if keep else core.roll_back(io))
        finally:
            self._own = self.handle = None
            for router in routers:
                router.forget_trace(core)
            if self._finalizer:
                self._finalizer.detach()

    def check_commit(self) -> None:
        if self._broken:
            raise self._broken
        if self.is_explicit and self.joined:
            raise self.joined.core.state.fail(refused_commit("commit() of the session's connection"))

    def ends(self, router: Router, core: Core, keep: bool) -> bool:
        """As `User.ends`. One connection cannot end a transaction that has or may get other parts."""
        if not self.owns(core):
            return False
        if keep and router in self._adopted and not (core.state.is_global or self.was_asked_for):
            self._end_as_driver(router, keep)
            return True
        may_grow = len(core.setup.sources) > 1 and not has_one_bind(self._get_session()) and self._has_written()
        if keep and (core.state.is_global or may_grow):
            why = "the transaction may have more parts than this connection; call the session's commit() instead"
            raise core.state.fail(Misuse("ENDED_BY_APPLICATION", why))
        if core.state.is_global or (not keep and self._has_written() and not self._is_only(router)):
            self._broken = Aborted(
                "ROLLED_BACK", "a connection of the session was rolled back; call the session's rollback()"
            )
        self._end_as_driver(router, keep) if self._is_only(router) else self.end_own(keep)
        return True

    def transaction_closed(self) -> None:
        """The session's outermost transaction is about to be closed."""
        self._broken = None
        if self.direct and self.direct.is_sound() and (direct := self._take_direct()):
            direct.router.direct_ended()
            direct.roll_back()
        self.end_own(keep=False)

    def _after_part(self, error: Misuse) -> Misuse:
        """On the session's own connection, a statement may have committed by itself."""
        has_part = any(router.has_written() and not router.is_free() for router in self._apart)
        return marked(error, error.code, "partial") if has_part and not self._has_own_phases else error

    def _split(self) -> Misuse | None:
        """The error for a commit that would leave out the changes of a connection."""
        apart = next((router for router in self._apart if router.has_written()), None)
        if not apart or is_outside_on_purpose() or (self.own and self.own.core.state.is_test):
            return None
        others = [router for router in routers_of(self._get_session()) if router is not apart and not router.is_free()]
        if self._has_own_phases:
            return apart.commits_apart() if self.was_asked_for else None
        if not (self.was_asked_for or any(router.has_written() for router in others)):
            return None
        return self._after_part(apart.commits_apart())

    def commit_own(self, root: SessionTransaction) -> None:
        """Commits the databases, after the session's last flush. If that fails, the session needs a `rollback()`."""
        if self._commit_direct(root):
            mark_prepared(root)
            return
        own, session = self.own, root.session
        refusal = self._broken or self._split()
        if not (own or refusal):
            return
        leases = [branch.lease for branch in own.core.branches.values()] if own else []
        dialects = [router.dialect for router in routers_of(session)]
        try:
            if refusal:
                self.end_own(keep=False)
                raise refusal
            self.end_own(keep=True)
        except BaseException as error:
            if own and own.core.state.outcome != ROLLED_BACK:
                # It may have committed, so the listeners of after_rollback must not run.
                root._state, root._rollback_exception = SessionTransactionState.DEACTIVE, error
                session.expire_all()
                raise
            root._state = SessionTransactionState.ACTIVE
            root._begin().rollback(_capture_exception=True)
            raise as_sqlalchemy_error(error, leases, dialects)  # noqa: B904
        mark_prepared(root)


def _bind_in_block(connection: Connection, core: Core) -> None:
    """Lets a connection join, because a session that is bound to it does."""
    router: object = connection._dbapi_connection
    if isinstance(router, Router):
        router.use_for_session(is_enclosing=core.state.is_test and connection.in_transaction())


def _check_turn(core: Core) -> Scope:
    """Raises if another thread or task has a child open, whose abort would drop what the session is about to change."""
    if (scope := core.state.scope_of(scope_in(core.state))) is not core.state.innermost:
        why = "a session was used while another thread or task has a nested transaction open, which could undo that"
        raise core.state.fail(Misuse("CHILD_OPEN", f"{why}; wait for its end"))
    return scope
