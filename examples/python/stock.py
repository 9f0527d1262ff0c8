"""A saga's service that takes an item from a stock of ten, or releases one.

Usage: python stock.py http://127.0.0.1:7400
"""

import sqlite3
import sys

from covenant_action import Action, Answer, Done, Refused, Service


def act(tx: sqlite3.Connection, action: Action) -> Answer:
    change = 1 if action.operation == b"release" else -1
    if tx.execute("UPDATE stock SET free = free + ? WHERE free + ? >= 0", (change, change)).rowcount == 0:
        return Refused("sold out")
    return Done(b"ok")


sqlite3.connect("stock.db").execute("CREATE TABLE IF NOT EXISTS stock AS SELECT 10 AS free")
Service("stock", sys.argv[1], "stock.db", act).run()  # until Ctrl-C or stop()
