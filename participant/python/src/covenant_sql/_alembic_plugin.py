"""Hides the agent's tables from SQLAlchemy's reflection, so that neither Alembic nor `drop_all` drops them.

In MySQL and MariaDB they are in the application's own schema. Importing this module changes every engine, because a
migration makes its own. Alembic imports it as a plugin.
"""

from __future__ import annotations

from functools import wraps
from typing import Any

from sqlalchemy.dialects.mysql.base import MySQLDialect

AGENT_TABLES = frozenset(f"covenant_{name}" for name in ("identity", "key", "mark", "proof", "session"))

_all_tables = MySQLDialect.get_table_names


@wraps(_all_tables)
def _own_tables(*arguments: Any, **named: Any) -> list[str]:
    return [name for name in _all_tables(*arguments, **named) if name not in AGENT_TABLES]


MySQLDialect.get_table_names = _own_tables  # type: ignore[method-assign]


def setup(_plugin: object) -> None:
    """Alembic calls this after the import, which has done the work."""
