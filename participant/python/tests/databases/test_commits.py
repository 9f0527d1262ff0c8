"""Transactions commit on each driver, take effect once per key, and mix with a ledger, events and sagas."""

from __future__ import annotations

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from uuid import uuid4

import grpc
import psycopg
import pytest
from covenant.ledger.v1 import ledger_pb2 as ledger
from covenant.v1 import event_pb2, event_pb2_grpc, saga_pb2, transaction_pb2, types_pb2
from psycopg.rows import dict_row
from psycopg_pool import ConnectionPool
from pymysql.cursors import SSDictCursor
from scripted import TIMEOUT_S, Reply, Scripted, eventually, fail, refuse

import covenant_client
from covenant_sql import (
    Aborted,
    AlreadyDone,
    Conflict,
    Covenant,
    Done,
    Heuristic,
    Transaction,
    Unknown,
)
from covenant_sql._core.branch import base as _branch

from .shop import BOTH, COORDINATOR, ORDERS, by_url, engines, insert, items, mysql, prepared, sql


def transfer(amount: int) -> bytes:
    sides = (("alice", ledger.DIRECTION_DEBIT), ("bob", ledger.DIRECTION_CREDIT))
    legs = [ledger.Leg(account=account, direction=direction, amount=amount, currency="THB") for account, direction in sides]
    return ledger.Operation(legs=legs).SerializeToString()


def test_both_commit_or_neither(covenant: Covenant) -> None:
    for item, databases in enumerate([BOTH, ("orders",), ("stock",)]):
        with covenant.transaction() as tx:
            insert(tx, item, databases)
        with pytest.raises(ZeroDivisionError), covenant.transaction() as undone:
            insert(undone, 9, databases)
            raise ZeroDivisionError
    assert (items(), prepared(), tx.pending) == ([[0, 1], [0, 2]], 0, ())


def test_only_what_needs_two_phases_reaches_the_coordinator(proxy: Scripted, monkeypatch: Any) -> None:
    monkeypatch.setattr("covenant_sql._core.protocol.directory.RENEWAL_PAUSE_S", 600)
    covenant = by_url(proxy.url)
    with covenant.transaction(key="alone") as tx:
        insert(tx, 1, ("orders",))
    assert not proxy.requests["Execute"]
    with covenant.transaction() as tx:
        tx.connection("orders").execute("SELECT 1")
        insert(tx, 2, ("stock",))
    with covenant.transaction() as tx:
        # Its command tag does not show that it wrote.
        tx.connection("orders").execute("WITH new AS (INSERT INTO item VALUES (3)) SELECT 1")
        insert(tx, 3, ("stock",))
    with covenant.transaction() as tx:
        tx.connection("orders").execute("SELECT 1")
        tx.emit("Looked")
    assert [b"orders" in request for request in proxy.requests["Execute"]] == [False, True, True]
    assert (items(), len(proxy.requests["GetDatabase"])) == ([[1, 3], [2, 3]], 2)


def test_connections_keep_their_own_settings() -> None:
    def configure(connection: psycopg.Connection[Any]) -> None:
        connection.isolation_level, connection.row_factory = psycopg.IsolationLevel.SERIALIZABLE, dict_row

    stock = engines()["stock"]
    with stock.connect() as outside:
        outside.exec_driver_sql("SET SESSION wait_timeout = 777, innodb_lock_wait_timeout = 77")
    with ConnectionPool(ORDERS, min_size=1, configure=configure, open=True) as pool:
        with Covenant(COORDINATOR, {"orders": pool, "stock": stock}, keys_in="orders").transaction(key="k") as tx:
            insert(tx, 1)
            assert list(tx.connection("orders").execute("SHOW transaction_isolation")) == [
                {"transaction_isolation": "serializable"}
            ]
        with pool.connection() as connection, stock.connect() as outside:
            assert not connection.autocommit and "commit" not in vars(connection)
            assert outside.exec_driver_sql("SELECT @@wait_timeout, @@innodb_lock_wait_timeout").one() == (777, 77)
        assert not pool.get_stats().get("returns_bad")
    unbuffered = Covenant(COORDINATOR, {"stock": lambda: mysql(cursorclass=SSDictCursor)}, keys_in="stock")
    assert unbuffered.run("k", lambda tx: list(tx.connection("stock").execute("SELECT id FROM item"))).value == [{"id": 1}]


def test_a_branch_works_through_pgbouncer() -> None:
    covenant = Covenant(COORDINATOR, {"orders": os.environ["POOLED_ORDERS_URL"], "stock": mysql}, keys_in="orders")
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda item: covenant.run(str(item), lambda tx: insert(tx, item)), range(8)))
    assert items() == [list(range(8))] * 2


