"""Makes the errors that sessions and connections share, and turns the library's into those that SQLAlchemy would raise."""

from __future__ import annotations

from typing import Any

from sqlalchemy.engine import Dialect
from sqlalchemy.exc import DBAPIError

from .._core.branch.scope import Scope
from .._core.branch.sources import Lease
from .._core.transaction.lifecycle import Core
from ..errors import Aborted, Error, Misuse, causes_of, marked
from ._lease import PoolLease


def began_earlier(what: str) -> Misuse:
    """The error for work that a transaction can neither take over nor leave behind."""
    way_out = "commit or roll it back before the block, or begin the block earlier"
    return Misuse("BEGAN_EARLIER", f"{what} has changes, locks or a snapshot from before this block; {way_out}")


def in_other_block(what: str) -> Misuse:
    """The error for a use that could be meant for either of two transactions."""
    return Misuse("OTHER_TRANSACTION", f"{what} has joined a transaction that is not the current one; use a new one here")


def refused_commit(what: str) -> Misuse:
    """The error for a commit through what `tx.session()` gave."""
    return Misuse(
        "ENDED_BY_APPLICATION", f"the application called {what}; remove that, because the end of the block commits"
    )


def fail_discarded(core: Core, scope: Scope) -> None:
    """Fails the transaction or the child in which a session or a connection has dropped changes."""
    if not scope.is_dropped():
        why = "a session or a connection was rolled back or closed with changes, which cannot be undone alone"
        way_out = "call its commit() to keep them, or make them in begin_nested() or tx.nested() to undo them"
        core.state.fail_child(Aborted("ROLLED_BACK", f"{why}; {way_out}"), scope._heir())


def as_driver_error(error: BaseException, lease: Lease | None, dbapi: Any) -> Exception | None:
    """What the driver would have raised without Covenant, if the database has refused a begin or a commit."""
    if not (isinstance(error, Aborted) and error.code in ("DATABASE_ERROR", "DATABASE_UNREACHABLE", "CONFLICT")):
        return None
    for cause in causes_of(error):
        if isinstance(lease, PoolLease) and hasattr(lease.pooled.dbapi_connection, "_handle_exception"):
            try:
                # The adapter for asyncpg has exception classes of its own.
                lease.pooled.dbapi_connection._handle_exception(cause)
            except Exception as translated:
                cause = translated
        if isinstance(cause, dbapi.Error):
            found: Exception = marked(cause, error.reason)
            return found
    return None


def as_sqlalchemy_error(error: BaseException, leases: list[Any], dialects: list[Dialect]) -> BaseException:
    """What SQLAlchemy raises when a database refuses a commit, such as `IntegrityError` for a deferred constraint."""
    for dialect in dialects:
        for lease in leases:
            if isinstance(error, Error) and (cause := as_driver_error(error, lease, dialect.loaded_dbapi)):
                wrapped = DBAPIError.instance(None, None, cause, dialect.loaded_dbapi.Error, dialect=dialect)
                wrapped.__cause__ = cause
                return marked(wrapped, error.reason)
    return error
