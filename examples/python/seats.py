"""A saga's service that books a seat, and cancels the booking as compensation.

Usage: python seats.py http://127.0.0.1:7400
"""

import json
import sqlite3
import sys

from covenant_action import Action, Answer, Done, Refused, Service


def act(tx: sqlite3.Connection, action: Action) -> Answer:
    if action.operation == b"cancel":
        tx.execute("DELETE FROM booked WHERE saga = ?", (action.saga_id,))
        return Done(b"")
    seat = json.loads(action.operation)["seat"]
    if tx.execute("INSERT OR IGNORE INTO booked VALUES (?, ?)", (seat, action.saga_id)).rowcount == 0:
        return Refused(f"{seat} is taken")
    return Done(seat.encode())


sqlite3.connect("seats.db").execute("CREATE TABLE IF NOT EXISTS booked (seat TEXT PRIMARY KEY, saga TEXT)")
Service("seats", sys.argv[1], "seats.db", act).run()
