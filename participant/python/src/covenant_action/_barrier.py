"""Applies the barrier's rules (action.proto), on the same table as the Rust library."""

from __future__ import annotations

import hashlib
import logging
import sqlite3
import time
from collections.abc import Callable
from dataclasses import dataclass
from importlib.resources import files
from typing import Any, NamedTuple, TypeAlias

from covenant.v1 import action_pb2 as pb
from covenant.v1 import history_pb2

from covenant_base.callbacks import asks_to_stop, describe
from covenant_outbox import _database

MAX_RESULT_BYTES = 1024
MAX_REASON_BYTES = 256

NEW, DONE, REFUSED = pb.ACTION_OUTCOME_UNSPECIFIED, pb.ACTION_OUTCOME_DONE, pb.ACTION_OUTCOME_REFUSED
ACCEPTED, CANCELLED = pb.ACTION_OUTCOME_ACCEPTED, pb.ACTION_OUTCOME_CANCELLED
FAILURES = NOT_DONE, UNKNOWN, IMPOSSIBLE = (
    pb.ACTION_OUTCOME_NOT_DONE,
    pb.ACTION_OUTCOME_UNKNOWN,
    pb.ACTION_OUTCOME_IMPOSSIBLE,
)
_HISTORY_STATES = {
    DONE: history_pb2.HISTORY_STATE_DONE,
    REFUSED: history_pb2.HISTORY_STATE_REFUSED,
    ACCEPTED: history_pb2.HISTORY_STATE_ACCEPTED,
    CANCELLED: history_pb2.HISTORY_STATE_CANCELLED,
}

_TEXT = files("covenant").joinpath("barrier.sql").read_text("utf-8").replace("bytea", "blob").replace(' COLLATE "C"', "")
SQL = dict(part.split(maxsplit=1) for part in _TEXT.split("-- name: ")[1:])

log = logging.getLogger("covenant_action")


@dataclass(frozen=True)
class Done:
    """It took effect. The result has at most 1 KiB."""

    result: bytes = b""


@dataclass(frozen=True)
class Refused:
    """The action is refused for a business reason. The handler's writes are rolled back."""

    reason: str


@dataclass(frozen=True)
class Accepted:
    """The service will call `complete` later."""


class TryAgain(Exception):
    """Another try may work. Any other exception means the same, but is logged with its traceback."""


class Impossible(Exception):
    """No try will work until an operator acts."""


class CannotComplete(Exception):
    """The key was not accepted, or it has another completion."""


Answer: TypeAlias = Done | Refused | Accepted
Act: TypeAlias = Callable[[sqlite3.Connection, pb.Action], Answer]
Withdraw: TypeAlias = Callable[[sqlite3.Connection, pb.Action], bool]


class Row(NamedTuple):
    """What is stored for one key. barrier.sql describes the columns."""

    key: str
    outcome: pb.ActionOutcome
    detail: bytes
    digest: bytes | None
    undoes: str
    accepted: int
    undone: int

    def stored(self) -> pb.ActionAnswer:
        if self.outcome == DONE:
            return pb.ActionAnswer(outcome=DONE, result=self.detail)
        return _answer(self.outcome, self.detail.decode())

    def current(self) -> pb.ActionAnswer:
        return _answer(CANCELLED, "it was undone") if self.undone else self.stored()


def run(db: sqlite3.Connection, name: str, *values: object) -> list[Any]:
    return list(_database.run(db, SQL[name], *values))


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def complete(tx: sqlite3.Connection, key: str, answer: Done | Refused) -> bool:
    """Completes an accepted action in the caller's transaction; commit afterwards. Returns False for a repeat.

    Raises `CannotComplete`, `ValueError` for a bad answer, or `covenant_outbox.NoTransaction`.
    """
    given = _encode(answer)
    if given.outcome not in (DONE, REFUSED):
        raise ValueError(given.reason or "Accepted does not complete an action; give Done or Refused")
    _database.require_transaction(tx)
    row = _lock(tx, key, "")
    if not row.accepted:
        raise CannotComplete(f"the action {key!r} was not accepted in this database; give the key of one that was")
    if row.stored() == given or (given.outcome == REFUSED and row.outcome in (REFUSED, CANCELLED)):
        return False
    # A success after a withdrawal is stored too, because the saga must undo it.
    if row.outcome not in (ACCEPTED, CANCELLED):
        raise CannotComplete(f"the action {key!r} was already completed with another answer, which stands; roll back")
    _store(tx, "complete", key, given)
    if given.outcome == DONE:
        run(tx, "mark_undone", row.undoes)
    return True


def deliver(db: sqlite3.Connection, action: pb.Action, act: Act, withdraw: Withdraw) -> pb.ActionAnswer:
    """Answers one delivery in one transaction."""
    on_error = NOT_DONE
    try:
        db.execute("BEGIN IMMEDIATE")
        given = _decide(db, action, act, withdraw)
        if given.outcome not in FAILURES:
            on_error = UNKNOWN
            db.execute("COMMIT")
    except sqlite3.Error as error:
        given = _answer(on_error, f"SQLite: {error}")
    finally:
        db.rollback()
    if given.outcome in FAILURES:
        log.warning("%s: %s: %s", action.key, pb.ActionOutcome.Name(given.outcome), given.reason)
    return given