def test_a_ledger_and_an_event_commit_with_the_sql_or_not_at_all(covenant: Covenant) -> None:
    kind = f"Paid{uuid4().hex}"
    with pytest.raises(Aborted, match="INSUFFICIENT_FUNDS"), covenant.transaction() as tx:
        insert(tx, 1)
        tx.operation("ledger-a", transfer(10**12))
        tx.emit(kind, {"id": 1})
    assert not prepared()
    with covenant.transaction(key="order-2") as tx:
        insert(tx, 2)
        tx.operation("ledger-a", transfer(1))
        tx.emit(kind, {"id": 2})
    with grpc.insecure_channel(COORDINATOR.removeprefix("http://")) as channel:
        request = event_pb2.SubscribeRequest(consumer=kind, filter=event_pb2.EventFilter(types=[kind]))
        frames = event_pb2_grpc.EventServiceStub(channel).Subscribe(request, timeout=TIMEOUT_S)
        event = next(one.event for frame in frames for one in frame.events)
    assert (event.subject, event.data, items()) == ("order-2", b'{"id":2}', [[2], [2]])
    shown = covenant_client.Client(COORDINATOR).get(tx.id).view
    assert [branch.participant for branch in shown.branches] == ["ledger-a", "orders", "stock"]


def test_the_client_runs_transactions_and_sagas() -> None:
    client, name = covenant_client.Client(COORDINATOR), uuid4().hex
    transaction = covenant_client.Transaction(name, {"ledger-a": transfer(1)})
    assert isinstance(client.abort(name, created=transaction.created), covenant_client.Aborted)
    assert isinstance(client.execute(transaction), covenant_client.Aborted)
    assert isinstance(
        client.execute(covenant_client.Transaction(f"{name}-2", transaction.branches)), covenant_client.Committed
    )
    for amount, state in ((1, saga_pb2.SAGA_STATE_COMPLETED), (10**12, saga_pb2.SAGA_STATE_COMPENSATED)):
        work = saga_pb2.StepWork(branches=[saga_pb2.StepBranch(participant="ledger-a", operation=transfer(amount))])
        step = saga_pb2.SagaStep(name="pay", kind=saga_pb2.STEP_KIND_PIVOT, forward=work)
        client.start_saga(f"{name}-s{amount}", covenant_client.SagaDefinition(name="pay", steps=[step]))
        assert client.wait_for_saga(f"{name}-s{amount}", timeout=TIMEOUT_S).state == state
    with pytest.raises(covenant_client.Refused):
        client.cancel_saga(f"{name}-s1", "too late")


@pytest.mark.parametrize("keys_in", BOTH)
def test_concurrent_runs_of_a_key_take_effect_once(keys_in: str) -> None:
    covenant, key = by_url(keys_in=keys_in), "o'rder\\%s \u00e9"
    with ThreadPoolExecutor(4) as threads:
        results = list(threads.map(lambda item: covenant.run(key, lambda tx: insert(tx, item)), range(4)))
    (first,) = [done for done in results if not done.already_done]
    assert items() == [[first.value]] * 2 and {done.transaction_id for done in results} == {first.transaction_id}
    with pytest.raises(AlreadyDone, match=first.transaction_id), covenant.transaction(key=key):
        pytest.fail("the block ran")


def lose_answers(proxy: Scripted) -> None:
    def lose(request: bytes, context: grpc.ServicerContext) -> bytes:
        proxy.forward("Execute")(request, context)
        return fail(grpc.StatusCode.UNIMPLEMENTED)(request, context)

    proxy.play("Execute", lose)


def test_the_coordinator_is_asked_about_a_run_that_the_key_has_settled(proxy: Scripted) -> None:
    def changed(**fields: Any) -> Reply:
        def reply(request: bytes, context: grpc.ServicerContext) -> bytes:
            answer = transaction_pb2.GetTransactionResponse.FromString(proxy.forward("GetTransaction")(request, context))
            answer.transaction.MergeFrom(types_pb2.Transaction(**fields))
            return answer.SerializeToString()

        return reply

    covenant = by_url(proxy.url)
    lose_answers(proxy)
    done = covenant.run("k", lambda tx: insert(tx, 1))
    assert done == Done(1, False, done.transaction_id, ())
    for reply in (changed(heuristic=types_pb2.HEURISTIC_HAZARD), changed(outcome=types_pb2.OUTCOME_ABORTED)):
        proxy.play("GetTransaction", reply)
        with pytest.raises(Heuristic) as raised:
            covenant.run(uuid4().hex, lambda tx: tx.emit("Paid"))
        assert raised.value.transaction_id.encode() in proxy.requests["Execute"][-1]


def test_a_lost_answer_is_settled_by_the_key(proxy: Scripted) -> None:
    covenant = by_url(proxy.url)
    lose_answers(proxy)
    proxy.play("GetTransaction", fail(grpc.StatusCode.UNIMPLEMENTED))
    done = covenant.run("k", lambda tx: insert(tx, 1))
    assert done == Done(1, False, done.transaction_id, ("stock",)) and items() == [[1], [1]]
    # This one never arrives. Its branches stay until the sweep, and the next run waits for that.
    proxy.play("Execute", fail(grpc.StatusCode.UNIMPLEMENTED), proxy.forward("Execute"))
    with pytest.raises(Unknown):
        covenant.run("l", lambda tx: insert(tx, 3), timeout=4, runs=1)
    assert covenant.run("l", lambda tx: insert(tx, 2)).value == 2
    assert items() == [[1, 2], [1, 2]]


