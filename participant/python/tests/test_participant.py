"""The loop and its sessions, against a coordinator that the test plays over a real socket."""

from __future__ import annotations

import queue
import sqlite3
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from uuid import UUID

import grpc
import pytest
from covenant.v1 import participant_pb2 as pb
from covenant.v1 import participant_pb2_grpc
from test_sqlite import Tally, branch

from covenant_base.limits import MAX_FRAME_BYTES
from covenant_participant import Branch, Decision, Event, Floor, No, Operator, Participant, Refused, sqlite, wire
from covenant_participant.effects import Say

LINEAGE = UUID(int=7)
WAIT_S = 20.0
BY = Operator("nok", "the coordinator's disk is gone")


class Session:
    """One stream of a participant, as the coordinator sees it."""

    def __init__(self) -> None:
        self.answers: queue.Queue[pb.JoinResponse | None] = queue.Queue()
        self.frames: queue.Queue[pb.JoinRequest | None] = queue.Queue()
        self.waiting: list[pb.ParticipantMessage] = []

    def welcome(self, version: int = 1) -> None:
        welcome = pb.Welcome(protocol_version=version, lineage=wire.lineage(LINEAGE), max_frame_bytes=1 << 20)
        welcome.incarnation.counter = 1
        self.answers.put(pb.JoinResponse(welcome=welcome, position=5))

    def send(self, kind: str, seq: int, operation: bytes = b"1", position: int = 0) -> None:
        message = pb.CoordinatorMessage(xid=wire.xid(branch(seq).xid))
        getattr(message, kind).SetInParent()
        if kind == "prepare":
            message.prepare.CopyFrom(pb.Prepare(transaction_id=f"T{seq}", operation=operation))
        self.answers.put(pb.JoinResponse(messages=[message], position=position))

    def next(self) -> tuple[str, int]:
        """The kind and the number of the next message, other than one that a timer sends or repeats."""
        while (said := self._any())[0] in ("inquiry", "report"):
            pass
        return said

    def hears(self, kind: str, seq: int) -> None:
        """Expects an inquiry or a report, perhaps after others."""
        while (said := self._any()) != (kind, seq):
            assert said[0] in ("inquiry", "report"), said

    def _any(self) -> tuple[str, int]:
        while not self.waiting:
            frame = self.frames.get(timeout=WAIT_S)
            assert frame is not None, "the participant ended the session"
            self.waiting += frame.messages
        message = self.waiting.pop(0)
        kind = message.WhichOneof("content")
        if kind == "vote":
            kind = pb.VoteKind.Name(message.vote.kind)
        return str(kind), message.xid.seq


class Coordinator(participant_pb2_grpc.ParticipantServiceServicer):
    def __init__(self) -> None:
        self.server = grpc.server(ThreadPoolExecutor(8))
        participant_pb2_grpc.add_ParticipantServiceServicer_to_server(self, self.server)
        self.url = f"http://127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()
        self.sessions: queue.Queue[tuple[pb.Hello, Session]] = queue.Queue()

    def Join(self, requests: Iterator[pb.JoinRequest], context: grpc.ServicerContext) -> Iterator[pb.JoinResponse]:
        session = Session()
        # A thread that still waits for answers after the stream has ended would keep the process from exiting.
        context.add_callback(lambda: session.answers.put(None))
        self.sessions.put((next(requests).hello, session))

        def read() -> None:
            try:
                for frame in requests:
                    session.frames.put(frame)
            except grpc.RpcError:
                pass
            session.frames.put(None)
            # A real coordinator ends its side too. Otherwise every participant that stops would wait for that.
            session.answers.put(None)

        self.pool.submit(read)
        while (answer := session.answers.get()) is not None:
            yield answer

    pool = ThreadPoolExecutor(8)

    def joined(self, version: int = 1) -> tuple[pb.Hello, Session]:
        hello, session = self.sessions.get(timeout=WAIT_S)
        session.welcome(version)
        return hello, session


