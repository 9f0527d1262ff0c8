"""Keeps a session in step with the transaction in which it works.

In a block, SQLAlchemy's own record of the session's transaction stays open until the block ends, whatever the application
calls. So the session's objects and listeners learn the real outcome, by SQLAlchemy's own commit or rollback.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from sqlalchemy.engine import Dialect
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.orm.session import SessionTransactionState
from sqlalchemy.util import greenlet_spawn

from covenant_client.waiting import Waiter, in_thread

from .._core.branch.scope import Scope
from .._core.branch.state import COMMITTED, ROLLED_BACK, UNKNOWN, Member
from .._core.transaction.lifecycle import MAX_FLUSHES, Core, endless_flush
from ..errors import Aborted, Misuse
from ._begins import Begins
from ._connections import Router
from ._engines import name_in, scope_in
from ._errors import fail_discarded
from ._listeners import Commits

POSITION = "_covenant_position"
"""The attribute of a savepoint that says how many events, operations and receipts its transaction had then."""
WROTE_ELSEWHERE = "_covenant_wrote"
"""The attribute of a connection that has written through an engine which the transaction does not know."""


def routers_of(session: Session) -> list[Router]:
    root = session.get_transaction()
    found: set[object] = {entry[0]._dbapi_connection for entry in list(root._connections.values())} if root else set()
    return [one for one in found if isinstance(one, Router)]


def binds_of(session: Session) -> list[Any]:
    """The engines and connections that the session has for single mappers and tables."""
    return list(vars(session).get("binds", vars(session).get("_Session__binds", {})).values())


def has_one_bind(session: Session) -> bool:
    """Whether the session sends everything to one engine or connection, unless a statement names another."""
    return type(session).get_bind is Session.get_bind and len({session.bind, *binds_of(session)} - {None}) <= 1


def dialects_of(session: Session, mapper: Any = None) -> list[Dialect]:
    """The engines through which the session would write an object of that mapper, or else those that it is known to have."""
    if shards := vars(session).get("_ShardedSession__shards"):
        return [bind.dialect for bind in shards.values()]
    binds = [] if mapper else [*filter(None, [session.bind]), *binds_of(session)]
    # A session that routes reads to a replica chooses by this flag.
    was_flushing, session._flushing = session._flushing, True
    try:
        # Without a mapper, an application's own get_bind may fail in any way.
        with suppress(UnboundExecutionError if mapper else Exception):
            binds.append(session.get_bind(mapper))
    finally:
        session._flushing = was_flushing
    return [bind.dialect for bind in binds]


def has_changes(session: Session) -> bool:
    """Whether a flush would send something."""
    return bool(session.new or session.deleted or any(map(session.is_modified, session.dirty)))


def is_unfinished(session: Session) -> bool:
    """Whether the session has changes, sent or not, that it has neither committed nor rolled back."""
    return has_changes(session) or any(router.has_written() for router in routers_of(session))


def check_binds(session: Session, core: Core) -> None:
    """Raises if the session has also written where the transaction cannot commit for it."""
    root = session.get_transaction()
    for connection, *_ in list(root._connections.values()) if root else ():
        router: object = connection._dbapi_connection
        is_of_other_covenant = isinstance(router, Router) and not name_in(core, router.dialect) and router.has_written()
        if vars(connection).get(WROTE_ELSEWHERE) or (is_of_other_covenant and not connection._is_autocommit_isolation()):
            why = f"the session has also written to {connection.engine.url.database}, whose engine Covenant was not given"
            raise core.state.fail(Misuse("DATABASE_UNKNOWN", f"{why}; add it, or use a session of its own for that"))


async def call(is_async: bool, io: Waiter, function: Callable[[], object]) -> None:
    """Calls a function of a session that may send statements."""
    if is_async:
        await greenlet_spawn(function)
    elif io.is_async:
        await asyncio.wrap_future(in_thread(function))
    else:
        function()


class SessionMember(Member):
    """A session in a transaction that the session itself commits. It is held weakly, so a forgotten one rolls back."""

    def __init__(self, session: Session, core: Core, is_async: bool) -> None:
        self._session, self.core, self.is_async = weakref.ref(session), core, is_async
        self.children: dict[SessionTransaction, Scope] = {}
        """For each open child, SQLAlchemy's record of the objects that it added, changed and deleted. It has no savepoint
        of its own, because the branches set the child's."""
        self._first_position = core.position()
        self.is_driving = False
        """The library itself is calling the session."""

    @property
    def session(self) -> Session:
        """The session, while it has a transaction."""
        session = self._session()
        assert session
        return session

    async def _drive(self, io: Waiter, function: Callable[[], object]) -> None:
        self.is_driving = True
        try:
            await call(self.is_async, io, function)
        finally:
            self.is_driving = False

    def own_savepoint(self) -> SessionTransaction | None:
        """The application's last open savepoint, unless a child has begun since."""
        nested = self.session.get_nested_transaction()
        return None if nested in self.children else nested

    def _has_pending(self, savepoints: bool) -> bool:
        return not self.session._is_clean() or bool(savepoints and self.own_savepoint())

    def finish(self, savepoints: bool = True) -> None:
        """Sends what is pending. With `savepoints` it keeps the work of those that are still open, as a commit would."""
        for _ in range(MAX_FLUSHES):
            self.session.flush()
            while savepoints and (nested := self.own_savepoint()):
                nested.commit()
            if not self._has_pending(savepoints):
                return
        raise self.core.state.fail(endless_flush())

    async def flush(self, io: Waiter, savepoints: bool) -> bool:
        if has_pending := self._has_pending(savepoints):
            await self._drive(io, lambda: self.finish(savepoints))
        check_binds(self.session, self.core)
        return has_pending

    def has_pending(self) -> bool:
        return not self.session._flushing and has_changes(self.session)

    def before_savepoint(self) -> None:
        if self.has_pending():
            self.finish(savepoints=False)

    def open_child(self, scope: Scope) -> None:
        """The session must have been flushed."""
        self.children[self.session.begin_nested()] = scope

    async def begin_child(self, io: Waiter, scope: Scope) -> None:
        def begin() -> None:
            # SQLAlchemy sets the application's savepoints lazily, and they must come before the child's.
            if (nested := self.own_savepoint()) and (root := self.session.get_transaction()):
                for bind in [*root._connections, *filter(None, [self.session.bind])]:
                    nested._connection_for_bind(bind, None)
            self.open_child(scope)

        # The core has named the child already, but these statements are the parent's.
        state = self.core.state
        assert scope.parent
        state.innermost = scope.parent
        try:
            await self._drive(io, begin)
        finally:
            state.innermost = scope

    async def end_child(self, io: Waiter, scope: Scope, keep: bool) -> None:
        child = next((child for child, its in self.children.items() if its is scope), None)
        if child and child._state is not SessionTransactionState.CLOSED:
            await self._drive(io, lambda: self._end_child(child, scope, keep))

    def _end_child(self, child: SessionTransaction, scope: Scope, keep: bool) -> None:
        self.children = {one: its for one, its in self.children.items() if its.depth < scope.depth}
        if keep:
            # commit() would run the listeners for after_commit, although nothing has committed for good.
            child._remove_snapshot()
            child.close()
            return
        while (nested := self.session.get_nested_transaction()) and nested is not child:
            nested.rollback()
        child.rollback()
        # Any object may have been loaded after one of the child's plain statements.
        self.session.expire_all()

    def savepoint_undone(self, savepoint: SessionTransaction) -> None:
        """Drops the events, operations and receipts since one of the application's savepoints."""
        core, position = vars(savepoint).get(POSITION, (None, 0))
        with self.core.state.lock:
            if not self.core.state.has_ended:
                self.core.release_dropped(position if core is self.core else self._first_position)

    def flush_failed(self, boundary: SessionTransaction) -> None:
        """SQLAlchemy has forgotten what the session did since that boundary, but the databases have not."""
        if not boundary.nested or boundary in self.children:
            why = "a flush of a session failed, and the application went on"
            way_out = "let the error end the block, or flush in begin_nested() or tx.nested()"
            scope = self.children.get(boundary, self.core.state.root)
            self.core.state.fail_child(Aborted("ROLLED_BACK", f"{why}; {way_out}"), scope)


