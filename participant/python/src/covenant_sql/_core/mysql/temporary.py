"""Tells a temporary table from a table without transactions. MariaDB gives the same warning for both."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable

from ..._drivers import Answer, as_text
from ...errors import Misuse

MAX_CHARACTERS = 256 * 1024
"""The most that is kept of a branch's statements."""

_SUSPECTS = """SELECT '' /*M! FROM information_schema.session_status
    WHERE variable_name LIKE 'COM%TEMPORARY_TABLE' HAVING SUM(variable_value) = 0
    UNION ALL SELECT table_name FROM information_schema.tables JOIN information_schema.engines USING (engine)
    WHERE transactions <> 'YES' AND table_type <> 'TEMPORARY'
    AND table_schema NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') */"""
"""The tables without transactions. An empty name says that this is MySQL, or that the session has had no temporary table."""
_QUERY = re.compile(r"[(\s]*SELECT\b", re.IGNORECASE)
_WORD = re.compile(r"[\w$]+")
_NAME = r"(?:`[^`]+`|\"[^\"\\]+\"|[\w$]+)"
_TEMPORARY = re.compile(
    rf"\bTEMPORARY[\s*/]+TABLE\b\s*(?:IF\s+(?:NOT\s+)?EXISTS\b\s*)?({_NAME}(?:\.{_NAME})?)", re.IGNORECASE
)


class Statements:
    """The statements of a branch, apart from its queries."""

    def __init__(self) -> None:
        self._texts: set[str] = set()
        self._characters = 0
        self._has_temporary = self._is_hidden = False

    def add(self, sql: str) -> None:
        """Keeps a statement of the application unless it is a single SELECT, up to `MAX_CHARACTERS` in all."""
        if (";" in sql or not _QUERY.match(sql)) and sql not in self._texts:
            self._characters += len(sql)
            if self._characters <= MAX_CHARACTERS:
                self._texts.add(sql)

    async def suspect(self, run: Callable[[str], Awaitable[Answer]]) -> str | None:
        """The table that may explain an incomplete rollback: None if only temporary ones can, and empty if unknown."""
        used = set(_WORD.findall(" ".join(self._texts).lower()))
        self._is_hidden = self._characters > MAX_CHARACTERS or "call" in used or "execute" in used
        if not (self._is_hidden or "temporary" in used):
            return ""
        tables = (as_text(row[0]) for row in (await run(_SUSPECTS)).rows)
        found = next((one for one in tables if self._is_hidden or used.issuperset(_WORD.findall(one.lower()))), None)
        self._has_temporary = found is None
        return found

    async def drop_temporary_tables(self, run: Callable[[str], Awaitable[Answer]], database: str) -> None:
        """Drops the temporary tables before the prepare. MariaDB writes to freed memory if one is dropped after it."""
        if not self._has_temporary:
            return
        if self._is_hidden:
            why = (
                f"MariaDB cannot safely prepare a transaction that keeps a temporary table, and one in {database} may be "
                "hidden in a procedure or among too many statements"
            )
            raise Misuse("TEMPORARY_TABLE", f"{why}; create it with a statement of its own, or outside a global transaction")
        for name in {name for text in self._texts for name in _TEMPORARY.findall(text)}:
            await run(f"DROP TEMPORARY TABLE IF EXISTS {name}")
