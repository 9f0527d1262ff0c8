"""The rules of nested transactions and deadlocks that need no database, against a scripted coordinator."""

from __future__ import annotations

import asyncio
import base64
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from contextvars import copy_context
from typing import Any

import pytest
import test_sql
from covenant.v1 import database_pb2 as db
from covenant.v1 import lock_pb2 as lock
from covenant.v1 import transaction_pb2 as pb
from covenant.v1 import types_pb2 as types
from scripted import Reply, Scripted, answer, eventually, fail
from test_sql import VECTOR, WHOLE, says

from covenant_client.waiting import ASYNCIO
from covenant_sql import Aborted, Call, Conflict, Covenant, Deadlock, Misuse, Transaction, runner
from covenant_sql._core.branch.scope import Scope
from covenant_sql._core.branch.state import State
from covenant_sql._core.protocol import formats as _formats
from covenant_sql._core.transaction.work import Work

server, covenant = test_sql.server, test_sql.covenant


@pytest.fixture(autouse=True)
def commits(server: Scripted) -> None:
    server.play("Execute", says(types.OUTCOME_COMMITTED))


def accept(call: Call, database: str, nodes: Sequence[db.TreeNode] = ()) -> None:
    read = _formats.read_context(call.context)
    assert read
    branch = pb.Branch(participant=database, operation=read[0].write_list([read[1][:12]]))
    call.accept(_formats.write_receipt(db.Receipt(child=read[1], branches=[branch], tree=db.Tree(nodes=nodes))))


def committed(server: Scripted) -> tuple[list[str], list[str], db.Tree]:
    """The participants, the events and the tree of the last commit."""
    sent = pb.ExecuteRequest.FromString(server.requests["Execute"][-1])
    text = b"".join(branch.operation.partition(b" tree:")[2].removesuffix(b" early") for branch in sent.branches)
    tree = db.Tree.FromString(base64.urlsafe_b64decode(text + b"=="))
    return sorted(branch.participant for branch in sent.branches), [event.type for event in sent.events], tree


def released(server: Scripted) -> list[str]:
    requests = map(db.ReleaseBranchesRequest.FromString, server.requests["ReleaseBranches"])
    return sorted(branch.participant for request in requests for branch in request.branches)


def victim(length: int = 2) -> Reply:
    return answer(lock.GetDeadlockResponse(deadlock=lock.Deadlock(length=length, description="a waits for b")))


def test_the_tree_is_the_shared_vector() -> None:
    root, work = Scope(), Work()
    flight = Scope(root, "flight")
    root.participants, flight.events = {"orders"}, 1
    flight.add_call("airline/book", db.Tree(nodes=[db.TreeNode(participants=["seats"])]))
    root.add_child(flight)
    work.numbers = {"seats": ["f" * 12], "orders": [VECTOR["number"], "f" * 12]}
    lists = work.branches(WHOLE, root.tree())
    assert lists == {"orders": f"{VECTOR['list']} {VECTOR['tree']}".encode(), "seats": WHOLE.write_list(["f" * 12])}
    # These lists leave no room for it.
    work.numbers = {f"d{number}": ["f" * 12] for number in range(46)}
    assert work.branches(WHOLE, root.tree()) == work.branches(WHOLE)


def test_an_abort_undoes_the_work_of_a_child_and_its_children(server: Scripted, covenant: Covenant) -> None:
    with covenant.transaction() as tx:
        tx.emit("First")
        with suppress(ZeroDivisionError), tx.nested("lost"):
            with tx.nested("provisional"):
                tx.operation("bank", b"1")
                tx.emit("Lost")
                accept(tx.call(), "red")
            raise ZeroDivisionError
        assert released(server) == ["red"]
        with tx.nested("\u00e9" * 31 + "x\u00e9") as child:
            assert covenant.current() is child
            tx.operation("bank", b"2")
            tx.emit("Kept")
            accept(tx.call("air/book"), "blue", [db.TreeNode(), db.TreeNode(depth=1, name="inner")])
        accept(tx.call("odd"), "green", [db.TreeNode(depth=2**32 - 1)])
    participants, events, tree = committed(server)
    assert (participants, events, released(server)) == (["bank", "blue", "green"], ["First", "Kept"], ["red"])
    assert [(node.depth, node.name, node.call, list(node.participants), node.events) for node in tree.nodes] == [
        (0, "", False, [], 1),
        (1, "\u00e9" * 31 + "x", False, ["bank"], 1),
        (2, "air/book", True, [], 0),
        (3, "inner", False, [], 0),
        (1, "odd", True, [], 0),
    ]


def test_work_follows_the_thread_or_the_handle(server: Scripted, covenant: Covenant) -> None:
    with covenant.transaction() as tx, ThreadPoolExecutor(1) as threads:
        early, of_parent = tx.call(), copy_context()
        with suppress(ZeroDivisionError), tx.nested() as child:
            accept(early, "early")
            accept(threads.submit(tx.call).result(), "hotel")
            threads.submit(of_parent.run, tx.emit, "Kept").result()
            threads.submit(child.emit, "ByHandle").result()
            threads.submit((of_child := copy_context()).run, tx.emit, "ByContext").result()
            late, never_ends = tx.call(), tx.call()
            raise ZeroDivisionError
        for use in (lambda: accept(late, "late"), child.call, lambda: of_child.run(tx.emit, "Late"), tx.nested().call):
            with pytest.raises(Misuse, match="ENDED"):
                use()
    covenant.close()
    assert never_ends and (*committed(server)[:2], released(server)) == (["early", "hotel"], ["Kept"], ["late"])


