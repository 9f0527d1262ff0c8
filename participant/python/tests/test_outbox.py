"""The outbox and the inbox: on SQLite, or on the database in OUTBOX_TEST_URL, as the Rust tests of events run them."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import pytest

from covenant_outbox import Event, NoSlot, NoTransaction, TooOld, create_tables, emit, emit_to_slot, once, prune

NOW, DAY = datetime.now(timezone.utc), timedelta(days=1)
SOLD = Event(type="Sold", subject="pen")


def connect(directory: Path, autocommit: bool = False) -> Any:
    if url := os.environ.get("OUTBOX_TEST_URL"):
        import psycopg

        return psycopg.connect(url, autocommit=autocommit, row_factory=psycopg.rows.dict_row)
    return sqlite3.connect(directory / "db", isolation_level=None if autocommit else "DEFERRED", check_same_thread=False)


@pytest.fixture
def db(tmp_path: Path) -> Iterator[Any]:
    with closing(connect(tmp_path)) as db:
        for table in ("outbox", "inbox", "inbox_horizon"):
            db.execute(f"DROP TABLE IF EXISTS covenant_{table}")
        create_tables(db)
        db.commit()
        yield db


def queued(db: Any) -> int:
    return len(db.execute("SELECT id FROM covenant_outbox").fetchall())


def test_events_keep_their_ids_and_share_the_callers_transaction(db: Any, tmp_path: Path) -> None:
    assert emit(db, "A", [SOLD, SOLD]) == emit(db, "A", [SOLD, SOLD]) == ["A/1", "A/2"] and queued(db) == 2
    with pytest.raises(ValueError, match="different event A/1"):
        emit(db, "A", [Event(type="Other", subject="pen")])
    with pytest.raises(NoSlot):
        emit_to_slot(db, "missing", "A", [SOLD])
    db.rollback()
    with pytest.raises(NoTransaction):
        emit(connect(tmp_path, autocommit=True), "A", [SOLD])
    assert queued(db) == 0


def test_arguments_out_of_bounds_are_named(db: Any) -> None:
    for business_id, events, said in [
        ("a\nb", [SOLD], "business id"),
        ("A", [SOLD] * 65, "65 events"),
        ("A", [Event(data=bytes(16_384))], "at most 16384"),
        ("A", [SOLD, Event(type="é" * 65)], "event 2: the type has 130 bytes"),
        ("A", [Event(type="\x85")], "control character"),
        ("A", [Event(type="t", subject="s", attributes={"id": "x"})], "is named 'id'"),
    ]:
        with pytest.raises(ValueError, match=said):
            emit(db, business_id, events)
    for before, said in [(NOW + DAY, "future"), (datetime(2020, 1, 1), "time zone")]:
        with pytest.raises(ValueError, match=said):
            prune(db, "mail", before)


def test_neither_a_failing_effect_nor_a_rollback_leaves_a_record(db: Any) -> None:
    with pytest.raises(Exception, match="missing"):
        once(db, "mail", "A/1", NOW, lambda: db.execute(f"SELECT '{emit(db, 'B', [SOLD])[0]}' FROM missing"))
    db.commit()
    assert once(db, "mail", "A/1", NOW, lambda: b"undone") == (b"undone", False) and queued(db) == 0
    db.rollback()
    assert [once(db, "mail", "A/1", NOW, lambda: None) for _ in "12"] == [(b"", False), (b"", True)]


def test_a_second_copy_waits_and_repeats_the_answer(db: Any, tmp_path: Path) -> None:
    with ThreadPoolExecutor() as pool, closing(connect(tmp_path)) as other:
        once(db, "mail", "A/1", NOW, lambda: b"first")
        second = pool.submit(once, other, "mail", "A/1", NOW, pytest.fail)
        assert wait([second], timeout=0.2).not_done
        db.commit()
        assert second.result() == (b"first", True)


def test_a_pruned_event_is_refused_by_name(db: Any) -> None:
    once(db, "mail", "A/1", NOW - DAY, bytes)
    assert (prune(db, "mail", NOW), prune(db, "mail", NOW - 2 * DAY)) == (1, 0)
    with pytest.raises(TooOld, match="A/1"):
        once(db, "mail", "A/1", NOW - DAY, pytest.fail)
    assert once(db, "mail", "B/1", NOW, bytes) == once(db, "push", "A/1", NOW - DAY, bytes) == (b"", False)
