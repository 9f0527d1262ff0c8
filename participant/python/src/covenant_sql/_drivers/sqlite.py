"""Adapts the connections of sqlite3, which cannot be part of a global transaction."""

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
        except sqlite3.ProgrammingError:
            return None
