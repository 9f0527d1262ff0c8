"""The Python twin of the service in tests/suites/sagas/actions.rs. Arguments: COORDINATOR DATABASE."""

import sqlite3
import sys

from covenant_action import Accepted, Action, Answer, Done, Impossible, Refused, Service, complete
from covenant_outbox import Event, emit


def act(tx: sqlite3.Connection, action: Action) -> Answer:
    tx.execute("INSERT INTO effect VALUES (?)", (action.key,))
    match action.operation.decode().split(":"):
        case ["succeed", key]:
            return Done(b"1" if complete(tx, key, Done(b"late")) else b"0")
        case ["decline", key]:
            return Done(b"1" if complete(tx, key, Refused("no")) else b"0")
        case ["commit"]:
            tx.commit()
        case ["emit"]:
            emit(tx, action.key, [Event(type="Acted", subject="s")])
        case ["refuse"]:
            return Refused("no")
        case ["accept" | "queue"]:
            return Accepted()
        case ["big"]:
            return Done(bytes(1025))
        case ["impossible"]:
            raise Impossible("never")
        case ["panic"]:
            raise RuntimeError("as the test asks")
        case ["orphan"]:
            tx.execute("INSERT INTO node VALUES (1, 2)")
    return Done(action.operation)


def withdraw(tx: sqlite3.Connection, action: Action) -> bool:
    tx.execute("DELETE FROM effect WHERE key = ?", (action.key,))
    return action.operation == b"queue"


if __name__ == "__main__":
    Service("shop", sys.argv[1], sys.argv[2], act, withdraw=withdraw).run()
