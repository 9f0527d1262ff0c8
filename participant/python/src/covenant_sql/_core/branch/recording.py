"""Stands in for the coordinator and the table of keys while test mode is on."""

from __future__ import annotations

import threading

from covenant.v1.types_pb2 import Event

ACTIVE: list[Recorded] = []
"""The test modes that are on, outermost first. Only `covenant_sql.testing` adds one."""


class Recorded:
    """What the transactions of a test have committed, beside their SQL."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        """The events, in the order of their commits."""
        self.operations: list[tuple[str, bytes]] = []
        """Each operation with its participant's name."""
        self.keys: dict[str, str] = {}
        """The id of the transaction that used each key."""
        self._holders: dict[str, str] = {}
        self._lock = threading.Lock()

    def _hold(self, key: str, id: str) -> bool:
        with self._lock:
            return self._holders.setdefault(key, id) == id

    def _free(self, key: str, id: str) -> None:
        with self._lock:
            if self._holders.get(key) == id:
                del self._holders[key]
