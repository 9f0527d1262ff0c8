"""Hides the agent's tables from SQLAlchemy's reflection, so that neither Alembic nor `drop_all` drops them.

In MySQL and MariaDB they are in the application's own schema. Importing this module changes every engine, because a
migration makes its own. Alembic imports it as a plugin.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy.dialects.mysql.base import MySQLDialect

from ._core.mysql.branch import AGENT_TABLES
from ._patches import around


@around(MySQLDialect, "get_table_names", why="no event can leave out a table")
def _own_tables(method: Any, *arguments: Any, **named: Any) -> list[str]:
    return [name for name in method(*arguments, **named) if name not in AGENT_TABLES]


def setup(_plugin: object) -> None:
    """Alembic calls this after the import, which has done the work."""
