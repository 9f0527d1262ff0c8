"""A child fails alone, and the databases hold exactly the work of those whose ancestors all committed."""

from __future__ import annotations

import asyncio
import itertools
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import httpx
import pytest
from psycopg import OperationalError
from scripted import eventually
from sqlalchemy import event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import create_async_engine

from covenant_client.waiting import BLOCKING, block
from covenant_sql import Aborted, AsyncCovenant, Conflict, Covenant, Misuse, Transaction, asgi
from covenant_sql._core.mysql.branch import MysqlBranch
from covenant_sql.httpx import AsyncTransport

from .shop import BOTH, COORDINATOR, ORDERS, STOCK, by_url, engine_url, engines, insert, items, mysql, prepared, sql
from .test_bad_input import DRIVER_ERRORS, refused
from .test_sessions import Item


@pytest.fixture
def with_engines() -> Iterator[Covenant]:
    made = engines()
    yield Covenant(COORDINATOR, made)
    for engine in made.values():
        engine.dispose()


def test_a_child_waits_for_the_announcement_that_another_threads_call_causes(
    with_engines: Covenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    announce, has_begun = MysqlBranch.announce, threading.Event()

    async def slowly(branch: MysqlBranch) -> None:
        has_begun.set()
        eventually(lambda: tx._core._nesting)
        await announce(branch)

    with ThreadPoolExecutor(1) as threads, with_engines.transaction() as tx:
        insert(tx, 1, ("stock",))
        with monkeypatch.context() as patch:
            patch.setattr(MysqlBranch, "announce", slowly)
            call = threads.submit(lambda: block(tx._core.become_global(BLOCKING)))
            assert has_begun.wait(20)
        with tx.nested("child"):
            insert(tx, 2, ("stock",))
        call.result()
    assert items() == [[], [1, 2]]


def test_random_trees_commit_what_the_model_says(with_engines: Covenant) -> None:
    numbers, dice, expected = itertools.count(1), random.Random(34), set()

    def play(tx: Transaction, depth: int) -> set[tuple[str, int]]:
        kept = set()
        for _ in range(dice.randrange(1, 5)):
            kind, database, item = dice.randrange(5), dice.choice(BOTH), next(numbers)
            if kind < 3 and depth < 4:
                with suppress(ZeroDivisionError, IntegrityError, *DRIVER_ERRORS):
                    with tx.nested():
                        below = play(tx, depth + 1)
                    kept |= below
                continue
            if kind % 2:
                insert(tx, item, (database,))
            else:
                tx.session(database).add(Item(id=item))
            kept.add((database, item))
        match dice.randrange(8 if depth else 24):
            case 0:
                raise ZeroDivisionError
            case 1:
                insert(tx, 0, (dice.choice(BOTH),))
            case 2 if depth:
                # The flush at the child's end fails.
                tx.session(dice.choice(BOTH)).add(Item(id=0))
        return kept

    for database in BOTH:
        sql(database, "INSERT INTO item (id) VALUES (0)")
    for _ in range(15):
        with suppress(ZeroDivisionError, *DRIVER_ERRORS):
            expected |= with_engines.run(None, lambda tx: play(tx, 0)).value or set()
    assert len(expected) > 30
    assert items() == [[0, *sorted(item for name, item in expected if name == database)] for database in BOTH]


@pytest.mark.parametrize("database", BOTH)
def test_a_failed_statement_fails_only_its_child(covenant: Covenant, database: str) -> None:
    with covenant.transaction() as tx:
        insert(tx, 1)
        connection = tx.connection(database)
        with pytest.raises(Aborted, match="STATEMENT_FAILED"), tx.nested(), suppress(*DRIVER_ERRORS):
            insert(tx, 2)
            connection.execute("INSERT INTO item (id) VALUES (NULL)")
        with pytest.raises(Aborted, match="executemany"), tx.nested(), suppress(UnicodeError):
            connection.cursor().executemany("INSERT INTO item (id) SELECT %s", [["3"], ["\ud800"]])
        with tx.nested():
            insert(tx, 4)
        assert items() == [[], []]
    assert items() == [[1, 4], [1, 4]]


@pytest.mark.parametrize("database", BOTH)
def test_a_lock_timeout_fails_only_its_child(database: str) -> None:
    with by_url().transaction() as holder:
        insert(holder, 1, (database,))
        with by_url().transaction(lock_timeout=0.05, independent=True) as tx:
            with pytest.raises(Conflict), tx.nested():
                insert(tx, 1, (database,))
            insert(tx, 2, (database,))
    assert items()[BOTH.index(database)] == [1, 2]


def test_a_commit_behind_the_drivers_back_in_a_child_is_a_partial_effect(covenant: Covenant) -> None:
    with pytest.raises(Misuse, match="may have taken effect"), covenant.transaction() as tx:
        insert(tx, 1)
        with suppress(Misuse), tx.nested():
            tx.connection("orders").pgconn.exec_(b"COMMIT")
    assert items() == [[1], []]


@pytest.mark.parametrize("commit", [b"COMMIT", b"COMMIT AND CHAIN"])
@pytest.mark.parametrize(
    "then", ["SELECT 1", "SELECT 1 / 0", ZeroDivisionError(), "DO 'BEGIN RAISE deadlock_detected; END'"]
)
def test_no_error_of_a_child_hides_its_partial_effect(covenant: Covenant, commit: bytes, then: str | Exception) -> None:
    def block(tx: Transaction) -> None:
        with tx.nested():
            insert(tx, 1)
            tx.connection("orders").pgconn.exec_(commit)
            if isinstance(then, Exception):
                raise then
            tx.connection("orders").execute(then)

    with pytest.raises(Misuse, match="may have taken effect"):
        covenant.run(None, block)
    assert items() == [[1], []]


def test_no_child_undoes_a_statement_that_would_commit_by_itself(covenant: Covenant) -> None:
    with refused(covenant, Misuse, "ENDED_BY_APPLICATION") as tx:
        insert(tx, 1)
        with suppress(Misuse), tx.nested():
            tx.connection("stock").execute("COMMIT")


@pytest.mark.parametrize("database", BOTH)
def test_a_breach_of_the_rules_fails_the_whole(covenant: Covenant, database: str) -> None:
    with refused(covenant, Misuse, "CHILD_OPEN") as tx, ThreadPoolExecutor(1) as threads:
        connection = tx.connection(database)
        with suppress(Misuse), tx.nested():
            threads.submit(connection.execute, "INSERT INTO item (id) VALUES (1)").result()
    with refused(covenant, Aborted, "STATEMENT_FAILED") as tx:
        insert(tx, 1)
        with suppress(*DRIVER_ERRORS):
            tx.connection(database).execute("UPDATE item SET nonsense = 1")
        with suppress(Aborted), tx.nested():
            pytest.fail("the child began")
    # PostgreSQL answers in the same way after a COMMIT AND CHAIN.
    kind, said = (Misuse, "may have taken effect") if database == "orders" else (Aborted, "DATABASE_ERROR")
    with refused(covenant, kind, said) as tx:
        insert(tx, 1)
        tx.connection(database).execute("SAVEPOINT older")
        with suppress(ZeroDivisionError), tx.nested():
            tx.connection(database).execute("RELEASE SAVEPOINT older")
            raise ZeroDivisionError


@pytest.mark.parametrize("database", BOTH)
def test_a_session_forgets_an_aborted_child(with_engines: Covenant, database: str) -> None:
    committed = []
    with with_engines.transaction() as tx:
        session = tx.session(database)
        event.listen(session, "after_commit", lambda _: committed.append(items()[BOTH.index(database)]))
        session.add_all([Item(id=1), deleted := Item(id=2)])
        with suppress(ZeroDivisionError), tx.nested():
            with tx.nested():
                session.add(flushed := Item(id=3))
                session.delete(deleted)
            session.execute(text("INSERT INTO item (id) VALUES (4)"))
            loaded = session.get(Item, 4)
            session.begin_nested()
            session.add(pending := Item(id=5))
            raise ZeroDivisionError
        assert loaded and (flushed in session, pending in session, deleted in session) == (False, False, True)
        assert session.get(Item, 4) is None
        with pytest.raises(Aborted, match="ROLLED_BACK"), tx.nested(), suppress(IntegrityError), session:
            session.execute(text("INSERT INTO item (id) VALUES (6)"))
            session.add(Item(id=6))
            session.flush()
        with tx.nested(), session:
            session.add(Item(id=7))
    with with_engines.transaction() as tx, suppress(ZeroDivisionError), tx.session(database).begin_nested():
        with tx.nested():
            insert(tx, 8, (database,))
        raise ZeroDivisionError
    assert [items()[BOTH.index(database)]] == committed == [[1, 2, 7]]


async def cancel_in_its_sleep(task: asyncio.Task[None]) -> None:
    # PostgreSQL ignores a cancellation that arrives before it has read the statement.
    sleeping = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND strpos(query, 'pg_sleep(30)') > 0"
    await asyncio.to_thread(eventually, lambda: sql("orders", sleeping))
    task.cancel()
    await task


def test_a_task_of_the_parent_goes_on_beside_children() -> None:
    service = AsyncCovenant(COORDINATOR, {"stock": STOCK})

    async def handler(scope: Any, _: Any, send: Any) -> None:
        tx = service.current()
        assert tx
        async with tx.nested():
            await (await tx.connection("stock")).execute("INSERT INTO item (id) VALUES (%s)", [scope["path"][1:]])
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body"})

    async def main() -> None:
        engine = create_async_engine(engine_url("orders"), pool_size=1, max_overflow=0)
        covenant = AsyncCovenant(COORDINATOR, {"orders": engine, "stock": mysql})
        transport = AsyncTransport(httpx.ASGITransport(asgi.Middleware(handler, service)))
        async with covenant.transaction(timeout=60) as tx, httpx.AsyncClient(transport=transport) as client:
            # The task first runs when the child is open.
            hotel = asyncio.create_task(client.post("http://hotel/1"))
            with pytest.raises(IntegrityError):
                async with tx.nested():
                    await asyncio.gather(hotel, client.post("http://airline/2"))
                    await (await tx.connection("stock")).execute("INSERT INTO item (id) VALUES (3)")
                    (session := await tx.session("orders")).add(Item(id=3))
                    await session.flush()
                    session.expunge_all()
                    session.add(Item(id=3))
            await asyncio.to_thread(eventually, lambda: prepared() == 1)
            session.add(Item(id=4))

            async def slow() -> None:
                async with tx.nested():
                    session.add(Item(id=5))
                    await session.flush()
                    await (await tx.connection("orders")).execute("SELECT pg_sleep(30)")

            with pytest.raises(asyncio.CancelledError):
                await cancel_in_its_sleep(asyncio.create_task(slow()))
        await engine.dispose()

    asyncio.run(main())
    assert items() == [[4], [1]]


def test_a_task_of_the_parent_whose_cancellation_ends_the_connection_aborts_it() -> None:
    end = "PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(9)"
    statement = f"DO 'BEGIN PERFORM pg_sleep(30); EXCEPTION WHEN query_canceled THEN {end}; END'"

    async def main() -> None:
        async with AsyncCovenant(COORDINATOR, {"orders": ORDERS, "stock": STOCK}).transaction(timeout=60) as tx:
            for database in BOTH:
                await (await tx.connection(database)).execute("INSERT INTO item (id) VALUES (1)")

            async def slow() -> None:
                async with tx.nested():
                    await (await tx.connection("orders")).execute(statement)

            # Which of the two is raised depends on psycopg's version.
            with pytest.raises((asyncio.CancelledError, OperationalError)):
                await cancel_in_its_sleep(asyncio.create_task(slow()))

    with pytest.raises(Aborted, match="CONNECTION_LOST"):
        asyncio.run(main())
    assert (items(), prepared()) == ([[], []], 0)


def test_a_branch_shows_the_agent_its_transaction() -> None:
    with Covenant(COORDINATOR, {"orders": ORDERS, "stock": STOCK}).transaction() as tx:
        with suppress(ZeroDivisionError), tx.nested():
            insert(tx, 1)
            raise ZeroDivisionError
        (label,) = tx.connection("orders").execute("SHOW application_name").fetchone()
        own = "SELECT xa_id FROM covenant_session WHERE connection_id = CONNECTION_ID()"
        (xa_id,) = tx.connection("stock").execute(own).fetchone()
    parts = (xa_id.decode() if isinstance(xa_id, bytes) else xa_id).split(".")
    assert (label, parts[0]) == (f"covenant {tx.id} {parts[3][:16]}", tx.id)
    assert not sql("stock", "SELECT * FROM covenant_session")


def test_a_first_statement_in_a_child_has_the_timeouts_and_its_abort_keeps_them() -> None:
    query = "SELECT current_setting('lock_timeout')"
    with Covenant(COORDINATOR, {"orders": ORDERS}).transaction(lock_timeout=3) as tx:
        with suppress(ZeroDivisionError), tx.nested():
            assert tx.connection("orders").execute(query).fetchone() == ("3s",)
            raise ZeroDivisionError
        assert tx.connection("orders").execute(query).fetchone() == ("3s",)
