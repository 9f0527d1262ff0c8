"""Wraps the methods of SQLAlchemy at which a session or a connection must join a transaction, or must not end one.

Importing this module wraps them for all engines, but they behave differently only for those that Covenant was given.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from sqlalchemy import event, inspect
from sqlalchemy.engine import Connection, Dialect, Engine, ExceptionContext
from sqlalchemy.engine.default import DefaultDialect
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import InstanceState, Session, SessionTransaction
from sqlalchemy.orm.session import SessionTransactionState
from sqlalchemy.util import greenlet_spawn

from .._core.branch.current import enclosing
from .._core.branch.state import ROLLED_BACK, UNKNOWN, log
from .._core.settings.server import Server
from .._fastapi.requests import REQUEST, note_unfinished
from .._patches import around
from ..errors import Misuse, causes_of
from ._connections import Router
from ._engines import GIVEN, EngineSource, Given, name_in
from ._errors import refused_commit
from ._explicit import open_session
from ._members import POSITION, WROTE_ELSEWHERE, dialects_of, has_one_bind
from ._requests import note_commit, postpone_close
from ._seats import BEGINNING
from ._sessions import Part, known_part, part_of
from ._statements import MYSQL, Trace, trace_of
from ._twophase import IS_REPLACED, replace_phases

_CONNECTING: ContextVar[list[Part] | None] = ContextVar("covenant_connecting", default=None)
"""The session that is asking an engine for a connection, until that has been made."""
_warned: weakref.WeakSet[Dialect] = weakref.WeakSet()


def watched_source(name: str, engine: Any) -> EngineSource:
    """Prepares an engine that Covenant is given."""
    source = EngineSource(name, engine, functools.partial(open_session, engine))
    if engine.dialect not in GIVEN:
        server = Server(engine.dialect.name in MYSQL, engine.dialect.name != "sqlite", engine.url.database)
        # Its manager refers to the engine, so a strong reference from the table would keep both for ever.
        engine.dialect._covenant_given = given = Given(name, server)
        GIVEN[engine.dialect] = weakref.proxy(given)
        event.listen(engine.dialect, "handle_error", _forget_frames)
        replace_phases(engine.dialect)
    if source.is_async:
        from sqlalchemy.ext.asyncio import AsyncConnection

        around(AsyncConnection, "get_raw_connection", why="its result is used where nothing can be awaited")(_join_early)
    return source


@around(DefaultDialect, "_set_connection_characteristics", why="an isolation level must not reach an open branch")
def _set_options(method: Any, dialect: Dialect, connection: Connection, options: Any) -> None:
    router: object = connection.connection if dialect in GIVEN else None
    if isinstance(router, Router) and not connection.in_transaction():
        router.configure(options, lambda: _set_now(functools.partial(method, dialect), connection, options))
    elif isinstance(router, Router) and options.keys() == {"logging_token"}:
        connection._message_formatter = lambda text: f"[{options['logging_token']}] {text}"
    else:
        method(dialect, connection, options)


def _set_now(set_options: Callable[..., None], connection: Connection, options: Any) -> None:
    # The router may get its own connection only after SQLAlchemy has noted a begin.
    transaction, connection._transaction = connection._transaction, None
    try:
        set_options(connection, options)
    finally:
        connection._transaction = transaction


async def _join_early(method: Any, connection: Any) -> Any:
    if isinstance(router := await method(connection), Router):
        await greenlet_spawn(getattr, router, "driver_connection")
    return router


@around(Engine, "raw_connection", why="no event can replace a connection, or put off its checkout")
def _raw_connection(method: Any, engine: Engine) -> Any:
    if engine.dialect not in GIVEN:
        if (entry := enclosing()) and entry.is_open() and engine.dialect not in _warned:
            _warned.add(engine.dialect)
            why = (
                f"an engine for {engine.url.database} works outside the open transaction, because Covenant was not given it"
            )
            log.warning("%s; add it, or use covenant_sql.outside() to say that this is meant", why)
        return method(engine)
    asking = _CONNECTING.get()
    return Router(engine, asking.pop() if asking else None)


def _forget_frames(context: ExceptionContext) -> None:
    """The branch keeps the driver's error, whose frames would keep a forgotten session and its locks for ever."""
    router: object = context.connection and context.connection._dbapi_connection
    # SQLAlchemy's error gets the same frames.
    if isinstance(context.sqlalchemy_exception, DBAPIError) and isinstance(router, Router) and router.is_in_sessions_own():
        for cause in causes_of(context.original_exception):
            cause.__traceback__ = None


