"""Makes the `commit()` of ordinary SQLAlchemy sessions atomic across their databases.

    covenant = manage(Covenant(address, {"orders": orders_engine, "stock": stock_engine}))
    with Session(binds={Order: orders_engine, Stock: stock_engine}) as session:
        ...
        session.commit()

Importing this module also hides the agent's tables from reflection, and so from Alembic.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TYPE_CHECKING, Any, TypeVar, overload

from .._versions import check

# An old version would fail in one of the imports, with an error that names no cure.
# ruff: noqa: E402
check("sqlalchemy")

from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import greenlet_spawn

from .. import _alembic_plugin  # noqa: F401
from .._drivers import is_a
from ..errors import Misuse, SetupError
from ..runner import AsyncCovenant, Covenant
from ..transaction import AsyncTransaction, Transaction, current
from ._engines import GIVEN, EngineSource
from ._members import dialects_of
from ._sessions import part_of

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session

__all__ = ["manage", "transaction_of"]

_C = TypeVar("_C", Covenant, AsyncCovenant)


def manage(covenant: _C) -> _C:
    """From now on, `commit()` of any session on the engines of `covenant` commits all of that session's databases or none.

    Their plain connections also join an enclosing block, as sessions always do. It returns `covenant`.
    """
    sources = [source for source in covenant._setup.sources.values() if isinstance(source, EngineSource)]
    if not sources:
        raise SetupError("NO_ENGINE", "there is no engine to manage; give Covenant the engines that your sessions use")
    for source in sources:
        GIVEN[source.engine.dialect].manager = covenant
    return covenant


@overload
def transaction_of(session: Session | scoped_session[Any], **options: Any) -> Transaction: ...
@overload
def transaction_of(session: AsyncSession | async_scoped_session[Any], **options: Any) -> Awaitable[AsyncTransaction]: ...
def transaction_of(session: Any, **options: Any) -> Any:
    """The transaction in which a session works, for example to `emit` an event. For an `AsyncSession`, await it.

    `options` are those of `Covenant.transaction`, such as `key`. Give them before the session's first flush, and outside
    any block. With a key that was used, it raises `AlreadyDone`.
    """
    if isinstance(session, scoped_session) or is_a(session, "sqlalchemy.ext.asyncio.async_scoped_session"):
        session = session()
    if isinstance(session, Session):
        return _transaction_of(session, options)
    return greenlet_spawn(_transaction_of, session.sync_session, options)


def _transaction_of(session: Session, options: dict[str, Any]) -> Any:
    part, dialects = part_of(session), [dialect for dialect in dialects_of(session) if dialect in GIVEN]
    for dialect in dialects:
        part.touch(dialect)
    if part.joined:
        if options:
            why = "the session works in an enclosing transaction; give the key and the options to that"
            raise part.joined.core.state.fail(Misuse("NESTED", why))
        handle = current()
        return handle if handle and handle._core is part.joined.core else _handle_for(part.joined)
    if not (managed := next((one for one in dialects if GIVEN[one].manager), None)):
        raise SetupError("NO_ENGINE", "the session has no managed engine; call covenant_sql.sqlalchemy.manage() first")
    if options:
        part.make_way()
    if not part.own:
        part.begin_own(GIVEN[managed].manager, managed.is_async, **options)
    part.was_asked_for = True
    return part.handle


def _handle_for(joined: Any) -> Any:
    return (AsyncTransaction if joined.core.setup.for_asyncio else Transaction)(joined.core)
