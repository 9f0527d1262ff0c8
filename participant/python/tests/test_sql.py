"""The formats of SQL branches, and the rules that need no database, against a scripted coordinator."""

from __future__ import annotations

import logging
import re
import socket
import subprocess
import sys
import threading
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from covenant.v1 import database_pb2 as db
from covenant.v1 import event_pb2
from covenant.v1 import transaction_pb2 as pb
from covenant.v1 import types_pb2 as types
from grpc import StatusCode as Code
from scripted import Reply, Scripted, answer, eventually, fail, refuse

from covenant_client import waiting
from covenant_client.values import timestamp
from covenant_sql import (
    Aborted,
    Covenant,
    Error,
    Heuristic,
    Misuse,
    SetupError,
    Transaction,
    Unknown,
    effect_of,
    reason_of,
)
from covenant_sql._core.protocol import directory as _directory
from covenant_sql._core.protocol import formats as _formats
from covenant_sql._core.text.statements import ending_in

LINES = (Path(__file__).parents[3] / "proto/agent/vectors.txt").read_text().splitlines()
VECTOR = dict(line.split(" = ") for line in LINES if " = " in line and not line.startswith("#"))
WHOLE = _formats.Global(VECTOR["transaction_id"], int(VECTOR["created"]), int(VECTOR["deadline"]), VECTOR["log"])
HIGH, LOW = int(WHOLE.log[:16], 16), int(WHOLE.log[16:], 16)


def described(low: int = LOW) -> Reply:
    return answer(db.GetDatabaseResponse(log=types.Lineage(high=HIGH, low=low), now=timestamp(WHOLE.created)))


def says(outcome: Any, low: int = LOW, **fields: Any) -> Reply:
    view = types.Transaction(outcome=outcome, xid=types.Xid(lineage_high=HIGH, lineage_low=low), **fields)
    return answer(pb.ExecuteResponse(transaction=view))


@pytest.fixture
def server() -> Iterator[Scripted]:
    server = Scripted()
    server.play("GetDatabase", described())
    server.play("GetFeed", answer(event_pb2.GetFeedResponse()))
    server.play("ReleaseBranches", answer(db.ReleaseBranchesResponse()))
    server.play("AbandonTransaction", answer(db.AbandonTransactionResponse()))
    yield server
    server.stop()


@pytest.fixture
def covenant(server: Scripted) -> Covenant:
    return Covenant(server.url, {"orders": object}, call_timeout=2)


def call(tx: Transaction, **others: bytes) -> None:
    """Adds the receipt of a service with one branch in stock."""
    begun = tx.call()
    read = _formats.read_context(begun.context)
    assert read
    operations = {"stock": read[0].write_list([read[1][:12]]), **others}
    branches = [pb.Branch(participant=name, operation=operation) for name, operation in operations.items()]
    begun.accept(_formats.write_receipt(db.Receipt(child=read[1], branches=branches)))


def test_every_format_is_the_shared_vector() -> None:
    xa_id, numbers = WHOLE.xa_id(VECTOR["database"], VECTOR["number"]), [VECTOR["number"], "f" * 12]
    assert (str(xa_id), xa_id.for_postgres(), xa_id.for_mysql()) == (VECTOR["xa_id"], VECTOR["postgres"], VECTOR["mysql"])
    assert _formats.label_of(WHOLE) == VECTOR["label"]
    assert WHOLE.write_list(numbers).decode() == VECTOR["list"] and WHOLE.read_list(VECTOR["list"].encode()) == numbers
    listed, long = VECTOR["list"].encode(), {"a": VECTOR["list"].encode().ljust(4090, b"0")}
    assert _formats.with_key(listed, VECTOR["key"]).decode() == VECTOR["list_with_key"]
    assert _formats.with_early({"a": listed, "b": b"1"}) == {"a": VECTOR["early_list"].encode(), "b": b"1"}
    assert _formats.with_early(long) == long
    word = {"a": _formats.write_attestation(1798279200123, VECTOR["attest_role"], VECTOR["attest_row"].encode())}
    assert _formats.with_attestations({"a": VECTOR["early_list"].encode()}, word) == {"a": VECTOR["attested_list"].encode()}
    for no_room in ({"a": listed}, {"a": long["a"] + b" early"}):
        assert _formats.with_attestations(no_room, word) == no_room
    assert WHOLE.write_context(VECTOR["child"]) == VECTOR["context"]
    assert _formats.read_context(VECTOR["context"]) == (WHOLE, VECTOR["child"])
    event = types.Event(type="OrderPlaced", subject="order-17", data=b'{"id":"??>"}')
    branch = pb.Branch(participant="orders", operation=WHOLE.write_list(numbers))
    receipt = db.Receipt(child=VECTOR["child"], branches=[branch], events=[event])
    assert _formats.write_receipt(receipt) == VECTOR["receipt"] and _formats.read_receipt(VECTOR["receipt"]) == receipt