def test_a_child_with_open_work_is_aborted_alone(server: Scripted, covenant: Covenant) -> None:
    with covenant.transaction() as tx, ThreadPoolExecutor(1) as threads:
        with pytest.raises(Aborted, match="CALL_OPEN"), tx.nested():
            tx.emit("Lost")
            tx.call()
        with pytest.raises(Aborted, match="CHILD_OPEN"), tx.nested() as child:
            inner = threads.submit(child.nested().__enter__).result()
            accept(inner.call(), "red")
        with pytest.raises(Misuse, match="ENDED"):
            threads.submit(inner.__exit__, None, None, None).result()
        with tx.nested():
            accept(tx.call(), "blue")
    assert (*committed(server)[:2], released(server)) == (["blue"], [], ["red"])


def test_no_child_undoes_a_misuse_or_a_missing_receipt(server: Scripted, covenant: Covenant) -> None:
    with pytest.raises(Aborted, match="RECEIPT_MISSING"), covenant.transaction() as tx, suppress(Aborted), tx.nested():
        tx.call().accept(None)
    with pytest.raises(Misuse, match="CHILD_OPEN"), covenant.transaction() as tx, suppress(Misuse), tx.nested():  # noqa: SIM117
        with ThreadPoolExecutor(1) as threads:
            threads.submit(tx.nested().__enter__).result()
    with pytest.raises(Aborted, match="CHILD_OPEN"), covenant.transaction() as tx, ThreadPoolExecutor(1) as threads:
        accept(threads.submit(tx.nested().__enter__).result().call(), "red")
    depths = []
    with pytest.raises(Misuse, match="at most 16"), covenant.transaction() as tx, suppress(Misuse), ExitStack() as stack:
        for depth in range(1, 18):
            stack.enter_context(tx.nested())
            depths.append(depth)
    eventually(lambda: released(server) == ["red"])
    assert depths[-1] == 16 and not server.requests["Execute"]


def test_a_tree_never_fails_a_commit_or_a_receipt(server: Scripted, covenant: Covenant) -> None:
    with covenant.transaction() as tx:
        accept(tx.call(), "blue")
        for number in range(400):
            with tx.nested(str(number)):
                pass
    tree = committed(server)[2]
    assert 1010 < tree.ByteSize() <= 1024 and len(tree.nodes) + tree.omitted == 402 and tree.nodes[2].name == "0"
    for size, nodes in ((0, 2), (4400, 0)):
        with covenant.join(VECTOR["context"]) as tx, tx.nested("x" * 64):
            tx.emit("Large", bytes(size))
        receipt = _formats.read_receipt(tx.receipt)
        assert receipt and (len(receipt.events), len(receipt.tree.nodes)) == (1, nodes)


def test_a_victim_keeps_its_age_and_is_repeated_fifty_times(server: Scripted, covenant: Covenant, monkeypatch: Any) -> None:
    monkeypatch.setattr(runner, "MAX_DEADLOCK_PAUSE_S", 0.001)
    ids: list[str] = []

    def block(tx: Transaction) -> None:
        ids.append(tx.id)
        accept(tx.call(), "blue")
        assert len(released(server)) == len(ids) - 1
        tx.call().drop()
        raise ZeroDivisionError

    server.play("GetDeadlock", victim())
    before = time.time()
    with pytest.raises(Deadlock, match="DEADLOCK: a waits for b") as raised:
        covenant.run(None, block, runs=1)
    assert isinstance(raised.value, Conflict) and raised.value.transaction_id == ids[-1]
    assert len(set(ids)) == 51 and len({id[20:] for id in ids}) == 1
    assert before - 0.001 <= int(ids[0][20:], 16) / 1000 <= time.time()
    for reply, kind in [
        (victim(1), Deadlock),
        (answer(lock.GetDeadlockResponse()), ZeroDivisionError),
        (fail(), ZeroDivisionError),
    ]:
        server.play("GetDeadlock", reply)
        with pytest.raises(kind):
            covenant.run(None, block)
        covenant.close()
    assert len(ids) == 54


def test_a_task_that_is_cancelled_while_it_asks_may_be_a_victim() -> None:
    async def cancelled(*_: object) -> None:
        raise asyncio.CancelledError

    state = State("T", 1, cancelled)
    state.is_global = True
    state.suspect_deadlock()
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(state.find_deadlock(ASYNCIO))
    assert type(state.failure) is Conflict


def test_a_commit_may_be_the_victim(server: Scripted, covenant: Covenant) -> None:
    aborted = says(types.OUTCOME_ABORTED, reason=types.AbortReason(code="DEADLOCK", detail="from the vote"))
    server.play("Execute", aborted, aborted, says(types.OUTCOME_COMMITTED))
    server.play("GetDeadlock", answer(lock.GetDeadlockResponse()), victim())
    with pytest.raises(Deadlock, match="DEADLOCK: from the vote"), covenant.transaction() as tx:
        tx.operation("bank", b"1")
    covenant.run(None, lambda tx: tx.operation("bank", b"1"), runs=1)
    assert len(server.requests["Execute"]) == 3