def history(db: sqlite3.Connection, question: history_pb2.HistoryQuestion) -> list[history_pb2.HistoryRecord]:
    """The keys that the coordinator asks for, with what became of each. A later undo changes nothing here."""
    # DEL sorts after every character of a key.
    rows = run(db, "history", question.prefix, question.prefix + "\x7f", question.after, question.limit)
    return [
        history_pb2.HistoryRecord(
            id=key,
            state=_HISTORY_STATES.get(outcome, history_pb2.HISTORY_STATE_UNKNOWN),
            result=detail if outcome == DONE else b"",
            time_unix_ms=max(time_ms, 0),
        )
        for key, outcome, detail, time_ms in rows
    ]


def _decide(db: sqlite3.Connection, action: pb.Action, act: Act, withdraw: Withdraw) -> pb.ActionAnswer:
    digest = hashlib.sha256(action.operation).digest()
    row = _lock(db, action.key, action.saga_id)
    if (action.operation or not action.cancel) and row.digest not in (None, digest):
        return _answer(IMPOSSIBLE, "this key was used with another operation; use a new id")
    stored = row.current()
    if stored.outcome == NEW:
        given = (
            _answer(CANCELLED, "it was cancelled before it ran") if action.cancel else _first_run(db, action, digest, act)
        )
    elif stored.outcome == ACCEPTED and action.cancel:
        withdrawn = _answer(CANCELLED, "it was withdrawn")
        given = _call_handler(db, [CANCELLED], lambda: withdrawn if withdraw(db, action) else stored)
    else:
        return stored
    if given.outcome not in FAILURES:
        _store(db, "answer", action.key, given)
    return given


def _first_run(db: sqlite3.Connection, action: pb.Action, digest: bytes, act: Act) -> pb.ActionAnswer:
    if action.undoes:
        forward = _lock(db, action.undoes, action.saga_id).current().outcome
        if forward in (NEW, REFUSED, CANCELLED):
            run(db, "mark_undone", action.undoes)
            return _answer(CANCELLED, "there is nothing to undo")
        if forward != DONE:
            return _answer(NOT_DONE, f"{action.undoes} has not ended yet")
    run(db, "start", action.key, digest, action.undoes)
    given = _call_handler(db, [DONE, ACCEPTED], lambda: _encode(act(db, action)))
    if given.outcome == DONE:
        run(db, "mark_undone", action.undoes)
    return given


def _call_handler(db: sqlite3.Connection, keep: list[int], call: Callable[[], pb.ActionAnswer]) -> pb.ActionAnswer:
    """Runs the service's code, and keeps its writes only if the outcome is in `keep`."""
    db.execute("SAVEPOINT covenant_act")
    try:
        given = call()
    except Impossible as error:
        given = _answer(IMPOSSIBLE, str(error))
    except TryAgain as error:
        given = _answer(NOT_DONE, str(error))
    except BaseException as error:
        if asks_to_stop(error):
            raise
        log.exception("the handler failed")
        given = _answer(NOT_DONE, describe(error))
    try:
        db.execute("RELEASE covenant_act" if given.outcome in keep else "ROLLBACK TO covenant_act")
    except sqlite3.Error as error:
        return _answer(UNKNOWN, f"the handler may have ended the transaction, as `with tx:` does: {given.reason or error}")
    return given


def _encode(answer: object) -> pb.ActionAnswer:
    match answer:
        case Done(bytes(result)) if len(result) > MAX_RESULT_BYTES:
            why = f"the result has {len(result)} bytes; give at most {MAX_RESULT_BYTES}, such as the id of a row"
            return _answer(IMPOSSIBLE, why)
        case Done(bytes(result)):
            return pb.ActionAnswer(outcome=DONE, result=result)
        case Refused(str(reason)):
            return _answer(REFUSED, reason)
        case Accepted():
            return _answer(ACCEPTED, "")
    return _answer(IMPOSSIBLE, f"the answer is {answer!r:.100}; give Done(bytes), Refused(str) or Accepted()")


def _answer(outcome: pb.ActionOutcome, reason: str) -> pb.ActionAnswer:
    return pb.ActionAnswer(
        outcome=outcome, reason=reason.encode(errors="replace")[:MAX_REASON_BYTES].decode(errors="ignore")
    )


def _lock(db: sqlite3.Connection, key: str, saga_id: str) -> Row:
    return Row(*run(db, "lock", key, saga_id, now_ms())[0])


def _store(db: sqlite3.Connection, name: str, key: str, given: pb.ActionAnswer) -> None:
    run(db, name, key, given.outcome, given.result or given.reason.encode())