@pytest.mark.parametrize("keys_in", BOTH)
def test_a_key_that_another_run_holds_is_unknown_whatever_fails_next(keys_in: str) -> None:
    connections = [mysql() if keys_in == "stock" else psycopg.connect(ORDERS)]
    once = Covenant(COORDINATOR, {keys_in: connections.pop}, keys_in=keys_in)
    with by_url(keys_in=keys_in).transaction(key="k"), ThreadPoolExecutor() as threads:
        error = threads.submit(lambda: once.run("k", lambda _: None, runs=2, lock_timeout=1)).exception()
    assert isinstance(error, Unknown) and error.code == "KEY_IN_USE"


@pytest.mark.parametrize("keys_in", BOTH)
def test_a_wait_for_a_key_that_the_deadline_ends_is_unknown(keys_in: str, monkeypatch: Any) -> None:
    covenant = by_url(keys_in=keys_in)
    with covenant.transaction(key="k"), monkeypatch.context() as patch:
        patch.setattr(_branch, "GRACE_S", 0.1)
        # MariaDB rounds its own timeout up, so with half a second the library's comes first.
        waiting = covenant.transaction(key="k", timeout=2.5, lock_timeout=30, independent=True)
        with pytest.raises(Unknown, match="KEY_IN_USE"), waiting:
            pytest.fail("the block ran")


@pytest.mark.parametrize("database", BOTH)
def test_a_deadlock_is_a_conflict_and_run_repeats_it(database: str) -> None:
    covenant, both_hold_one = by_url(), threading.Barrier(2, timeout=TIMEOUT_S)
    sql(database, "INSERT INTO item (id) VALUES (0), (1)")
    seen: list[Transaction] = []

    def cross(tx: Transaction, first: int) -> None:
        seen.append(tx)
        is_first_run = len(seen) <= 2
        if database == "orders":
            # The agent does not recognise the branch then, so only PostgreSQL can choose a victim.
            tx.connection(database).execute("SET LOCAL application_name = ''")
        tx.connection(database).execute("UPDATE item SET n = n + 1 WHERE id = %s", [first])
        if is_first_run:
            both_hold_one.wait()
        tx.connection(database).execute("UPDATE item SET n = n + 1 WHERE id = %s", [1 - first])

    with ThreadPoolExecutor() as threads:
        once = [threads.submit(covenant.run, None, lambda tx, at=at: cross(tx, at), runs=1) for at in (0, 1)]
        assert {type(job.exception()) for job in once} == {Conflict, type(None)}
        seen.clear()
        list(threads.map(lambda at: covenant.run(None, lambda tx: cross(tx, at)), (0, 1)))
    assert sql(database, "SELECT n FROM item") == [(3,), (3,)]


def test_branches_are_rolled_back_at_once_if_nothing_ran(proxy: Scripted) -> None:
    covenant = by_url(proxy.url, call_timeout=3)
    proxy.play("Execute", refuse(grpc.StatusCode.RESOURCE_EXHAUSTED, "TOO_MANY"))
    with pytest.raises(Aborted, match="TOO_MANY"), covenant.transaction() as tx:
        insert(tx, 1)
    assert not prepared()
    proxy.stop()
    eventually(lambda: covenant._setup.calls.link._current[0].result()._is_retired)
    with pytest.raises(Aborted, match="COORDINATOR_UNREACHABLE"), covenant.transaction() as tx:
        insert(tx, 1)
    assert (items(), prepared()) == ([[], []], 0)


# A pooler reports the loss of its own connection with the class 08.
@pytest.mark.parametrize("end", ["PERFORM pg_terminate_backend(pg_backend_pid())", "RAISE protocol_violation"])
def test_a_connection_that_breaks_in_a_commit_alone_is_unknown(covenant: Covenant, end: str) -> None:
    body = f"BEGIN {end}; PERFORM pg_sleep(9); END"
    sql("orders", f"CREATE OR REPLACE FUNCTION die() RETURNS trigger LANGUAGE plpgsql AS '{body}'")
    with pytest.raises(Unknown), covenant.transaction() as tx:
        trigger = "CREATE CONSTRAINT TRIGGER die AFTER INSERT ON item INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION die()"
        tx.connection("orders").execute(trigger)
        insert(tx, 1, ("orders",))
    assert covenant.run(None, lambda tx: insert(tx, 2)).value == 2


@pytest.mark.parametrize("key", [None, "order-1"])
def test_run_repeats_a_conflict_that_the_block_raises_itself(key):
    conflicts = [Conflict("CONFLICT", "a service has answered 409")] * 2

    def work(tx):
        insert(tx, len(conflicts))
        if conflicts:
            raise conflicts.pop()

    by_url().run(key, work)
    assert items() == [[0], [0]]