def test_no_other_spelling_is_read() -> None:
    for old, new in [("a", "A"), ("0", "'"), (" 17", " 017"), (" ", "  "), ("1 ", "2 "), ("77", "77\n")]:
        assert _formats.read_context(new.join(VECTOR["context"].rsplit(old, 1))) is None, new
    for wrong in (VECTOR["list"][:-1], VECTOR["list"][:-26], VECTOR["list"].replace("/1", "/2"), " 00000000002a"):
        assert WHOLE.read_list(wrong.encode()) is None
    for wrong in ("", "a", VECTOR["receipt"] + "=", VECTOR["receipt"][:-4], VECTOR["receipt"] * 40):
        assert _formats.read_receipt(wrong) is None


def test_only_statements_that_end_the_transaction_are_found() -> None:
    function = "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END"
    harmless = ["", "ROLLBACK TO a", "rollback work to a", "-- commit it\nSELECT 1", "PREPARE p AS SELECT 1", function]
    harmless += ["SELECT ';COMMIT', 1 AS \";end\"", r"SELECT E'\';COMMIT'", r"SELECT '\'", "SELECT 1 AS a$$", "SELECT $1"]
    harmless += [
        "DO $a$ BEGIN PERFORM $$;$$; END $a$",
        "/* /* */ ;COMMIT */ SELECT 1",
        "CREATE PROCEDURE p() BEGIN ATOMIC END",
    ]
    for text in harmless:
        assert ending_in(text) is None, text
        for ending in ("COMMIT", "\n end;", "Rollback work", "/**/abort", "PREPARE TRANSACTION 'x'", "commit and chain"):
            assert ending_in(f"{text};{ending}; SELECT '$$'"), (text, ending)
    assert ending_in(r"SELECT '\''; COMMIT; SELECT ''", has_escapes=True) == "COMMIT"


