"""Every blocking driver follows the same rules: alone, on becoming global, and with the statements of frameworks."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, TimeoutError
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import anyio.to_thread
import MySQLdb
import MySQLdb.cursors
import psycopg
import psycopg2
import psycopg2.pool
import pymysql
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from pymysql.constants.CLIENT import MULTI_STATEMENTS
from scripted import TIMEOUT_S, Scripted, eventually

from covenant_client.waiting import BLOCKING, block
from covenant_sql import Aborted, AsyncCovenant, Conflict, Covenant, Misuse, SetupError, Transaction, outside
from covenant_sql._core.branch.sources import Lease, Source
from covenant_sql._core.transaction import opening as _opening
from covenant_sql.testing import test_mode

from .shop import BOTH, COORDINATOR, ORDERS, STOCK, by_url, engines, insert, items, mysql, prepared, sql
from .test_bad_input import refused

ERRORS = (psycopg.Error, psycopg2.Error, pymysql.MySQLError, MySQLdb.MySQLError)
SETTINGS = {
    "orders": "SELECT current_setting('lock_timeout'), current_setting('statement_timeout')",
    "stock": "SELECT @@innodb_lock_wait_timeout, @@lock_wait_timeout",
}


def mysqlclient() -> Any:
    url: Any = urlsplit(STOCK)
    return MySQLdb.connect(host=url.hostname, port=url.port, user=url.username, password=url.password, database=url.path[1:])


class Kept(Lease):
    async def give_back(self, is_clean: bool) -> None:
        assert is_clean


class One(Source):
    """Lends the same connection every time, as a framework does."""

    def __init__(self, name: str, raw: Any) -> None:
        super().__init__(name)
        self.raw, self.is_enclosed = raw, False

    async def lend(self, timeout: float) -> Lease:
        (lease := Kept(self.raw)).is_enclosed = self.is_enclosed
        return lease


@pytest.fixture(params=["psycopg and PyMySQL", "psycopg2 and mysqlclient"])
def sources(request: pytest.FixtureRequest) -> Iterator[dict[str, One]]:
    raws = [psycopg2.connect(ORDERS), mysqlclient()] if "2" in request.param else [psycopg.connect(ORDERS), mysql()]
    yield {name: One(name, raw) for name, raw in zip(BOTH, raws, strict=True)}
    for raw in raws:
        with suppress(*ERRORS):
            raw.close()


@pytest.fixture
def shop(sources: dict[str, One]) -> Covenant:
    return Covenant(COORDINATOR, sources, keys_in="stock")


def row(tx: Transaction, database: str, query: str) -> tuple[Any, ...]:
    return tuple(tx.connection(database).execute(query).fetchall()[0])


def test_each_driver_commits_all_or_nothing(shop: Covenant, sources: dict[str, One]) -> None:
    for item, databases in enumerate([BOTH, ("orders",), ("stock",)]):
        with shop.transaction() as tx:
            insert(tx, item, databases)
        with pytest.raises(ZeroDivisionError), shop.transaction() as tx:
            insert(tx, 9, databases)
            raise ZeroDivisionError
    with pytest.raises(Aborted, match="PARTICIPANT_UNKNOWN"), shop.transaction() as tx:
        insert(tx, 9)
        tx.operation("nobody", b"")
    for keys_in in BOTH:
        keyed = Covenant(COORDINATOR, sources, keys_in=keys_in)
        assert [keyed.run("é'%s", lambda _: None).already_done for _ in range(2)] == [False, True]
    assert (items(), prepared()) == ([[0, 1], [0, 2]], 0)
    assert not (sources["orders"].raw.autocommit or sources["orders"].raw.info.transaction_status)


@pytest.mark.parametrize("database", BOTH)
def test_the_owner_of_a_connection_cannot_commit_it(shop: Covenant, sources: dict[str, One], database: str) -> None:
    with pytest.raises((Misuse, psycopg2.ProgrammingError)), shop.transaction() as tx:
        insert(tx, 1)
        sources[database].raw.commit()
    with refused(shop, Misuse, "ENDED_BY_APPLICATION") as tx:
        insert(tx, 1)
        tx.connection("orders").tpc_commit()
    with refused(shop, Misuse, "ENDED_BY_APPLICATION") as tx, suppress(Misuse, *ERRORS):
        insert(tx, 1)
        with block(tx._core.branch(BLOCKING, tx._scope, database)).statement("COMMIT"):
            sources[database].raw.cursor().execute("COMMIT")


@pytest.mark.parametrize(
    ("statement", "counts"),
    [
        ("INSERT INTO item (id, n) VALUES (1, LENGTH(';'))", False),
        ("/* probe */ (SELECT nonsense)", False),
        ("UPDATE item SET n = NULL", True),
        ("CALL twice()", True),
    ],
)
def test_the_errors_that_count_in_mysql(shop: Covenant, statement: str, counts: bool) -> None:
    sql("stock", "CREATE PROCEDURE IF NOT EXISTS twice() BEGIN UPDATE item SET n = 7; INSERT INTO item (id) VALUES (1); END")
    for databases in (("stock",), BOTH):
        sql("stock", "DELETE FROM item")
        with suppress(Aborted), shop.transaction() as tx:
            insert(tx, 1, databases)
            with pytest.raises(ERRORS):
                tx.connection("stock").execute(statement)
        assert items()[1] == ([] if counts and databases == BOTH else [1])


def test_a_duplicate_counts_in_a_batch_and_in_a_later_statement_of_a_text() -> None:
    add = "INSERT INTO item (id) SELECT %s"
    for stock in (mysqlclient, lambda: mysql(client_flag=MULTI_STATEMENTS)):
        covenant = Covenant(COORDINATOR, {"orders": ORDERS, "stock": stock})
        with refused(covenant, Aborted, "STATEMENT_FAILED") as tx, suppress(*ERRORS):
            insert(tx, 1)
            tx.connection("stock").cursor().executemany(add, [[2], [1]])
        with refused(covenant, Aborted, "STATEMENT_FAILED") as tx, suppress(*ERRORS):
            insert(tx, 1)
            unread = tx.connection("stock").execute(f"{add}; {add}", [2, 1])
            tx.connection("stock").execute("SELECT %s", [unread.rowcount])


@pytest.mark.parametrize("text", ["SELECT 1; SELECT 2; SELECT 3", "CALL counting()"])
def test_unread_results_of_mysqlclient_outlast_the_start_of_a_second_branch(text: str) -> None:
    sql("stock", "CREATE PROCEDURE IF NOT EXISTS counting() BEGIN SELECT 1; SELECT 2; SELECT 3; END")
    with Covenant(COORDINATOR, {"orders": ORDERS, "stock": mysqlclient}).transaction() as tx:
        cursor = tx.connection("stock").execute(text)
        cursor.nextset()
        insert(tx, 1, ("orders",))
        assert (cursor.fetchone(), cursor.nextset(), cursor.fetchone()) == ((2,), 1, (3,))
        insert(tx, 1, ("stock",))
    assert items() == [[1], [1]]


def test_the_agent_sees_a_branch_of_mysqlclient_whose_cursor_is_still_open() -> None:
    with Covenant(COORDINATOR, {"orders": ORDERS, "stock": mysqlclient}).transaction() as tx, mysql() as agent:
        cursor = tx.connection("stock").execute("SELECT 'call; me'")
        insert(tx, 1, ("orders",))
        agent.query("SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
        assert (agent.cursor().execute("SELECT * FROM covenant_session"), cursor.fetchone()) == (1, ("call; me",))


def test_settings_are_only_lowered_and_only_meanwhile(shop: Covenant) -> None:
    def settings(tx: Transaction, databases: tuple[str, ...]) -> list[Any]:
        for name in databases:
            tx.connection(name)
        return [value for name in databases for value in row(tx, name, SETTINGS[name])]

    def alone(**options: Any) -> list[Any]:
        return [value for name in BOTH for value in shop.run(None, lambda tx: settings(tx, (name,)), **options).value or ()]  # noqa: B023

    shop.run(None, lambda tx: tx.connection("orders").execute("SET statement_timeout = '9s'"))
    shop.run(None, lambda tx: tx.connection("stock").execute("SET innodb_lock_wait_timeout = 3, lock_wait_timeout = 900"))
    assert alone() == ["0", "9s", 3, 900]
    assert alone(timeout=1e9, lock_timeout=100) == ["100s", "9s", 3, 100]
    assert shop.run("k", lambda tx: settings(tx, ("stock",))).value == [3, 900]
    with shop.transaction(timeout=120) as tx:
        assert settings(tx, BOTH) == ["5s", "9s", 3, 5]
        tx.connection("stock").execute("SET lock_wait_timeout = 77")
    assert alone() == ["0", "9s", 3, 77]


def test_only_a_global_transaction_has_a_default_deadline(shop: Covenant, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_opening, "TIMEOUT_S", 0.001)
    for first, second in (BOTH, BOTH[::-1]):
        with shop.transaction() as tx:
            row(tx, first, "SELECT pg_sleep(0.01)" if first == "orders" else "SELECT SLEEP(0.01)")
            insert(tx, 1, (first,))
        with pytest.raises(Aborted, match="DEADLINE_EXCEEDED"), shop.transaction() as tx, suppress(Aborted):
            row(tx, first, "SELECT pg_sleep(0.01)" if first == "orders" else "SELECT SLEEP(0.01)")
            insert(tx, 2, (first, second))
    assert items() == [[1], [1]]


def test_only_a_second_database_needs_the_coordinator(sources: dict[str, One]) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        covenant = Covenant(f"http://127.0.0.1:{closed.getsockname()[1]}", sources, keys_in="stock", call_timeout=0.2)
        for first, second in (BOTH, BOTH[::-1]):
            covenant.run(first if first == "stock" else None, partial(insert, item=1, databases=(first,)))
            with pytest.raises(Aborted, match="COORDINATOR_UNREACHABLE"), covenant.transaction() as tx, suppress(Aborted):
                insert(tx, 2, (first, second))
    assert items() == [[1], [1]]


def test_what_frameworks_send_by_themselves(shop: Covenant) -> None:
    with shop.transaction() as tx, tx.nested():
        tx.connection("stock").execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        assert row(tx, "stock", "SELECT count(*) FROM item") == (0,)
        sql("stock", "INSERT INTO item (id) VALUES (1)")
        assert row(tx, "stock", "SELECT count(*) FROM item") == (1,)
        insert(tx, 2)
        tx.connection("orders").execute("RESET ALL")
    for reader, writer in (BOTH, BOTH[::-1]):
        with shop.transaction() as tx:
            insert(tx, 3, (writer,))
            tx.connection(reader).execute("SET TRANSACTION READ ONLY")
            row(tx, reader, "SELECT count(*) FROM item")
    assert items() == [[2, 3], [1, 2, 3]]


def test_becoming_global_drops_no_unread_row(shop: Covenant, sources: dict[str, One]) -> None:
    sql("stock", "INSERT INTO item (id) VALUES (1), (2), (3)")
    unbuffered = (
        pymysql.cursors.SSCursor if isinstance(sources["stock"].raw, pymysql.Connection) else MySQLdb.cursors.SSCursor
    )
    with shop.transaction() as tx:
        (rows := tx.connection("stock").cursor(unbuffered)).execute("SELECT id FROM item")
        for (item,) in rows:
            insert(tx, item, ("orders",))
        assert row(tx, "stock", "SELECT count(*) FROM covenant_session") == (1,)
    with shop.transaction() as tx, tx.connection("orders").cursor("named") as rows:
        rows.execute("SELECT id FROM item")
        for (item,) in rows:
            insert(tx, -item, ("stock",))
    assert items() == [[1, 2, 3], [-3, -2, -1, 1, 2, 3]]


def test_a_rollback_to_an_older_savepoint_does_not_hide_the_branch(pool: ConnectionPool) -> None:
    covenant = Covenant(COORDINATOR, {"orders": pool, "stock": mysql})
    with covenant.transaction() as tx:
        with tx.connection("orders").transaction():
            insert(tx, 1)
            raise psycopg.Rollback
        assert tx.id in row(tx, "orders", "SHOW application_name")[0]
    with covenant.transaction() as tx:
        insert(tx, 4, ("stock",))
        tx.connection("stock").execute("SAVEPOINT older")
        tx.connection("orders")
        tx.connection("stock").execute("ROLLBACK TO older")
        # Others do not wait for a lock on the gap that the row has left.
        with by_url().transaction(independent=True, lock_timeout=1) as other:
            insert(other, 2)
        is_own = f"xa_id LIKE '{tx.id}%' AND RIGHT(xa_id, 1) NOT IN ('!', '~')"
        assert row(tx, "stock", f"SELECT count(*) FROM covenant_session WHERE {is_own}") == (1,)
    with covenant.transaction() as tx, tx.nested():
        insert(tx, 3, ("stock",))
    assert not sql("stock", "SELECT 1 FROM covenant_session")


def test_a_prepared_branch_does_not_hold_up_the_next_user_of_its_connection(proxy: Scripted) -> None:
    def next_user(request: bytes, context: Any) -> bytes:
        with covenant.transaction(lock_timeout=1) as tx, tx.nested():
            insert(tx, 2, ("stock",))
            # The fence is there, so a rollback to this savepoint locks only a small gap.
            fences.append(row(tx, "stock", f"SELECT count(*) FROM covenant_session WHERE xa_id LIKE '{tx.id}%'")[0])
        return proxy.forward("Execute")(request, context)

    fences: list[int] = []
    made = engines()
    covenant = Covenant(proxy.url, made)
    proxy.play("Execute", next_user)
    with covenant.transaction() as tx:
        with tx.nested():
            insert(tx, 1, ("stock",))
        insert(tx, 1, ("orders",))
    for engine in made.values():
        engine.dispose()
    assert (items(), fences) == ([[1], [1, 2]], [0 if "MariaDB" in sql("stock", "SELECT VERSION()")[0][0] else 2])


def test_a_url_works_with_the_other_driver(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as missing:
        for driver in ("psycopg", "pymysql"):
            missing.setitem(sys.modules, driver, None)
        covenant = by_url()
        missing.setitem(sys.modules, "psycopg2", None)
        with pytest.raises(SetupError, match="DRIVER_MISSING"):
            by_url()
    covenant.run("first", lambda tx: insert(tx, 1))
    assert items() == [[1], [1]]


def test_a_second_database_waits_for_a_statement_that_nobody_would_see() -> None:
    sql("orders", "INSERT INTO item (id) VALUES (1)")
    with psycopg.connect(ORDERS) as holder, by_url().transaction() as tx, ThreadPoolExecutor(2) as threads:
        holder.execute("UPDATE item SET n = 1")
        threads.submit(tx.connection("orders").execute, "UPDATE item SET n = 2")
        eventually(lambda: sql("orders", "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'"))
        second = threads.submit(insert, tx, 1, ("stock",))
        eventually(lambda: tx._core.state.is_global)
        with suppress(TimeoutError):
            second.result(0.2)
        was_done = second.done()
        holder.commit()
    assert not was_done and items() == [[1], [1]]


def test_a_called_service_that_only_read_lists_nothing(shop: Covenant) -> None:
    for query, listed in (("SELECT 1", 0), ("SELECT pg_advisory_xact_lock(1)", 1)):
        with by_url().transaction() as tx:
            call = tx.call()
            with shop.join(call.context) as service:
                row(service, "orders", query)
            call.accept(service.receipt)
            assert prepared() == listed


def test_mariadb_refuses_only_the_shared_lock_that_it_would_free(shop: Covenant) -> None:
    shared, is_mariadb = "SELECT 1 FROM item lock in\nshare mode", "MariaDB" in sql("stock", "SELECT VERSION()")[0][0]
    with by_url().transaction() as tx:
        tx.connection("stock").execute(shared)
        for level in ("REPEATABLE READ", "SERIALIZABLE"):
            call, was_refused = tx.call(), False
            with shop.join(call.context) as service:
                service.connection("stock").execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
                service.connection("stock").execute("SELECT 'LOCK IN SHARE MODE'")
                try:
                    service.connection("stock").execute(shared)
                except Misuse as error:
                    was_refused = error.code == "SHARED_LOCK"
            call.accept(service.receipt)
            assert was_refused == (is_mariadb and level != "SERIALIZABLE")


def test_test_mode_asks_nobody_and_may_stay_inside_the_tests_transaction(sources: dict[str, One], proxy: Scripted) -> None:
    covenant = Covenant(proxy.url, sources, keys_in="orders")
    sql("orders", "CREATE TABLE IF NOT EXISTS late (id INT UNIQUE DEFERRABLE INITIALLY DEFERRED)")
    with test_mode():
        covenant.run("k", lambda tx: insert(tx, 1))
        with pytest.raises(Aborted, match="DATABASE_ERROR"), covenant.transaction() as tx:
            insert(tx, 2, BOTH[::-1])
            tx.connection("orders").execute("INSERT INTO late VALUES (1), (1)")
        for source in sources.values():
            source.raw.cursor().execute("DELETE FROM item")
            source.is_enclosed = True
        covenant.run(None, lambda tx: insert(tx, 3))
        with pytest.raises(ERRORS), covenant.transaction() as tx:
            insert(tx, 4)
            insert(tx, 3)
        assert (
            covenant.run(None, lambda tx: [row(tx, name, "SELECT max(id) FROM item") for name in BOTH]).value == [(3,)] * 2
        )
    assert items() == [[1], [1]] and not any(proxy.requests.values())


def test_a_conflict_is_one_with_every_driver(shop: Covenant) -> None:
    for database in BOTH:
        sql(database, "INSERT INTO item (id) VALUES (1)")
        with by_url().transaction() as holder:
            holder.connection(database).execute("UPDATE item SET n = 1")
            with pytest.raises(Conflict), shop.transaction(independent=True) as tx:
                row(tx, database, "SELECT n FROM item FOR UPDATE NOWAIT")


def test_a_pool_that_is_used_directly_fails_the_transaction(pool: ConnectionPool) -> None:
    pools: list[Any] = [pool, psycopg2.pool.ThreadedConnectionPool(1, 2, ORDERS)]
    for item, one in enumerate(pools):
        covenant = Covenant(COORDINATOR, {"orders": one})
        with pytest.raises(Misuse, match=r"NOT_JOINED.*manage\(\).*outside\(\)"), covenant.transaction() as tx:
            insert(tx, 9, ("orders",))
            with suppress(Misuse):
                one.getconn()
        with covenant.transaction() as tx, ThreadPoolExecutor(1) as threads:
            one.putconn(threads.submit(one.getconn).result())
            with outside():
                one.putconn(one.getconn())
            insert(tx, item, ("orders",))
        one.putconn(one.getconn())
    assert items()[0] == [0, 1]


def test_a_pool_for_asyncio_that_is_used_directly_fails_the_transaction() -> None:
    async def main() -> None:
        async with AsyncConnectionPool(ORDERS, min_size=1, open=False) as pool:
            with pytest.raises(Misuse, match="NOT_JOINED"):
                async with AsyncCovenant(COORDINATOR, {"orders": pool}).transaction(), pool.connection() as connection:
                    await connection.execute("INSERT INTO item (id) VALUES (1)")

    asyncio.run(main())
    assert items() == [[], []]


def test_the_threads_of_anyio_and_asgiref_join() -> None:
    covenant = by_url()

    async def main(ask: Callable[[], object]) -> list[object]:
        return [
            ask(),
            await anyio.to_thread.run_sync(ask),
            await sync_to_async(ask)(),
            await sync_to_async(ask, thread_sensitive=False)(),
        ]

    async def twice() -> None:
        with covenant.transaction() as tx:
            assert await main(covenant.current) == [tx] * 4
            with outside():
                assert await main(covenant.current) == [None] * 4
        assert await main(covenant.current) == [None] * 4

    asyncio.run(twice())
    with covenant.transaction() as tx:
        assert async_to_sync(main)(covenant.current) == [tx] * 4
    assert async_to_sync(main)(covenant.current) == [None] * 4


def test_a_greenlet_of_gevent_joins_only_with_the_handle() -> None:
    program = f"""
from gevent import monkey; monkey.patch_all()
import gevent, covenant_sql
covenant = covenant_sql.Covenant({COORDINATOR!r}, {{"orders": {ORDERS!r}}})
with covenant.transaction() as tx:
    assert gevent.spawn(covenant.current).get() is None
    gevent.spawn(lambda: tx.connection("orders").execute("INSERT INTO item (id) VALUES (1)")).get()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=3 * TIMEOUT_S)
    assert items() == [[1], []]
