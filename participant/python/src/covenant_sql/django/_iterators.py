"""Lets `.iterator()` on PostgreSQL outlive a block of another alias, as it does in Django.

Django declares such a cursor WITH HOLD, after which PostgreSQL cannot prepare the transaction. So the cursor is declared
before its alias joins. If it is too late for that, the rows that are left are fetched before the server closes it.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import Any
from weakref import WeakKeyDictionary

from django.db import Error


def is_named(cursor: Any) -> bool:
    """Whether Django's cursor stands for one in the server."""
    return bool(getattr(cursor.cursor, "name", None))


def set_hold(cursor: Any, holds: bool) -> None:
    """Chooses whether a cursor that is about to be declared survives its transaction."""
    setattr(cursor.cursor, "_withhold" if hasattr(cursor.cursor, "_withhold") else "withhold", holds)


class _Fetched:
    """Stands in for the driver's cursor, as far as `.iterator()` uses that."""

    def __init__(self, rows: list[Any]) -> None:
        self._rows = iter(rows)

    def fetchmany(self, size: int) -> list[Any]:
        return list(islice(self._rows, size))

    def close(self) -> None:
        self._rows = iter(())


class Iterators:
    """The cursors that were declared inside a transaction, and that must outlive it."""

    def __init__(self) -> None:
        self.count = 0
        self._numbers: WeakKeyDictionary[Any, int] = WeakKeyDictionary()

    def add(self, cursor: Any) -> None:
        self._numbers[cursor], self.count = self.count, self.count + 1

    def fetch(self, since: int = 0) -> None:
        """Comes before the end of the transaction, or before a rollback to a savepoint that was set at this `count`."""
        for cursor in [cursor for cursor, number in self._numbers.items() if number >= since]:
            del self._numbers[cursor]
            # After an error the cursor stays as it is, and raises at its next use.
            with suppress(Error), cursor.db.wrap_database_errors:
                if not cursor.cursor.closed:
                    rows = cursor.fetchall()
                    cursor.close()
                    cursor.cursor = _Fetched(rows)