def test_a_job_runs_once_if_no_thread_can_be_started(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse_to_start(_: object) -> None:
        raise RuntimeError("can't start new thread")

    runs: list[int] = []
    with ThreadPoolExecutor(1) as workers:
        monkeypatch.setattr(waiting, "_workers", workers)
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", refuse_to_start)
            waiting.in_thread(lambda: runs.append(1)).result(0)
        waiting.in_thread(lambda: runs.append(2)).result()
    assert runs == [1, 2]


def test_no_driver_is_imported_before_it_is_used() -> None:
    drivers = {"psycopg", "psycopg2", "pymysql", "MySQLdb", "sqlalchemy", "httpx"}
    code = f"import sys, covenant_sql.asgi, covenant_sql.wsgi; print({drivers} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"


@pytest.mark.parametrize(
    ("replies", "kind", "releases"),
    [
        ([says(types.OUTCOME_ABORTED)], Aborted, True),
        ([refuse(Code.FAILED_PRECONDITION, "NOT_RUN")], Aborted, True),
        ([fail(), refuse(Code.FAILED_PRECONDITION, "NOT_RUN")], Unknown, False),
        ([says(types.OUTCOME_ABORTED, low=7)], Unknown, False),
        ([says(types.OUTCOME_COMMITTED, low=7)], Unknown, False),
        ([says(types.OUTCOME_EXPIRED)], Unknown, False),
        ([says(types.OUTCOME_IN_PROGRESS)], Unknown, False),
        ([says(types.OUTCOME_COMMITTED, heuristic=types.HEURISTIC_HAZARD)], Heuristic, False),
        ([says(types.OUTCOME_ABORTED, heuristic=types.HEURISTIC_COMMIT)], Heuristic, False),
    ],
)
def test_branches_are_released_only_after_a_certain_abort(
    server: Scripted, covenant: Covenant, replies: list[Reply], kind: type[Exception], releases: bool
) -> None:
    server.play("Execute", *replies)
    with pytest.raises(kind) as raised, covenant.transaction() as tx:
        call(tx)
    covenant.close()
    assert isinstance(raised.value, Aborted) == bool(server.requests["ReleaseBranches"]) == releases
    assert bool(server.requests["AbandonTransaction"]) == ("NOT_RUN: the coordinator ran nothing" in str(raised.value))


def test_a_commit_merges_lists_and_names_what_is_not_visible_yet(server: Scripted, covenant: Covenant) -> None:
    slow = types.BranchStatus(participant="stock", state=types.BRANCH_STATE_COMMITTING)
    server.play("Execute", says(types.OUTCOME_COMMITTED, branches=[slow]))
    with covenant.transaction() as tx:
        call(tx)
        call(tx, bank=b"1")
        tx.emit("Paid", {"n": 1})
    sent = pb.ExecuteRequest.FromString(server.requests["Execute"][0])
    assert (tx.pending, sent.wait, len(sent.branches[0].operation.split())) == (("stock",), pb.WAIT_COMPLETED, 8)
    assert sent.events[0] == types.Event(type="Paid", subject=tx.id, content_type="application/json", data=b'{"n":1}')
    # The vector's time is not this machine's.
    assert abs(sent.created.ToMilliseconds() - WHOLE.created) < 20_000


def test_work_that_cannot_be_named_fails_the_transaction(server: Scripted, covenant: Covenant) -> None:
    with pytest.raises(Aborted, match="already has an operation for bank"), covenant.transaction() as tx:
        tx.operation("bank", b"1")
        call(tx, bank=b"2")
    with pytest.raises(Misuse, match="33 branches in stock"), covenant.transaction() as tx:
        for _ in range(33):
            call(tx)
    with pytest.raises(Aborted, match="RECEIPT_MISSING"), covenant.transaction() as tx, pytest.raises(Aborted):
        tx.call().accept(VECTOR["receipt"])
    with pytest.raises(Aborted, match="CALL_OPEN"), covenant.transaction() as tx:
        tx.call()
    with pytest.raises(Misuse, match="NO_BRANCH"), covenant.transaction() as tx:
        tx.emit("Paid")
    with pytest.raises(Misuse, match="JSON"), covenant.transaction() as tx, pytest.raises(Misuse):
        tx.emit("Paid", object())
    with pytest.raises(Misuse, match="NESTED"), covenant.transaction(), covenant.transaction():
        pass
    with pytest.raises(Misuse, match="only inside its block"):
        covenant.transaction().connection("orders")
    eventually(lambda: len(server.requests["ReleaseBranches"]) == 3)
    assert not server.requests["Execute"]


def test_run_asks_again_and_repeats_after_another_log(server: Scripted, covenant: Covenant, monkeypatch: Any) -> None:
    monkeypatch.setattr(_directory, "RENEWAL_PAUSE_S", 60)
    server.play("GetDatabase", described(7), described())
    server.play("Execute", refuse(Code.FAILED_PRECONDITION, "OTHER_LOG"), says(types.OUTCOME_COMMITTED))
    covenant.run(None, call)
    assert len({pb.ExecuteRequest.FromString(one).transaction_id for one in server.requests["Execute"]}) == 2
    server.play("Execute", says(types.OUTCOME_UNKNOWN))
    with pytest.raises(Unknown):
        covenant.run(None, call)
    assert (len(server.requests["GetDatabase"]), len(server.requests["Execute"])) == (2, 3)


def test_an_old_answer_serves_if_it_cannot_be_renewed(server: Scripted, covenant: Covenant, monkeypatch: Any) -> None:
    server.play("GetDatabase", described(), fail(Code.UNIMPLEMENTED))
    server.play("Execute", says(types.OUTCOME_COMMITTED))
    for pause_s in (0, 60, 60):
        monkeypatch.setattr(_directory, "RENEWAL_PAUSE_S", pause_s)
        covenant.run(None, call)
    assert len(server.requests["GetDatabase"]) == 2


def test_a_service_refuses_a_bad_context_and_signs_an_empty_receipt(covenant: Covenant) -> None:
    for whole, code in [
        (WHOLE._replace(id="x"), "BAD_CONTEXT"),
        (WHOLE._replace(deadline=WHOLE.created + 60_001), "BAD_CONTEXT"),
        (WHOLE._replace(created=WHOLE.created + 900_000, deadline=WHOLE.created + 901_000), "BAD_CONTEXT"),
        (WHOLE._replace(created=WHOLE.created - 9, deadline=WHOLE.created - 1), "DEADLINE_EXCEEDED"),
        (WHOLE._replace(log="0" * 32), "OTHER_LOG"),
    ]:
        with pytest.raises((Misuse, Aborted), match=code), covenant.join(whole.write_context(VECTOR["child"])):
            pass
    with covenant.join(VECTOR["context"]) as tx:
        assert covenant.current() is tx
    assert (_formats.read_receipt(tx.receipt), covenant.current()) == (db.Receipt(child=VECTOR["child"]), None)


def test_no_error_has_a_part_of_a_malformed_password(caplog: pytest.LogCaptureFixture) -> None:
    def quoting() -> None:
        raise OSError("failed to resolve host 'Zr8wm@127.0.0.1'")

    caplog.set_level(logging.DEBUG)
    # Nothing listens on a port that is only bound.
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{closed.getsockname()[1]}"
        passwords = [f"{start}{sign}Zr8wm" for start in ("Xk3vq", "73519") for sign in "@/#?%: ["]
        urls = [f"{scheme}://shop:{password}@{place}/db" for scheme in ("postgres", "mysql") for password in passwords]
        cases = [(f"http://{place}", source) for source in [*urls, "postgres://shop:Xk3vq/db", quoting]]
        for coordinator, source in [*cases, (urls[0], object), (f"http://shop:Xk3vq@{place}", object)]:
            with pytest.raises((SetupError, Aborted)) as raised, Covenant(coordinator, {"db": source}).transaction() as tx:
                tx.connection("db")
            said = "".join(traceback.format_exception(raised.value)) + repr(raised.value.__context__) + caplog.text
            assert not re.search("xk3vq|73519|zr8wm", said, re.IGNORECASE), source


def test_any_error_has_a_reason_and_an_effect(server: Scripted, covenant: Covenant) -> None:
    for reply, result in [
        (says(types.OUTCOME_ABORTED, reason=types.AbortReason(code="SOLD_OUT")), ("SOLD_OUT", "nothing")),
        (says(types.OUTCOME_ABORTED, reason=types.AbortReason(code="BRANCH_NOT_PREPARED")), ("HEURISTIC", "partial")),
        (says(types.OUTCOME_ABORTED, reason=types.AbortReason(code="KEY_LOST")), ("KEY_LOST", "partial")),
        (says(types.OUTCOME_EXPIRED), ("UNKNOWN", "unknown")),
    ]:
        server.play("Execute", reply)
        with pytest.raises(Error) as raised:
            covenant.run(None, call)
        (wrapper := RuntimeError()).__cause__ = raised.value
        assert (raised.value.reason, raised.value.effect) == (reason_of(wrapper), effect_of(wrapper)) == result
    assert (reason_of(KeyError()), effect_of(KeyError())) == ("", "nothing")


def test_a_bad_set_up_is_refused_without_its_password(server: Scripted, covenant: Covenant) -> None:
    for source in ("mysql://a:sesame@h/db?ssl=1", "mysql://a:sesame@h:x/db", "postgres://a:sesame@h/?x", "a:sesame@h", 7):
        with pytest.raises(SetupError) as raised:
            Covenant(server.url, {"orders": source})
        assert "sesame" not in str(raised.value) and not raised.value.__cause__
    with pytest.raises(SetupError, match="keys_in"):
        Covenant(server.url, {"orders": object}, keys_in="stock")
    with pytest.raises(SetupError, match="keys_in"), covenant.transaction(key="k"):
        pass
    for key in ("", "\0", "\ud800", "\u00e9" * 128):
        with pytest.raises(Misuse, match="255 bytes"), covenant.transaction(key=key):
            pass
    with pytest.raises(Misuse, match="at least"):
        covenant.transaction(timeout=0)
    with pytest.raises(SetupError, match="psycopg 3 or PyMySQL"), covenant.transaction() as tx:
        tx.connection("orders")


def test_an_argument_of_the_wrong_type_is_named(covenant: Covenant) -> None:
    good: dict[str, Any] = {"coordinator": "http://127.0.0.1:1", "databases": {"orders": object}}
    wrong: list[dict[str, Any]] = [{"coordinator": None}, {"databases": ["orders"]}, {"databases": {None: object}}]
    for argument in (*wrong, {"keys_in": ["orders"]}, {"call_timeout": "5"}):
        with pytest.raises(SetupError, match=r"BAD_ARGUMENT.*has the type"):
            Covenant(**good | argument)
    for name in ("timeout", "lock_timeout", "runs"):
        option: dict[str, Any] = {name: "5"}
        with pytest.raises(Misuse, match=r"BAD_ARGUMENT.*'5'"):
            covenant.run(None, print, **option)
