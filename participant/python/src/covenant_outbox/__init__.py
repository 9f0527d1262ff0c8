"""An outbox and an inbox in a service's own database, with the same tables and rules as the Rust crate.

Every call takes a connection of sqlite3 or psycopg 3, and none commits. Arguments out of bounds raise `ValueError`.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta, timezone
from typing import NamedTuple

from covenant.v1.event_pb2 import CommittedEvent
from covenant.v1.types_pb2 import Event

from covenant_base.events import check

from ._database import SQL, Connection, NoTransaction, require_transaction, run

__all__ = ["Event", "NoSlot", "NoTransaction", "Taken", "TooOld", "create_tables", "emit", "emit_to_slot", "once", "prune"]

MAX_NAME_BYTES = 128
MAX_EVENT_ID_BYTES = 160


class NoSlot(Exception):
    """The database has no usable replication slot of this name, so the events could never be read."""


class TooOld(Exception):
    """The event is older than the horizon of `prune`, so the inbox cannot tell whether it is a repeat."""


class Taken(NamedTuple):
    """The effect's result, and whether it comes from an earlier call."""

    result: bytes
    repeat: bool


def create_tables(db: Connection) -> None:
    """Creates the tables if they are missing. Call it at every start; with psycopg, commit afterwards."""
    # One by one, because executescript() would commit.
    for sql in SQL["sqlite_tables"].split(";") if isinstance(db, sqlite3.Connection) else [SQL["postgres_tables"]]:
        run(db, sql)


def emit(tx: Connection, business_id: str, events: Sequence[Event]) -> list[str]:
    """Queues all events of one business operation, and returns their ids: BUSINESS_ID/1, BUSINESS_ID/2, ...

    For order per subject in PostgreSQL, lock or change the subject's own row before this call.
    """
    numbered, now = _numbered(tx, business_id, events), _millis(datetime.now(timezone.utc))
    for event_id, event in numbered.items():
        if run(tx, SQL["enqueue"], event_id, now, event.SerializeToString()).rowcount == 0:
            queued = run(tx, SQL["queued"], event_id).fetchone()
            if queued and Event.FromString(queued[0]) != event:
                raise ValueError(f"the outbox holds a different event {event_id}; give all events of one id in one call")
    return list(numbered)


def emit_to_slot(tx: Connection, slot: str, business_id: str, events: Sequence[Event]) -> list[str]:
    """Like `emit`, but writes to PostgreSQL's WAL instead of a table, for `covenant relay --slot`. Raises `NoSlot`."""
    if isinstance(tx, sqlite3.Connection):
        raise NoSlot("SQLite has no slots; use emit()")
    numbered = _numbered(tx, business_id, events)
    for event_id, event in numbered.items():
        if not run(tx, SQL["emit_to_slot"], slot, CommittedEvent(id=event_id, event=event).SerializeToString()).fetchone():
            raise NoSlot(f"this database has no usable slot {slot!r}; start `covenant relay --slot {slot}` first")
    return list(numbered)


def once(tx: Connection, consumer: str, event_id: str, time: datetime, effect: Callable[[], bytes | None]) -> Taken:
    """Calls `effect` and records the event, unless `consumer` has recorded it before. `time` is the event's own.

    The effect works on `tx`; if it raises, neither its writes nor the record are left. A second copy waits for the first
    one's transaction. Raises `TooOld` for an event from before the horizon of `prune`.
    """
    key = _printable("the consumer", consumer), _printable("the event id", event_id, MAX_EVENT_ID_BYTES)
    time_ms = _millis(time)
    require_transaction(tx)
    run(tx, "SAVEPOINT covenant_once")
    try:
        result = stored = _claim(tx, *key, time_ms)
        if result is None:
            result = b"" if (returned := effect()) is None else returned
            if not isinstance(result, bytes):
                raise TypeError(f"the effect returned a {type(result).__name__}; return bytes or None")
            run(tx, SQL["record"], *key, result)
    except BaseException:
        # A lost connection or a full disk has ended the whole transaction, and that error is the one to raise.
        if tx.in_transaction if isinstance(tx, sqlite3.Connection) else not tx.closed:
            run(tx, "ROLLBACK TO covenant_once")
            run(tx, "RELEASE covenant_once")
        raise
    run(tx, "RELEASE covenant_once")
    return Taken(result, stored is not None)


def prune(db: Connection, consumer: str, before: datetime) -> int:
    """Forgets a consumer's events from before a time, and returns how many. `once` refuses such events from now on.

    On PostgreSQL, use a connection in autocommit mode: inside a transaction it holds up every `once` until the commit.
    """
    values = _printable("the consumer", consumer), _millis(before)
    if before > datetime.now(timezone.utc):
        raise ValueError(f"the horizon {before} is in the future; give a time in the past")
    run(db, SQL["raise_horizon"], *values)
    return int(run(db, SQL["forget"], *values).rowcount)


def _claim(tx: Connection, consumer: str, event_id: str, time_ms: int) -> bytes | None:
    claim = run(tx, SQL["claim"], consumer, event_id, time_ms)
    if not isinstance(tx, sqlite3.Connection):
        run(tx, SQL["check_snapshot"])
    stored, horizon_ms = run(tx, SQL["recall"], consumer, event_id).fetchone()
    if stored is not None:
        return bytes(stored)
    if horizon_ms is not None and time_ms < horizon_ms:
        raise TooOld(
            f"the event {event_id} is older than the inbox remembers (its time is {time_ms} ms, the horizon "
            f"{horizon_ms} ms); check manually whether it had its effect"
        )
    if claim.rowcount != 1:
        raise RuntimeError(
            f"the effect of {event_id} began and did not end; check it, then delete its row in covenant_inbox"
        )
    return None


def _numbered(tx: Connection, business_id: str, events: Sequence[Event]) -> dict[str, Event]:
    _printable("the business id", business_id)
    check(events)
    require_transaction(tx)
    return {f"{business_id}/{number}": event for number, event in enumerate(events, 1)}


def _printable(what: str, text: str, most: int = MAX_NAME_BYTES) -> str:
    if len(text) > most or not re.fullmatch("[ -~]+", text):
        raise ValueError(f"{what} is {text[: most + 1]!r}; give 1 to {most} printable ASCII characters")
    return text


def _millis(time: datetime) -> int:
    if time.utcoffset() is None:
        raise ValueError(f"the time {time} has no time zone; give one, as in ToDatetime(tzinfo=timezone.utc)")
    return max(0, (time - datetime.fromtimestamp(0, timezone.utc)) // timedelta(milliseconds=1))
