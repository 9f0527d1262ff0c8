"""Makes the connections of a session with `twophase=True` ordinary ones, when Covenant runs the two phases instead.

SQLAlchemy records no decision, so after a crash nobody could finish what it has prepared.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

from sqlalchemy.engine import Connection, Dialect

IS_REPLACED: ContextVar[bool] = ContextVar("covenant_replaces_twophase", default=False)
"""Such a session is beginning the transaction of a connection."""
_XID = "_covenant_xid"


def replace_phases(dialect: Dialect) -> None:
    """Overrides the four steps for one engine. SQLAlchemy's events stay, and so does `Connection.begin_twophase`."""
    for step in ("begin", "prepare", "commit", "rollback"):
        name = f"do_{step}_twophase"
        setattr(dialect, name, partial(_run, step, getattr(dialect, name)))


def _run(step: str, own: Callable[..., None], connection: Connection, xid: Any, *arguments: Any, **named: Any) -> None:
    if step == "begin" and IS_REPLACED.get():
        vars(connection)[_XID] = xid
    if vars(connection).get(_XID) is not xid:
        own(connection, xid, *arguments, **named)
    elif step != "prepare":
        getattr(connection.dialect, f"do_{step}")(connection.connection)