def _note_write(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
    if trace_of(statement) is Trace.WRITES and not connection._is_autocommit_isolation():
        vars(connection)[WROTE_ELSEWHERE] = True


@around(SessionTransaction, "_connection_for_bind", why="after_begin comes when the pool has been asked already")
def _connection_for_bind(method: Any, transaction: SessionTransaction, bind: Any, options: Any) -> Any:
    session, dialect, root = transaction.session, bind.dialect, transaction._parent or transaction
    part = known_part(session)
    if part and part.direct and bind in root._connections and not enclosing():
        note_unfinished(part)
        return method(transaction, bind, options)
    if is_given := dialect in GIVEN:
        part = part or part_of(session)
        part.touch(dialect)
    member = part and part.member
    if member and transaction in member.children and transaction.is_active:
        assert transaction._parent
        return transaction._parent._connection_for_bind(bind, options)
    if transaction._parent or bind in transaction._connections:
        if part and part.joined and not transaction._parent and transaction.is_active:
            options = part.joined.begins.before_use(transaction, bind, options)
        return method(transaction, bind, options)
    if isinstance(bind, Connection) and part:
        part.bind(bind)
    replaced = IS_REPLACED.set(bool(session.twophase and part and is_given and part.replaces_phases(dialect)))
    token = _CONNECTING.set([part] if part and is_given and not isinstance(bind, Connection) else None)
    beginning = BEGINNING.set(True)
    try:
        connection = method(transaction, bind, options)
    finally:
        BEGINNING.reset(beginning)
        _CONNECTING.reset(token)
        IS_REPLACED.reset(replaced)
    is_known = name_in(member.core, dialect) if member else is_given
    if not (is_known or (session.bind is bind and has_one_bind(session))):
        vars(connection)[WROTE_ELSEWHERE] = False
        if not event.contains(connection, "before_cursor_execute", _note_write):
            event.listen(connection, "before_cursor_execute", _note_write)
    return connection


def _before_change(session: Session, mapper: Any, is_pending: bool = False) -> None:
    part = known_part(session)
    if part and part.joined:
        part.touch_joined()
    elif is_pending or (not session._flushing and (REQUEST.get() or ((entry := enclosing()) and entry.is_binding()))):
        for dialect in dialects_of(session, mapper):
            if dialect in GIVEN:
                part_of(session).touch(dialect)


@around(Session, "_before_attach", why="the event of that name misses delete()")
def _before_attach(method: Any, session: Session, changed: InstanceState[Any], *arguments: Any) -> Any:
    _before_change(session, changed.mapper)
    return method(session, changed, *arguments)


@around(InstanceState, "_modified_event", why="an attribute's events would need a listener on each one of every model")
def _modified_event(method: Any, changed: InstanceState[Any], *arguments: Any, **named: Any) -> Any:
    if changed.session_id and (session := changed.session):
        _before_change(session, changed.mapper)
    return method(changed, *arguments, **named)


@event.listens_for(Session, "before_flush", insert=True)
def _join_for_pending(session: Session, *_: object) -> None:
    """What was added before the block joins it when the session is flushed or committed there."""
    if not ((part := known_part(session)) and part.joined) and (entry := enclosing()) and entry.is_binding():
        for changed in [*session._new, *session._deleted, *session._dirty_states]:
            _before_change(session, changed.mapper, is_pending=True)


@around(Session, "_bulk_save_mappings", why="the bulk methods have no event")
def _bulk_save(method: Any, session: Session, mapper: Any, *arguments: Any, **named: Any) -> Any:
    _before_change(session, inspect(mapper))
    return method(session, mapper, *arguments, **named)


@around(Session, "begin", why="it would raise in a block, where the session's transaction stays open")
def _begin(method: Any, session: Session, nested: bool = False) -> Any:
    if nested:
        # The records of the open children must be outside the savepoint.
        _before_change(session, None)
    part, root = known_part(session), session.get_transaction()
    begun = root if root and part and part.joined and not nested else method(session, nested)
    if nested and (part := known_part(session)) and part.member:
        vars(begun)[POSITION] = part.member.core, part.member.core.position()
    return begun


@around(SessionTransaction, "commit", why="no event can hold back a commit")
def _commit(method: Any, transaction: SessionTransaction, _to_root: bool = False) -> None:
    session, is_root = transaction.session, not transaction._parent
    if is_root:
        _join_for_pending(session)
        note_commit(session)
    part = known_part(session)
    state = entry.state if part and (entry := enclosing()) else None
    if state and state.outcome in (ROLLED_BACK, UNKNOWN) and not state.is_called:
        # This thread or task has outlived a block that took the session's work with it. A service has said so already.
        state.check()
    if part and not part.direct and part.member and transaction in part.member.children and not (_to_root and part.joined):
        raise part.member.core.state.fail(refused_commit("commit() around an open nested transaction"))
    if part and part.joined and (transaction is session.get_transaction() or transaction in part.joined.children):
        part.touch_joined()
        part.joined.commit()
        return
    if is_root and transaction._state is SessionTransactionState.ACTIVE:
        transaction._prepare_impl()
        if (part := known_part(session)) and part.joined:
            # A listener has done the session's first work in the block.
            transaction._state = SessionTransactionState.ACTIVE
            part.joined.note_commit()
            return
    if is_root and part and transaction._state is SessionTransactionState.PREPARED:
        part.commit_own(transaction)
    method(transaction, _to_root)


@around(SessionTransaction, "prepare", why="no event tells it from the first phase of a commit")
def _prepare(method: Any, transaction: SessionTransaction) -> None:
    if (session := transaction.session).twophase and not transaction._parent:
        part = known_part(session) or Part(session)
        if part.member or any(part.commits_together(dialect) for dialect in dialects_of(session) if dialect in GIVEN):
            why = "Covenant prepares this session's databases in its commit, so prepare() could promise nothing"
            raise Misuse("TWO_PHASE", f"{why}; call only commit(), or remove twophase=True")
    method(transaction)


@around(SessionTransaction, "rollback", why="no event can hold back a rollback")
def _rollback(
    method: Any, transaction: SessionTransaction, _capture_exception: bool = False, _to_root: bool = False
) -> None:
    part = known_part(transaction.session)
    if part and (member := part.member):
        is_held = transaction in member.children or (
            transaction is transaction.session.get_transaction() and transaction.is_active
        )
        if part.joined and is_held:
            part.joined.rollback()
            return
        boundary = next(one for one in transaction._iterate_self_and_parents() if one._is_transaction_boundary)
        if boundary is not transaction:
            member.flush_failed(boundary)
        if boundary.nested and boundary.is_active and boundary not in member.children and not part.is_explicit:
            member.savepoint_undone(boundary)
    method(transaction, _capture_exception, _to_root)


@around(SessionTransaction, "close", why="no event can keep the session's transaction open until its block ends")
def _close(method: Any, transaction: SessionTransaction, invalidate: bool = False) -> None:
    part = known_part(transaction.session)
    is_root = not transaction._parent and transaction is transaction.session.get_transaction()
    joined = part.joined if part and not invalidate else None
    if joined and not joined.core.state.failure and (is_root or transaction in joined.children):
        return
    try:
        if part and is_root:
            part.transaction_closed()
    finally:
        try:
            method(transaction, invalidate)
        finally:
            if part and is_root:
                part.unbind()


@around(Session, "_close_impl", why="no event comes before a session drops its changes")
def _close_session(method: Any, session: Session, *arguments: Any, **named: Any) -> None:
    close = functools.partial(method, session, *arguments, **named)
    if postpone_close(session, close):
        return
    if (part := known_part(session)) and part.joined:
        part.joined.close()
    close()