def test_it_votes_acknowledges_and_after_a_lost_session_asks_and_says_what_it_has_seen(
    coordinator: Coordinator, tally: Tally
) -> None:
    with Participant("tally", coordinator.url, tally) as participant:
        first, session = coordinator.joined()
        assert (first.name, first.connection, list(first.protocol_versions)) == ("tally", 1, [1])
        session.send("prepare", 1)
        session.send("prepare", 2, b"9")
        session.send("prepare", 3, b"0")
        votes = [session.next() for _ in range(3)]
        assert votes == [("VOTE_KIND_YES", 1), ("VOTE_KIND_NO", 2), ("VOTE_KIND_READ_ONLY", 3)]
        session.send("commit", 1)
        assert session.next() == ("ack", 1) and tally.sums() == (0, 1)
        session.send("prepare", 4, position=40)
        assert session.next() == ("VOTE_KIND_YES", 4)
        session.send("commit", 99)
        assert session.next() == ("lost_state", 99)
        session.answers.put(None)
        second, session = coordinator.joined()
        assert second.connection > first.connection and second.incarnation == first.incarnation
        assert [(seen.position, seen.promised.seq) for seen in second.positions] == [(40, 5)]
        session.hears("inquiry", 4)
        session.send("abort", 4)
        session.send("commit", 1)
        assert session.next() == ("ack", 1) and tally.sums() == (0, 1)
        assert participant.in_doubt() == []


@pytest.mark.parametrize(("failures", "first"), [(1, ("ack", 1)), (1_000, ("VOTE_KIND_YES", 2))])
def test_rc8_a_prepare_waits_for_a_commit_that_is_retried_but_not_for_ever(
    coordinator: Coordinator, tmp_path: Path, failures: int, first: tuple[str, int]
) -> None:
    class Failing(Tally):
        left = failures

        def apply(self, db: sqlite3.Connection, branch: Branch) -> None:
            self.left -= 1
            if self.left >= 0:
                raise sqlite3.OperationalError("not now")
            super().apply(db, branch)

    with Participant("tally", coordinator.url, Failing(tmp_path / "tally.db")):
        _, session = coordinator.joined()
        session.send("prepare", 1)
        assert session.next() == ("VOTE_KIND_YES", 1)
        session.send("commit", 1)
        session.send("prepare", 2)
        assert session.next() == first
        if failures == 1:
            assert session.next() == ("VOTE_KIND_YES", 2)


def test_a_session_without_a_welcome_that_it_knows_is_left_and_reconnected(coordinator: Coordinator, tally: Tally) -> None:
    with Participant("tally", coordinator.url, tally) as participant:
        coordinator.joined(version=2)
        _, session = coordinator.sessions.get(timeout=WAIT_S)
        assert participant.wait_joined(0) == "the coordinator chose protocol version 2, not 1"
        session.welcome()
        assert participant.wait_joined(WAIT_S) is None


def test_an_operator_decides_without_a_coordinator_and_the_report_follows(coordinator: Coordinator, tally: Tally) -> None:
    with Participant("tally", coordinator.url, tally) as participant:
        _, session = coordinator.joined()
        session.send("prepare", 1)
        assert session.next() == ("VOTE_KIND_YES", 1)
        session.answers.put(None)
        # This session gets no Welcome, so the participant drops it before the operator's question times out.
        coordinator.sessions.get(timeout=WAIT_S)
        participant.resolve(branch(1).xid, Decision.COMMIT, BY)
        assert tally.sums() == (0, 1)
        with pytest.raises(Refused, match="only a prepared branch"):
            participant.resolve(branch(1).xid, Decision.ABORT, BY)
        _, session = coordinator.joined()
        session.hears("report", 1)
        session.send("forget", 1)
        assert session.next() == ("forget_ack", 1)


def test_an_operator_decides_what_a_joined_coordinator_does_not_know(coordinator: Coordinator, tally: Tally) -> None:
    with Participant("tally", coordinator.url, tally) as participant, ThreadPoolExecutor(1) as operator:
        _, session = coordinator.joined()
        session.send("prepare", 1)
        assert session.next() == ("VOTE_KIND_YES", 1)
        asked = operator.submit(participant.resolve, branch(1).xid, Decision.ABORT, BY)
        while not asked.done():
            session.send("unknown", 1)
            wait([asked], timeout=0.05)
        assert asked.result() is None
        assert [branch.state for branch in participant.branches()] == ["HEURISTIC_ABORT"]


