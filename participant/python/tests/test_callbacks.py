"""Whatever the user's code raises costs one call: it ends no process, and it is never taken for a success."""

from __future__ import annotations

import asyncio
import signal
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from covenant.v1 import action_pb2 as pb
from covenant.v1.participant_pb2 import JoinResponse
from test_participant import Coordinator
from test_sqlite import Tally

from covenant_action import Accepted, Action, Answer, Done, Service
from covenant_action._barrier import SQL, deliver
from covenant_participant import No, Participant

ERRORS = [asyncio.CancelledError(), SystemExit(3), GeneratorExit(), No("NOT_NOW")]
each_error = pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)


def fail_once(patch: pytest.MonkeyPatch, tally: Tally, method: str, error: BaseException) -> list[BaseException]:
    """Returns a list that is empty once the method has failed."""
    real, left = getattr(tally, method), [error]

    def failing(*arguments: object) -> object:
        if left:
            raise left.pop()
        return real(*arguments)

    patch.setattr(tally, method, failing)
    return left


@each_error
@pytest.mark.parametrize("method", ["apply", "commit", "release", "abort", "floor"])
def test_a_call_that_raises_is_not_taken_as_done(
    coordinator: Coordinator, tally: Tally, monkeypatch: pytest.MonkeyPatch, method: str, error: BaseException
) -> None:
    with Participant("tally", coordinator.url, tally):
        left = fail_once(monkeypatch, tally, method, error)
        _, session = coordinator.joined()
        for seq, decision in ((1, "abort"), (2, "commit")):
            session.send("prepare", seq)
            assert session.next() == ("VOTE_KIND_YES", seq)
            session.send(decision, seq)
        assert session.next() == ("ack", 2) and tally.sums()[1] == 1
        frame = JoinResponse()
        frame.floor.counter = 1
        session.answers.put(frame)
        session.send("prepare", 3, b"0")
        assert session.next() == ("VOTE_KIND_READ_ONLY", 3)
        assert not left and tally.sums() == (0, 1)


@pytest.mark.parametrize("error", ERRORS[:2], ids=repr)
@pytest.mark.parametrize(("method", "vote"), [("hold", "NO"), ("vote_events", "NO"), ("prepare", "YES"), ("batch", "YES")])
def test_an_interrupted_prepare_ends_in_a_vote(
    coordinator: Coordinator, tally: Tally, monkeypatch: pytest.MonkeyPatch, method: str, vote: str, error: BaseException
) -> None:
    with Participant("tally", coordinator.url, tally):
        left = fail_once(monkeypatch, tally, method, error)
        _, session = coordinator.joined()
        session.send("prepare", 1)
        assert session.next() == (f"VOTE_KIND_{vote}", 1) and not left
        session.send("prepare", 2)
        assert session.next() == ("VOTE_KIND_YES", 2)


def test_async_functions_are_refused_because_they_would_never_run(tally: Tally, monkeypatch: pytest.MonkeyPatch) -> None:
    async def later(*_: object) -> Any: ...

    unchecked: Any = later
    with pytest.raises(TypeError, match="withdraw is `async def`"):
        Service("shop", "http://127.0.0.1:1", tally.path, lambda *_: Done(), withdraw=unchecked)
    monkeypatch.setattr(tally, "commit", later)
    with pytest.raises(TypeError, match="commit is `async def`"):
        Participant("tally", "http://127.0.0.1:1", tally)
    monkeypatch.setattr(Tally, "apply", later)
    with pytest.raises(TypeError, match="apply is `async def`"):
        Tally(tally.path)


@pytest.fixture
def db(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        db.executescript(SQL["tables"] + "CREATE TABLE effect (key)")
        yield db


def run_action(db: sqlite3.Connection, then: Callable[[], Any], cancel: bool = False) -> pb.ActionAnswer:
    def handler(tx: sqlite3.Connection, action: Action) -> Any:
        tx.execute("INSERT INTO effect VALUES (?)", [action.key])
        return then()

    return deliver(db, Action(key="k", saga_id="s", cancel=cancel), handler, handler)


def effects(db: sqlite3.Connection) -> int:
    return len(db.execute("SELECT * FROM effect").fetchall())


@each_error
def test_what_act_or_withdraw_raises_costs_one_try(db: sqlite3.Connection, error: BaseException) -> None:
    def fail() -> Answer:
        raise error

    answer = run_action(db, fail)
    assert (answer.outcome, effects(db)) == (pb.ACTION_OUTCOME_NOT_DONE, 0) and type(error).__name__ in answer.reason
    assert run_action(db, Accepted).outcome == pb.ACTION_OUTCOME_ACCEPTED
    assert (run_action(db, fail, cancel=True).outcome, effects(db)) == (pb.ACTION_OUTCOME_NOT_DONE, 1)
    assert run_action(db, lambda: True, cancel=True).outcome == pb.ACTION_OUTCOME_CANCELLED


def exit_with(code: int, _number: int, _frame: object) -> None:
    sys.exit(code)


@pytest.mark.parametrize("handler", [signal.default_int_handler, lambda *_: sys.exit(0), partial(exit_with, 0)])
def test_a_signal_still_stops_a_service_in_the_middle_of_an_action(db: sqlite3.Connection, handler: Any) -> None:
    before = signal.signal(signal.SIGUSR1, handler)
    try:
        with pytest.raises((KeyboardInterrupt, SystemExit)):
            run_action(db, lambda: signal.raise_signal(signal.SIGUSR1))
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert (run_action(db, Done).outcome, effects(db)) == (pb.ACTION_OUTCOME_DONE, 1)
