"""Handles an incoming event once with the inbox, and emits another with the outbox.

Usage: python sale.py
"""

import sqlite3
from datetime import datetime, timezone

from covenant_outbox import Event, create_tables, emit, once

db = sqlite3.connect("shop.db")
create_tables(db)
db.execute("CREATE TABLE IF NOT EXISTS sale (item TEXT)")


def sell() -> bytes:
    db.execute("INSERT INTO sale VALUES ('pen')")
    emit(db, "sale-7", [Event(type="Sold", subject="pen", content_type="application/json", data=b'{"price": 30}')])
    return b"receipt 1"


ordered = datetime(2026, 1, 5, tzinfo=timezone.utc)  # the time of the incoming event
with db:  # one transaction: the record of order-7/1, the sale, and the event sale-7/1
    print(once(db, "shop", "order-7/1", ordered, sell))