class Joined(SessionMember):
    """A session in a block, or in a called service's part of its caller's transaction."""

    def __init__(self, session: Session, core: Core, is_async: bool, detach: Callable[[], None]) -> None:
        super().__init__(session, core, is_async)
        self._kept, self._detach = session, detach
        self._committed: set[Scope] = set()
        """Where the application has called `commit()`."""
        self._values: dict[Any, dict[str, Any]] = {}
        """What `commit()` has expired, for the listeners of after_commit. SQLAlchemy runs them before it expires."""
        self._commits = Commits(session)
        self._has_run_last = False
        self.begins = Begins(session)

    def commit(self) -> None:
        """Stands in for the session's `commit()`."""
        session = self.session
        self._commit()
        self.begins.ended(keep=True)
        if session.expire_on_commit:
            if session.dispatch.after_commit:
                for one in session.identity_map.all_states():
                    self._values.setdefault(one, {}).update(one.dict)
            session.expire_all()

    def _commit(self) -> None:
        self._check_active()
        with self._commits.collecting():
            self.session.dispatch.before_commit(self.session)
            self.finish()
        self.note_commit()

    def note_commit(self) -> None:
        """The session's work so far has been sent, and is meant to stay."""
        check_binds(self.session, self.core)
        self._check_listeners()
        self._committed.add(self.core.state.innermost)
        self._commits.add(self.core.state.innermost)
        for router in routers_of(self.session):
            router.keep()

    def _check_active(self) -> None:
        innermost = self.session._transaction
        if innermost and not innermost.is_active:
            innermost._raise_for_prerequisite_state("commit", innermost._state)

    def _check_listeners(self) -> None:
        if self.core.state.is_called and self.session.dispatch.after_commit:
            why = "a called service never learns whether its caller commits, so the session's after_commit cannot run"
            raise self.core.state.fail(Misuse("NO_OUTCOME", f"{why}; use emit(), or a session without such listeners"))

    def _drop_changes(self) -> None:
        while nested := self.own_savepoint():
            nested.rollback()
        if has_changes(self.session):
            fail_discarded(self.core, scope_in(self.core.state))

    def rollback(self) -> None:
        """Stands in for the session's `rollback()`."""
        self._drop_changes()
        for router in routers_of(self.session):
            router.discard()
        self.begins.ended(keep=False)
        self.session._expunge_states(list(self.session._new), to_transient=True)
        self.session._deleted.clear()
        self.session.expire_all()

    def close(self) -> None:
        """Comes before the session's `close()`."""
        self._drop_changes()
        root = self.session.get_transaction()
        for connection, _, is_own, _ in list(root._connections.values()) if root else ():
            if is_own and isinstance(router := connection._dbapi_connection, Router):
                router.discard()
        self.begins.ended(keep=False)
        self.forget_objects()
        listeners, connections = self.session.dispatch, root._connections.values() if root else ()
        is_awaited = self._committed and (
            listeners.after_commit or listeners.after_rollback or listeners.after_transaction_end
        )
        if not (is_awaited or self.children or self.core.state.has_ended) and all(entry[3] for entry in connections):
            # A long block may use any number of sessions, so one that needs no outcome is let go.
            self.core.members.remove(self)
            self._detach()

    def forget_objects(self) -> None:
        """Keeps a later rollback from changing the objects of a closed session, which may be in another one by then."""
        for one in self.session._transaction._iterate_self_and_parents() if self.session._transaction else ():
            for record in (one._new, one._deleted, one._dirty, one._key_switches):
                record.clear()

    async def flush(self, io: Waiter, savepoints: bool) -> bool:
        state = self.core.state
        if savepoints and state.innermost is state.root and not self._has_run_last and is_unfinished(self.session):
            self._has_run_last = True
            await self._drive(io, self._commit)
            return True
        return await super().flush(io, savepoints)

    async def ended(self, io: Waiter, outcome: str) -> None:
        await self._drive(io, lambda: self._end(outcome))

    def _end(self, outcome: str) -> None:
        session, self.children = self.session, {}
        self._detach()
        if not (root := session.get_transaction()):
            return
        try:
            if outcome == ROLLED_BACK:
                root.rollback()
            elif outcome == COMMITTED and any(not scope.is_dropped() for scope in self._committed):
                self._commit_for_real(root)
            elif outcome == UNKNOWN:
                # Neither after_commit nor after_rollback would be true.
                session.expire_all()
        finally:
            for one in session._transaction._iterate_self_and_parents() if session._transaction else ():
                one.close()
            if session._trans_context_manager is root:
                # The block was inside `with session.begin()`, which goes on.
                session._trans_context_manager = None
                root.__init__(session, root.origin)  # type: ignore[misc]
                session._trans_context_manager = root

    def _commit_for_real(self, root: SessionTransaction) -> None:
        missing = {one: values.keys() - one.dict.keys() for one, values in self._values.items() if one.obj() is not None}
        for one, names in missing.items():
            one.dict.update({name: self._values[one][name] for name in names})
        try:
            mark_prepared(root)
            self._commits.announce(root.commit)
        finally:
            for one, names in missing.items():
                for name in names:
                    one.dict.pop(name, None)


def mark_prepared(root: SessionTransaction) -> None:
    """Leaves to SQLAlchemy's `commit()` only what follows the databases' commit."""
    root._state = SessionTransactionState.PREPARED
    for bind, (connection, transaction, is_own, must_close) in list(root._connections.items()):
        root._connections[bind] = connection, transaction, is_own and transaction.is_active, must_close
