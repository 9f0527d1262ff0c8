"""The caller's side, against a scripted coordinator. Each test runs with the blocking client and with that for asyncio."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest
from covenant.v1 import event_pb2, saga_pb2
from covenant.v1 import transaction_pb2 as pb
from covenant.v1 import types_pb2 as types
from grpc import StatusCode as Code
from scripted import TIMEOUT_S, Reply, Scripted, answer, eventually, fail, refuse, unused_port

import covenant_client as c

T = c.Transaction("T", {"bank": b"1"}, trace=c.TraceContext(parent="00-ab-cd-01"), vote_timeout=2)
SHORT_S = 0.4
SENT_S = 4
"""For a call that must be sent before its timeout ends, also on a busy machine."""
Connect = Callable[[str], Any]


class InLoop:
    """Runs each call of an AsyncClient in an event loop of its own."""

    def __init__(self, url: str) -> None:
        self.client = c.AsyncClient(url)

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments, **named: asyncio.run(getattr(self.client, name)(*arguments, **named))


@pytest.fixture(params=[c.Client, InLoop])
def connect(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def server() -> Iterator[Scripted]:
    server = Scripted()
    yield server
    server.stop()


def says(outcome: Any, **fields: Any) -> Reply:
    return answer(pb.ExecuteResponse(transaction=types.Transaction(outcome=outcome, **fields)))


COMMITTED = says(types.OUTCOME_COMMITTED)


def test_every_outcome_has_its_type_and_none_is_true_or_false(connect: Connect, server: Scripted) -> None:
    client = connect(server.url)
    kinds = [c.Unknown, c.Committed, c.Aborted, c.InProgress, c.Unknown, c.NotFound, c.Expired, c.Unknown]
    for number, kind in enumerate(kinds):
        for method in ("Execute", "GetTransaction", "AbortTransaction"):
            server.play(method, says(number))
        outcomes = [client.execute(T), client.get("T"), client.abort("T", created=T.created)]
        assert [type(outcome) for outcome in outcomes] == [kind] * 3
        with pytest.raises(TypeError):
            bool(outcomes[0])
    sent = pb.ExecuteRequest.FromString(server.requests["Execute"][0])
    assert (sent.trace.parent, sent.timeout.seconds, sent.created.ToMilliseconds()) == ("00-ab-cd-01", 2, T.created)


def test_presumed_commit_is_asked_for_in_the_metadata(connect: Connect, server: Scripted) -> None:
    def echo(request: bytes, context: Any) -> bytes:
        is_asked = ("covenant-presumption", "commit") in context.invocation_metadata()
        used = types.PRESUMPTION_COMMIT if is_asked else types.PRESUMPTION_ABORT
        return says(types.OUTCOME_COMMITTED, presumption=used)(request, context)

    server.play("Execute", echo)
    client = connect(server.url)
    assert client.execute(replace(T, presume_commit=True)).view.presumption == types.PRESUMPTION_COMMIT
    assert client.execute(T).view.presumption == types.PRESUMPTION_ABORT


def test_the_same_request_is_repeated_until_it_is_answered(connect: Connect, server: Scripted) -> None:
    server.play("Execute", refuse(Code.UNAVAILABLE, "DRAINING"), fail(), refuse(Code.RESOURCE_EXHAUSTED, "FULL"), COMMITTED)
    assert isinstance(connect(server.url).execute(T), c.Committed)
    assert len(server.requests["Execute"]) == 4 and len(set(server.requests["Execute"])) == 1


def test_only_a_missing_connection_is_never_sent(connect: Connect, server: Scripted) -> None:
    with unused_port() as reserved, pytest.raises(c.NeverSent, match="nothing was sent"):
        connect(f"http://127.0.0.1:{reserved.getsockname()[1]}").execute(T, timeout=SHORT_S)
    client = connect(server.url)
    server.play("GetTransaction", says(types.OUTCOME_NOT_FOUND))
    for reply in (fail(), fail(Code.UNIMPLEMENTED), refuse(Code.INVALID_ARGUMENT, "BAD", domain="proxy")):
        client.get("T")
        server.play("Execute", reply)
        assert isinstance(client.execute(T, timeout=SENT_S), c.Unknown)


def test_a_connection_that_broke_between_calls_is_not_used(server: Scripted) -> None:
    client = c.Client(server.url)
    server.play("Execute", COMMITTED)
    client.execute(T)
    server.stop()
    eventually(lambda: client._calls.link._current[0].result()._is_retired)
    with pytest.raises(c.NeverSent):
        client.execute(T, timeout=SHORT_S)


def test_a_server_that_dies_with_the_request_leaves_it_unknown(connect: Connect, server: Scripted) -> None:
    ended = threading.Event()

    def die(*_: object) -> bytes:
        threading.Thread(target=server.stop).start()
        ended.wait(TIMEOUT_S)
        return b""

    server.play("Execute", die)
    assert isinstance(connect(server.url).execute(T, timeout=SENT_S), c.Unknown)
    ended.set()


def test_a_refusal_is_definite_only_if_no_send_may_have_run(connect: Connect, server: Scripted) -> None:
    client, refusal = connect(server.url), refuse(Code.FAILED_PRECONDITION, "PARTICIPANT_UNKNOWN", participant="bank")
    server.play("Execute", refuse(Code.UNAVAILABLE, "DRAINING"), refusal)
    with pytest.raises(c.Refused) as raised:
        client.execute(T)
    assert (raised.value.reason, raised.value.metadata) == ("PARTICIPANT_UNKNOWN", {"participant": "bank"})
    server.play("Execute", fail(), refusal)
    assert "PARTICIPANT_UNKNOWN" in client.execute(T).why


def test_the_last_look_accepts_only_the_outcome_of_this_content(connect: Connect, server: Scripted) -> None:
    client = connect(server.url)
    server.play("GetTransaction", COMMITTED)
    server.play("Execute", fail(), refuse(Code.INVALID_ARGUMENT, "BAD"), COMMITTED)
    assert isinstance(client.execute(replace(T, wait_until_completed=True)), c.Committed)
    assert pb.ExecuteRequest.FromString(server.requests["Execute"][-1]).wait == pb.WAIT_DECIDED
    server.play("Execute", fail(), refuse(Code.INVALID_ARGUMENT, "BAD"), refuse(Code.ALREADY_EXISTS, "ID_REUSED"))
    assert isinstance(client.execute(T), c.Unknown)


def test_events_are_not_sent_to_a_coordinator_that_would_drop_them(connect: Connect, server: Scripted) -> None:
    client, transaction = connect(server.url), replace(T, events=[c.Event(type="A", subject="b")])
    server.play("Execute", COMMITTED)
    with pytest.raises(c.WrongServer):
        client.execute(transaction)
    assert not server.requests["Execute"]
    server.play("GetFeed", answer(event_pb2.GetFeedResponse()))
    assert isinstance(client.execute(transaction), c.Committed)
    assert pb.ExecuteRequest.FromString(server.requests["Execute"][0]).events[0].type == "A"


def test_a_standby_leads_to_the_owner(connect: Connect, server: Scripted) -> None:
    standby = Scripted()
    not_owner = refuse(Code.UNAVAILABLE, "NOT_OWNER", owner=server.url)
    for method, reply in (("Execute", not_owner), ("Find", not_owner), ("Check", lambda *_: b"\x08\x02")):
        standby.play(method, reply)
    server.play("Check", lambda *_: b"\x08\x01")
    server.play("Execute", COMMITTED)
    with unused_port() as reserved:
        for url in (standby.url, f"http://127.0.0.1:{reserved.getsockname()[1]},{standby.url}"):
            assert isinstance(connect(url).execute(T), c.Committed)
    standby.stop()


def test_sagas_are_started_awaited_and_cancelled(
    connect: Connect, server: Scripted, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = connect(server.url)
    running, stuck = (
        answer(saga_pb2.GetSagaResponse(saga=c.Saga(state=state)))
        for state in (saga_pb2.SAGA_STATE_RUNNING, saga_pb2.SAGA_STATE_STUCK)
    )
    server.play("StartSaga", fail(), running)
    client.start_saga("S", c.SagaDefinition(name="order"))
    assert len(set(server.requests["StartSaga"])) == 1
    server.play("GetSaga", running, fail(), running, stuck)
    assert client.wait_for_saga("S").state == saga_pb2.SAGA_STATE_STUCK
    server.play("GetSaga", running)
    monkeypatch.setattr("covenant_client.calls.LAST_LOOK_S", TIMEOUT_S)
    assert client.wait_for_saga("S", timeout=SENT_S).state == saga_pb2.SAGA_STATE_RUNNING
    server.play("CancelSaga", fail(), refuse(Code.FAILED_PRECONDITION, "PAST_PIVOT"))
    with pytest.raises(c.Unanswered):
        client.cancel_saga("S")
    with pytest.raises(c.Refused):
        client.cancel_saga("S")


def test_a_process_that_was_forked_after_a_call_gets_an_error(server: Scripted, monkeypatch: pytest.MonkeyPatch) -> None:
    client = c.Client(server.url)
    server.play("Execute", COMMITTED)
    client.execute(T)
    monkeypatch.setattr("os.getpid", lambda: 0)
    with pytest.raises(c.NeverSent, match="after the fork"):
        client.execute(T)


def test_sizes_out_of_bounds_are_not_sent(server: Scripted) -> None:
    client = c.Client(server.url)
    for transaction, bound in [
        (replace(T, id="x" * 129), "128"),
        (replace(T, branches={}), "1 to 128"),
        (replace(T, branches={"bank": bytes(32769)}), "32768"),
        (replace(T, branches={str(number): bytes(32768) for number in range(33)}), "1048576"),
        (replace(T, events=[c.Event(type="A")]), "subject"),
        (replace(T, vote_timeout=61), "60"),
    ]:
        with pytest.raises(ValueError, match=bound):
            client.execute(transaction)
    with pytest.raises(ValueError, match="timeout"):
        client.get("T", timeout=float("nan"))
