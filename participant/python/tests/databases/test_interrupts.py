"""asyncio works like blocking code, and neither a cancellation nor Ctrl-C breaks a pool or splits a transaction."""

from __future__ import annotations

import asyncio
import itertools
import signal
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import grpc
import psycopg
import pymysql
import pytest
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from scripted import TIMEOUT_S, Scripted, eventually

from covenant_sql import Aborted, AsyncCovenant, AsyncTransaction, Covenant, Misuse, SetupError
from covenant_sql._core.postgres import branch as _postgres

from .shop import BOTH, COORDINATOR, ORDERS, STOCK, engines, insert, items, prepared, sql


async def insert_async(tx: AsyncTransaction, item: int) -> int:
    async def into(database: str) -> None:
        await (await tx.connection(database)).execute("INSERT INTO item (id) VALUES (%s)", [item])

    await asyncio.gather(*map(into, BOTH), tx.connection("orders"))
    return item


def on_pool(test: Callable[[AsyncCovenant], Awaitable[None]], coordinator: str = COORDINATOR) -> None:
    """Runs a test on one connection to each database, which must be usable afterwards."""

    async def main() -> None:
        async with AsyncConnectionPool(ORDERS, min_size=1, open=False) as pool:
            await test(AsyncCovenant(coordinator, {"orders": pool, "stock": stock}, keys_in="orders"))
            async with pool.connection(TIMEOUT_S) as connection:
                assert not connection.autocommit
                await connection.execute("SELECT 1")

    stock = engines()["stock"]
    asyncio.run(main())
    with stock.begin() as connection:
        connection.exec_driver_sql("SELECT 1")
    stock.dispose()


@pytest.fixture(autouse=True)
def no_pool_had_to_roll_back(caplog: pytest.LogCaptureFixture) -> object:
    yield
    assert not [record for record in caplog.get_records("call") if "rolling back returned" in record.getMessage()]


def test_asyncio_commits_aborts_and_guards() -> None:
    async def test(covenant: AsyncCovenant) -> None:
        results = await asyncio.gather(*(covenant.run("k", lambda tx: insert_async(tx, 1)) for _ in range(3)))
        assert sorted(done.already_done for done in results) == [False, True, True]
        with pytest.raises(Aborted, match="PARTICIPANT_UNKNOWN"):
            async with covenant.transaction() as tx:
                await insert_async(tx, 2)
                tx.operation("nobody", b"")
        assert not prepared()
        async with covenant.transaction() as tx:
            orders = await tx.connection("orders")
            with suppress(psycopg.Error):
                async with orders.transaction():
                    await orders.execute("SELECT 1 / 0")
            for database in BOTH:
                async with (await tx.connection(database)).cursor() as cursor:
                    await cursor.execute("SELECT id FROM item")
                    assert [row async for row in cursor] == [(1,)]
        with pytest.raises(Misuse, match="ENDED"):
            await cursor.execute("SELECT 1")
        for source in (ORDERS, lambda: psycopg.AsyncConnection.connect(ORDERS)):
            other = AsyncCovenant(COORDINATOR, {"orders": source, "stock": STOCK}, keys_in="orders")
            assert (await other.run("k", lambda tx: insert_async(tx, 4))).already_done
        with pytest.raises(SetupError, match="use AsyncCovenant"):
            Covenant(COORDINATOR, {"orders": psycopg.AsyncConnection.connect})

    on_pool(test)
    assert items() == [[1], [1]]


@pytest.mark.parametrize("database", BOTH)
def test_a_statement_that_is_not_awaited_fails_the_transaction(database: str) -> None:
    async def test(covenant: AsyncCovenant) -> None:
        starts: list[Callable[[Any], Any]] = [lambda statement: statement, asyncio.create_task]
        for start in starts:
            with pytest.raises(Misuse, match="STILL_RUNNING"):
                async with covenant.transaction() as tx:
                    await insert_async(tx, 1)
                    late = start((await tx.connection(database)).execute("INSERT INTO item (id) VALUES (2)"))
            with pytest.raises(Misuse, match="ENDED"):
                await late

    on_pool(test)
    assert items() == [[], []]


