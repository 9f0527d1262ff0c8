"""Adapts the connections of sqlite3 and aiosqlite, which cannot be part of a global transaction."""

from __future__ import annotations

import sqlite3
from contextlib import closing

from . import Answer, Driver


class Sqlite(Driver):
    """The module begins no transaction of its own while the library's is open."""

    errors = (sqlite3.Error,)
    stays_in_thread = True

    async def run(self, sql: str) -> Answer:
        with closing(self.raw.cursor()) as cursor:
            cursor.execute(sql)
        return Answer()

    def is_closed(self) -> bool:
        return self.is_in_transaction() is None

    def is_in_transaction(self) -> bool | None:
        try:
            return bool(self.raw.in_transaction)
        except (sqlite3.ProgrammingError, ValueError):
            return None


class Aiosqlite(Sqlite):
    """It runs sqlite3 in a thread of its own, and raises `ValueError` once it is closed."""

    is_async, stays_in_thread = True, False

    async def run(self, sql: str) -> Answer:
        await self.raw.execute_fetchall(sql)
        return Answer()

    def discard(self) -> None:
        """It can be closed only by a coroutine, which its lease awaits."""
