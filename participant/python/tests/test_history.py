"""What a participant and an action service tell a coordinator that has lost its log."""

from __future__ import annotations

import queue
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import action_service
import grpc
import pytest
from covenant.v1 import action_pb2, action_pb2_grpc, history_pb2_grpc, participant_pb2
from covenant.v1 import history_pb2 as pb
from test_participant import WAIT_S, Coordinator, Session
from test_sqlite import Tally, branch

from covenant_action import Action, Service
from covenant_participant import Branch, Participant, Resource, wire


class Asker(history_pb2_grpc.HistoryServiceServicer, action_pb2_grpc.ActionServiceServicer):
    """Adds the history and the actions to a played coordinator."""

    def __init__(self, coordinator: Coordinator) -> None:
        history_pb2_grpc.add_HistoryServiceServicer_to_server(self, coordinator.server)
        action_pb2_grpc.add_ActionServiceServicer_to_server(self, coordinator.server)
        self.answers: queue.Queue[pb.AnswerHistoryRequest] = queue.Queue()
        self.to_service: queue.Queue[Any] = queue.Queue()

    def AnswerHistory(self, request: pb.AnswerHistoryRequest, context: grpc.ServicerContext) -> pb.AnswerHistoryResponse:
        self.answers.put(request)
        return pb.AnswerHistoryResponse()

    def ServeActions(self, requests: Iterator[Any], context: grpc.ServicerContext) -> Iterator[Any]:
        context.add_callback(lambda: self.to_service.put(None))
        yield from iter(self.to_service.get, None)

    def ask(self, session: Session | None, prefix: str = "", after: str = "", limit: int = 500) -> None:
        questions = [pb.HistoryQuestion(number=7, prefix=prefix, after=after, limit=limit)]
        if session:
            session.answers.put(participant_pb2.JoinResponse(questions=questions))
        else:
            self.to_service.put(action_pb2.ServeActionsResponse(questions=questions))

    def answer(self) -> str:
        answer = self.answers.get(timeout=WAIT_S)
        assert answer.number == 7 and answer.participant in ("tally", "shop")
        states = [pb.HistoryState.Name(one.state).removeprefix("HISTORY_STATE_") for one in answer.records]
        return answer.error or " ".join(
            f"{one.id}={state}{one.result.decode()}" for one, state in zip(answer.records, states, strict=True)
        )


def prepare(session: Session, seq: int, id: str) -> None:
    message = participant_pb2.CoordinatorMessage(xid=wire.xid(branch(seq).xid))
    message.prepare.CopyFrom(participant_pb2.Prepare(transaction_id=id, operation=b"1"))
    session.answers.put(participant_pb2.JoinResponse(messages=[message]))
    assert session.next() == ("VOTE_KIND_YES", seq)


def test_a_participant_lists_committed_and_prepared_steps_in_pages(coordinator: Coordinator, tally: Tally) -> None:
    asker = Asker(coordinator)
    with Participant("tally", coordinator.url, tally):
        _, session = coordinator.joined()
        for seq, id in enumerate(["s%/1/do", "s%/1/undo", "s%/3/do", "sx/1/do", "S%/1/do", "plain"], 1):
            prepare(session, seq, id)
            session.send("commit", seq)
            assert session.next() == ("ack", seq)
        prepare(session, 8, "s%/2/do")
        prepare(session, 9, "s%/4/do")
        session.send("abort", 9)
        for question, expected in [
            (("s%/", "", 500), "s%/1/do=DONE s%/1/undo=DONE s%/2/do=IN_DOUBT s%/3/do=DONE"),
            (("s%/", "s%/1/do", 2), "s%/1/undo=DONE s%/2/do=IN_DOUBT"),
            (("", "s%/2/do", 500), "s%/3/do=DONE sx/1/do=DONE"),
            (("", "", 2), "S%/1/do=DONE s%/1/do=DONE"),
            (("none", "", 500), ""),
        ]:
            asker.ask(session, *question)
            assert asker.answer() == expected


def test_a_commit_that_is_being_retried_is_not_left_out(coordinator: Coordinator, tmp_path: Path) -> None:
    class Failing(Tally):
        failures = 0

        def apply(self, db: sqlite3.Connection, branch: Branch) -> None:
            self.failures += 1
            if self.failures <= 2:
                raise sqlite3.OperationalError("not now")

    asker = Asker(coordinator)
    with Participant("tally", coordinator.url, Failing(tmp_path / "tally.db")):
        _, session = coordinator.joined()
        prepare(session, 1, "s/1/do")
        session.send("commit", 1)
        asker.ask(session)
        assert asker.answer() == "s/1/do=DONE"


def test_a_resource_that_cannot_tell_says_so(
    coordinator: Coordinator, tally: Tally, monkeypatch: pytest.MonkeyPatch
) -> None:
    def exits(*_: object) -> None:
        raise SystemExit("no store")

    asker = Asker(coordinator)
    with Participant("tally", coordinator.url, tally):
        _, session = coordinator.joined()
        for method, said in [(exits, "no store"), (Resource.committed_ids, "does not list its commits")]:
            monkeypatch.setattr(Tally, "committed_ids", method)
            asker.ask(session)
            assert said in asker.answer()


def test_a_service_lists_its_barrier_and_not_what_is_uncommitted(coordinator: Coordinator, tmp_path: Path) -> None:
    asker, path, answered = Asker(coordinator), tmp_path / "shop #1.db", threading.Event()
    sqlite3.connect(path).execute("CREATE TABLE effect (key)").connection.close()

    def act(tx: sqlite3.Connection, action: Action) -> Any:
        if action.operation == b"slow":
            answered.wait(WAIT_S)
        return action_service.act(tx, action)

    operations = ["ok", "refuse", "accept", "commit", "panic"]
    actions = [Action(key=f"s/{step}/do", operation=text.encode()) for step, text in enumerate(operations, 1)]
    actions += [Action(key="s/6/do", cancel=True), Action(key="s/1/undo", operation=b"back", undoes="s/1/do")]
    asker.to_service.put(action_pb2.ServeActionsResponse(actions=[*actions, Action(key="t/1/do")]))
    question = pb.HistoryQuestion(number=7, prefix="s/", limit=500)
    slow = Action(key="s/7/do", operation=b"slow")
    asker.to_service.put(action_pb2.ServeActionsResponse(actions=[slow], questions=[question]))
    service = Service("shop", coordinator.url, path, act)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(service.run)
        try:
            done = "s/1/do=DONEok s/1/undo=DONEback"
            assert asker.answer() == f"{done} s/2/do=REFUSED s/3/do=ACCEPTED s/4/do=UNKNOWN s/6/do=CANCELLED"
            answered.set()
            asker.ask(None, "", "s/6/do", 1)
            assert asker.answer() == "s/7/do=DONEslow"
        finally:
            answered.set()
            service.stop()
        running.result(WAIT_S)
