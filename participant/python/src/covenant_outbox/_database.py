"""Runs the shared statements on sqlite3 or psycopg 3. psycopg is imported only for a connection that needs it."""

from __future__ import annotations

import re
import sqlite3
from importlib.resources import files
from typing import TYPE_CHECKING, Any, TypeAlias

if TYPE_CHECKING:
    import psycopg

Connection: TypeAlias = "sqlite3.Connection | psycopg.Connection[Any]"

# libpq's PQTRANS_IDLE.
_IDLE = 0
_PARTS = files("covenant").joinpath("outbox.sql").read_text("utf-8").split("-- name: ")[1:]
SQL = dict(part.strip().split("\n", 1) for part in _PARTS)


class NoTransaction(Exception):
    """The connection is in autocommit mode, and no transaction is open."""


def run(db: Connection, sql: str, *values: object) -> Any:
    """Returns a cursor whose rows are tuples, whatever the connection's own factories are."""
    if isinstance(db, sqlite3.Connection):
        cursor = db.cursor()
        cursor.row_factory = None
        return cursor.execute(sql, {str(number): value for number, value in enumerate(values, 1)})
    import psycopg

    if not isinstance(db, psycopg.Connection):
        raise TypeError(f"the connection is a {type(db).__name__}; give a sqlite3.Connection or a psycopg.Connection")
    named = {str(number): value for number, value in enumerate(values, 1)}
    return psycopg.Cursor(db, row_factory=psycopg.rows.tuple_row).execute(re.sub(r"\$(\d)", r"%(\1)s", sql), named)


def require_transaction(db: Connection) -> None:
    """Accepts an open transaction, or one that the driver would open by itself at the next write."""
    if isinstance(db, sqlite3.Connection):
        # sqlite3 opens none for a SAVEPOINT, whose RELEASE would then commit.
        if not db.in_transaction and db.isolation_level is not None and getattr(db, "autocommit", None) is not True:
            db.execute("BEGIN IMMEDIATE")
        is_open = db.in_transaction
    else:
        is_open = not getattr(db, "autocommit", False) or db.info.transaction_status != _IDLE
    if not is_open:
        raise NoTransaction("no transaction is open; make this call in the transaction that changes your own tables")
