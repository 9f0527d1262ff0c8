"""A durable participant that sells the seats of one flight.

Usage: python flight.py http://127.0.0.1:7400
"""

import sqlite3
import sys

from covenant_participant import Branch, No, Participant, SqliteResource, Vote


class Flight(SqliteResource):
    """Thirty rows of six seats; an operation is the name of a seat, or "any"."""

    def create(self, db: sqlite3.Connection) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS seat (name TEXT PRIMARY KEY, holder TEXT, sold INTEGER DEFAULT 0)")
        seats = [[f"{row}{letter}"] for row in range(1, 31) for letter in "ABCDEF"]
        db.executemany("INSERT OR IGNORE INTO seat (name) VALUES (?)", seats)

    def hold(self, db: sqlite3.Connection, branch: Branch) -> Vote | None:
        wanted = branch.operation.decode()
        free = "SELECT name FROM seat WHERE holder IS NULL AND ? IN (name, 'any') ORDER BY rowid LIMIT 1"
        held = db.execute(f"UPDATE seat SET holder = ? WHERE name = ({free})", [branch.transaction_id, wanted])
        if held.rowcount == 0:
            raise No("SEAT_TAKEN", f"{wanted} is not free")
        return None

    def apply(self, db: sqlite3.Connection, branch: Branch) -> None:
        db.execute("UPDATE seat SET sold = 1 WHERE holder = ?", [branch.transaction_id])

    def release(self, db: sqlite3.Connection, branch: Branch) -> None:
        db.execute("UPDATE seat SET holder = NULL WHERE holder = ?", [branch.transaction_id])


with Participant("flight-7", sys.argv[1], Flight("flight-7.db")) as flight:
    flight.wait()