def test_asyncio_sees_half_a_batch_and_a_savepoint_that_was_not_left() -> None:
    async def test(covenant: AsyncCovenant) -> None:
        with pytest.raises(Aborted, match="executemany"):
            async with covenant.transaction() as tx:
                orders, _ = await tx.connection("orders"), await tx.connection("stock")
                async with orders.transaction():
                    with suppress(psycopg.Error):
                        await orders.cursor().executemany("INSERT INTO item (id) VALUES (%s)", [[1], [object()]])
        async with covenant.transaction() as tx:
            assert (await tx.connection("orders"))._num_transactions == 0

    on_pool(test)
    assert items() == [[], []]


def test_a_cancellation_at_any_moment_commits_both_or_neither() -> None:
    async def test(covenant: AsyncCovenant) -> None:
        await covenant.run(None, lambda tx: insert_async(tx, -2))
        began = time.monotonic()
        await covenant.run(None, lambda tx: insert_async(tx, -1))
        whole = time.monotonic() - began
        for item in range(40):
            task = asyncio.create_task(covenant.run(None, lambda tx, item=item: insert_async(tx, item), timeout=2))  # type: ignore[misc]
            await asyncio.sleep(whole * item / 40)
            # Every second task is cancelled at each await, as anyio does it.
            while task.cancel() and item % 2:
                await asyncio.sleep(0.001)
            with suppress(asyncio.CancelledError):
                await task

    on_pool(test)
    eventually(lambda: not prepared())
    orders, stock = items()
    assert orders == stock and len(orders) < 42


def test_a_cancellation_after_execute_has_left_touches_no_branch(proxy: Scripted) -> None:
    cancelled = threading.Event()

    def late(request: bytes, context: grpc.ServicerContext) -> bytes:
        cancelled.wait(TIMEOUT_S)
        return proxy.forward("Execute")(request, context)

    async def test(covenant: AsyncCovenant) -> None:
        task = asyncio.create_task(covenant.run(None, lambda tx: insert_async(tx, 1)))
        await asyncio.to_thread(eventually, lambda: proxy.requests["Execute"])
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert prepared() == 2
        cancelled.set()

    proxy.play("Execute", late)
    on_pool(test, proxy.url)
    eventually(lambda: items() == [[1], [1]])


def test_ctrl_c_rolls_back_until_execute_may_have_left(
    pool: ConnectionPool, proxy: Scripted, monkeypatch: pytest.MonkeyPatch
) -> None:
    covenant = Covenant(proxy.url, {"orders": pool, "stock": STOCK})
    interrupted, numbers = threading.Event(), itertools.count()

    def press() -> None:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    def pressing(step: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
        return lambda *arguments: press() or step(*arguments)  # type: ignore[func-returns-value]

    def late(request: bytes, context: grpc.ServicerContext) -> bytes:
        press()
        interrupted.wait(TIMEOUT_S)
        return proxy.forward("Execute")(request, context)

    # A process in the background starts with SIGINT ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for name in ("open", "prepare"):
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(_postgres.PostgresBranch, name, pressing(getattr(_postgres.PostgresBranch, name)))
            covenant.run(None, lambda tx: insert(tx, next(numbers)))
        assert not prepared()
    for database, sleep in zip(BOTH, ("pg_sleep", "SLEEP"), strict=True):
        with pytest.raises(KeyboardInterrupt), covenant.transaction() as tx:
            insert(tx, next(numbers))
            threading.Timer(0.05, press).start()
            tx.connection(database).execute(f"SELECT {sleep}(3)")
    # The server sleeps on after the connection is cut, and the next test would wait for its lock.
    for (session,) in sql("stock", "SELECT id FROM information_schema.processlist WHERE info = 'SELECT SLEEP(3)'"):
        with suppress(pymysql.MySQLError):
            sql("stock", f"KILL {session}")
    proxy.play("Execute", late)
    with pytest.raises(KeyboardInterrupt):
        covenant.run(None, lambda tx: insert(tx, 9))
    assert prepared() == 2
    interrupted.set()
    eventually(lambda: items() == [[9], [9]])