def test_what_is_prepared_stays_so_when_it_leaves_and_its_next_start_asks(
    coordinator: Coordinator, tally: Tally, caplog: pytest.LogCaptureFixture
) -> None:
    with Participant("tally", coordinator.url, tally):
        before, session = coordinator.joined()
        session.send("prepare", 1)
        assert session.next() == ("VOTE_KIND_YES", 1)
    tally.close()
    with Participant("tally", coordinator.url, Tally(tally.path)) as participant:
        assert [kept.transaction_id for kept in participant.recovered.in_doubt] == ["T1"]
        after, session = coordinator.joined()
        assert after.lineage == before.lineage and after.incarnation.counter == before.incarnation.counter + 1
        session.hears("inquiry", 1)
        assert "IN_DOUBT_TOO_LONG" not in caplog.text, "the doubt is as old as this start"


def test_a_name_and_an_address_that_are_none_are_refused(tally: Tally) -> None:
    for name, url in (("led ger", "http://127.0.0.1:1"), ("", "http://127.0.0.1:1"), ("tally", "127.0.0.1:7400")):
        with pytest.raises(ValueError, match="is not"):
            Participant(name, url, tally)


def test_a_code_that_is_none_is_said_in_the_detail_and_texts_are_cut() -> None:
    (frame,) = wire.frames([Say("vote", branch(1).xid, No("sold out", "é" * 600))], MAX_FRAME_BYTES)
    reason = frame.messages[0].vote.reason
    assert reason.code == "INVALID_REASON_CODE" and reason.detail.startswith('"sold out" is not a valid code for a NO: é')
    assert len(reason.detail.encode()) <= wire.MAX_DETAIL_BYTES
    many = [Say("inquiry", branch(seq).xid) for seq in range(100)]
    frames = list(wire.frames(many, 1000))
    assert len(frames) > 1 and all(frame.ByteSize() <= 1000 for frame in frames)
    assert [message.xid.seq for frame in frames for message in frame.messages] == list(range(100))


def test_a_busy_database_delays_the_start_and_a_commit_and_ends_nothing(
    coordinator: Coordinator, tally: Tally, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def wait_until_logged(words: str) -> None:
        until = time.monotonic() + WAIT_S
        while words not in caplog.text:
            assert time.monotonic() < until, caplog.text
            time.sleep(0.01)

    monkeypatch.setattr(sqlite, "BUSY_TIMEOUT_S", 0.3)
    other = sqlite3.connect(tally.path, isolation_level=None)
    other.executescript("PRAGMA journal_mode=WAL; CREATE TABLE other (x); BEGIN IMMEDIATE")
    starting = coordinator.pool.submit(Participant, "tally", coordinator.url, tally)
    wait_until_logged("waiting for a transaction")
    other.execute("ROLLBACK")
    with starting.result(WAIT_S) as participant:
        _, session = coordinator.joined()
        session.send("prepare", 1)
        assert session.next() == ("VOTE_KIND_YES", 1)
        other.execute("BEGIN IMMEDIATE")
        tally.floor(LINEAGE, Floor(1, 1), [branch(2).xid] * sqlite.FLOOR_TOMBSTONES)
        session.send("commit", 1)
        wait_until_logged("STORE_BUSY")
        for asked in (coordinator.pool.submit(participant.in_doubt), coordinator.pool.submit(participant.branches)):
            with pytest.raises(RuntimeError, match="the store is busy"):
                asked.result(WAIT_S)
        other.execute("ROLLBACK")
        assert session.next() == ("ack", 1) and tally.sums() == (0, 1)
        assert participant.branches() == []


@pytest.mark.parametrize(("subject", "why"), [("", "subject has 0 bytes"), ("a", "too old")])
def test_a_yes_whose_events_cannot_go_is_a_no(
    coordinator: Coordinator, tally: Tally, monkeypatch: pytest.MonkeyPatch, subject: str, why: str
) -> None:
    monkeypatch.setattr(tally, "vote_events", lambda *_: [Event(type="Counted", subject=subject)])
    with Participant("tally", coordinator.url, tally) as participant:
        _, session = coordinator.joined()
        session.send("prepare", 1)
        frame = session.frames.get(timeout=WAIT_S)
        assert frame is not None
        no, question = frame.messages
        assert no.vote.reason.code == "INVALID_EVENTS" and why in no.vote.reason.detail
        assert question.HasField("inquiry") and len(participant.in_doubt()) == 1
