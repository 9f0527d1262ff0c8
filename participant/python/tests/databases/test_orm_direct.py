"""A session's queries on one connection to PostgreSQL need no branch, and lose none of its promises."""

from __future__ import annotations

import asyncio
import gc
import os
import time
from contextlib import nullcontext

import httpx
import pytest
from fastapi import Depends, FastAPI
from sqlalchemy import create_engine, event, exc, select, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only

from covenant_sql import Aborted, AsyncCovenant, Covenant, Error, Misuse, Unknown
from covenant_sql.errors import effect_of
from covenant_sql.sqlalchemy import manage, transaction_of

from .orm import INSERT, InOrders, InStock, Order, Stock, listen, url_for
from .shop import COORDINATOR, items, prepared, sql

ONE = {"pool_size": 1, "max_overflow": 0, "pool_timeout": 10}
IN_ORDERS = {"bind_arguments": {"mapper": Order}}
SEAT = """
CREATE TABLE seat (id INT UNIQUE DEFERRABLE INITIALLY DEFERRED, at_commit TEXT);
CREATE FUNCTION at_commit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN EXECUTE NEW.at_commit; RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON seat INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION at_commit()
"""


class Shop:
    """Runs a blocking test with any driver. Then the pool's only connection must be usable."""

    def __init__(self, driver):
        self.is_async, self.cores = driver in ("asyncpg", "psycopg_async"), 0
        make = create_async_engine if self.is_async else create_engine
        orders = url_for("psycopg").replace("psycopg", driver, 1)
        self.engines = {"orders": make(orders, **ONE), "stock": make(url_for("aiomysql" if self.is_async else "pymysql"))}
        covenant = manage((AsyncCovenant if self.is_async else Covenant)(COORDINATOR, self.engines))
        self.covenant, begin = covenant, covenant.transaction

        def counted(**options):
            self.cores += 1
            return begin(**options)

        covenant.transaction = counted
        self.blocking = [getattr(one, "sync_engine", one) for one in self.engines.values()]

    def session(self):
        return Session(binds=dict(zip((InOrders, InStock), self.blocking, strict=True)))

    def wait_until(self, is_so):
        until = time.monotonic() + 10
        while not is_so():
            assert time.monotonic() < until
            await_only(asyncio.sleep(0.01)) if self.is_async else time.sleep(0.01)

    def run(self, test):
        def whole(_=None):
            try:
                with self.session() as session:
                    test(session)
                with self.session() as session:
                    session.add(Order(id=99))
                    session.commit()
                    session.add(Order(id=98))
                    session.flush()
                assert [one for one in items()[0] if one > 90] == [99] and not prepared()
                sql("orders", "DELETE FROM item WHERE id = 99")
            finally:
                for engine in self.blocking:
                    engine.dispose()

        asyncio.run(AsyncSession().run_sync(whole)) if self.is_async else whole()


@pytest.fixture(params=["psycopg", "psycopg2", "asyncpg", "psycopg_async"])
def shop(request):
    return Shop(request.param)


@pytest.fixture
def seat():
    sql("orders", SEAT)
    yield lambda session, id, at_commit="SELECT 1": session.execute(
        text("INSERT INTO seat VALUES (:id, :at_commit)"), {"id": id, "at_commit": at_commit}, **IN_ORDERS
    )
    sql("orders", "DROP TABLE seat; DROP FUNCTION at_commit")


def write(session, id=1):
    session.execute(INSERT, {"id": id}, **IN_ORDERS)


def test_queries_need_no_core(shop):
    def test(session):
        seen = listen(session)
        session.add(Order(id=1))
        session.execute(INSERT, [{"id": 2}, {"id": 3}], **IN_ORDERS)
        session.commit()
        assert len(session.scalars(select(Order)).all()) == 3 and seen == ["before_commit", "after_commit"]
        write(session, 4)

    shop.run(test)
    assert shop.cores == 0 and items() == [[1, 2, 3], []]


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_second_database_commits_with_the_earlier_work_or_not_at_all(shop, seat, is_refused):
    def test(session):
        write(session)
        seat(session, 1)
        seat(session, 1 if is_refused else 2)
        assert shop.cores == 0
        session.add(Stock(id=1))
        with pytest.raises(exc.IntegrityError) if is_refused else nullcontext():
            session.commit()

    shop.run(test)
    assert items() == ([[], []] if is_refused else [[1], [1]])


def test_the_deadline_counts_from_the_first_query(shop, monkeypatch):
    def test(session):
        session.execute(text("SELECT pg_sleep(0.3)"), **IN_ORDERS)
        with pytest.raises(Aborted, match="DEADLINE_EXCEEDED"):
            session.scalars(select(Stock))

    monkeypatch.setattr("covenant_sql._core.transaction.opening.TIMEOUT_S", 0.25)
    shop.run(test)


def test_a_key_comes_too_late_after_a_write(shop):
    def test(session):
        write(session)
        with pytest.raises(Misuse, match="BEGAN_EARLIER"):
            transaction_of(session, key="late")

    shop.run(test)


@pytest.mark.parametrize("way", ["statement", "fetch"])
def test_a_swallowed_error_is_no_commit(shop, way):
    def test(session):
        write(session)
        failing = text("SELECT 1 / (5000 - n) FROM generate_series(1, 5000) n")
        with pytest.raises(Exception, match="division by zero"):
            session.execute(failing, execution_options={"stream_results": way == "fetch"}, **IN_ORDERS).all()
        with pytest.raises(Aborted, match="STATEMENT_FAILED" + (".*division by zero" if way == "statement" else "")):
            session.commit()

    shop.run(test)
    assert items() == [[], []]


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_nor_is_one_on_a_connection_that_the_pool_has_shown(driver):
    def test(session):
        write(session)
        with pytest.raises(Exception, match="division by zero"):
            shown[0].cursor().execute("SELECT 1 / 0")
        with pytest.raises(Aborted, match="STATEMENT_FAILED"):
            session.commit()

    shop, shown = Shop(driver), []
    event.listen(shop.blocking[0], "connect", lambda connection, _: shown.append(connection))
    shop.run(test)


def test_a_connection_that_the_session_gave_earlier_joins_a_block():
    def test(session):
        (connection := session.connection(**IN_ORDERS)).execute(select(Order))
        with shop.covenant.transaction():
            connection.execute(INSERT, {"id": 1})
        assert items() == [[1], []]

    (shop := Shop("psycopg")).run(test)


def test_a_first_query_that_was_never_sent_leaves_the_session_usable(shop):
    def test(session):
        with pytest.raises(TypeError):
            session.connection(**IN_ORDERS).connection.cursor().execute("SELECT 1", no_such_option=1)
        write(session)
        session.commit()

    shop.run(test)
    assert items() == [[1], []]


def test_a_refused_commit_is_a_rollback(shop, seat):
    def test(session):
        seen = listen(session)
        seat(session, 1)
        seat(session, 1)
        with pytest.raises(exc.IntegrityError) as raised:
            session.commit()
        assert effect_of(raised.value) == "nothing" and seen == ["before_commit", "after_rollback"]

    shop.run(test)


@pytest.mark.parametrize(
    ("at_commit", "code"),
    [
        ("SELECT pg_terminate_backend(pg_backend_pid())", "CONNECTION_LOST"),
        ("DO $$ BEGIN RAISE WARNING 'wait for synchronous replication'; END $$", "NOT_REPLICATED"),
    ],
)
def test_an_unconfirmed_commit_is_unknown(shop, seat, monkeypatch, at_commit, code):
    def test(session):
        seen = listen(session)
        seat(session, 1, at_commit)
        with pytest.raises(Unknown, match=code):
            session.commit()
        assert seen == ["before_commit"]

    # Only an administrator can make the server wait for a standby, so a trigger warns instead.
    for driver in ("asyncpg", "psycopg"):
        monkeypatch.setattr(f"covenant_sql._drivers.{driver}.STANDBY_WAIT", "exec_stmt_raise")
    shop.run(test)


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg_async"])
def test_so_is_a_cancelled_one(driver, seat):
    async def cancel(task):
        while not sql("orders", "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"):
            await asyncio.sleep(0.01)
        task.cancel()

    def test(session):
        seen = listen(session)
        seat(session, 1, "SELECT pg_sleep(5)")
        cancelling = asyncio.ensure_future(cancel(asyncio.current_task()))
        with pytest.raises(asyncio.CancelledError) as raised:
            session.commit()
        assert cancelling.done() and effect_of(raised.value) == "unknown" and seen == ["before_commit"]

    Shop(driver).run(test)


@pytest.mark.parametrize("then", ["close", "commit", "query"])
def test_a_connection_that_has_broken_is_replaced(shop, then):
    def test(session):
        write(session)
        sql("orders", f"SELECT pg_terminate_backend({session.scalar(text('SELECT pg_backend_pid()'), **IN_ORDERS)}, 5000)")
        if then != "close":
            with pytest.raises((Error, exc.DBAPIError)):
                session.commit() if then == "commit" else write(session, 2)

    shop.run(test)
    assert items() == [[], []]


@pytest.mark.filterwarnings("ignore:The garbage collector")
def test_a_forgotten_session_is_rolled_back(shop, caplog):
    def test(_):
        write(shop.session())
        gc.collect()
        shop.wait_until(lambda: not shop.blocking[0].pool.checkedout())

    gc.disable()
    try:
        shop.run(test)
    finally:
        gc.enable()
    assert items() == [[], []]
    # SQLAlchemy always complains about a forgotten connection under asyncio.
    assert shop.is_async or not [one for one in caplog.records if one.name.startswith("sqlalchemy")]


def test_a_statement_that_would_end_it_is_refused(shop):
    def test(session):
        write(session)
        with pytest.raises(Misuse, match="ENDED_BY_APPLICATION"):
            session.execute(text("SELECT 1; COMMIT"), **IN_ORDERS)

    shop.run(test)
    assert items() == [[], []]


def test_a_streamed_first_query_keeps_its_locks(shop):
    def test(session):
        for order in session.scalars(select(Order).with_for_update().execution_options(yield_per=1)):
            write(session, order.id + 10)
            assert not sql("orders", f"SELECT id FROM item WHERE id = {order.id} FOR UPDATE SKIP LOCKED")
        session.commit()

    sql("orders", "INSERT INTO item (id) VALUES (1), (2)")
    shop.run(test)
    assert items() == [[1, 2, 11, 12], []]


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
@pytest.mark.parametrize("in_child", ["close", "commit"])
@pytest.mark.filterwarnings("ignore:This process")
def test_a_forked_process_cannot_end_it(driver, in_child):
    def test(session):
        write(session)
        if not (child := os.fork()):
            try:
                getattr(session, in_child)()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        session.commit() if in_child == "close" else session.rollback()

    Shop(driver).run(test)
    assert items() == [[1] if in_child == "close" else [], []]


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_nor_can_a_cursors_connection(driver):
    def test(session):
        cursor = session.connection(**IN_ORDERS).connection.cursor()
        cursor.execute("INSERT INTO item (id) VALUES (1)")
        with pytest.raises(Exception, match=r"ENDED_BY_APPLICATION|two-phase"):
            cursor.connection.commit()

    Shop(driver).run(test)
    assert items() == [[], []]


def test_a_savepoint_undoes_a_failure_on_the_drivers_connection(shop):
    def test(session):
        write(session)
        with pytest.raises(Exception, match="duplicate key"), session.begin_nested():
            raw, again = session.connection(**IN_ORDERS).connection.driver_connection, "INSERT INTO item (id) VALUES (1)"
            await_only(raw.execute(again)) if shop.is_async else raw.cursor().execute(again)
        write(session, 2)
        session.commit()

    shop.run(test)
    assert items() == [[1, 2], []]


def test_a_session_that_began_before_its_dependency_commits_before_the_response(seat):
    def test(session):
        def dependency():
            yield session
            session.commit()

        def handler(_=Depends(dependency)):  # noqa: B008
            seat(session, 1)
            seat(session, 1)

        (app := FastAPI()).post("/")(handler)
        session.scalars(select(Order)).all()
        client = httpx.AsyncClient(transport=httpx.ASGITransport(app, raise_app_exceptions=False))
        assert asyncio.run(client.post("http://shop/")).status_code == 500

    Shop("psycopg").run(test)


def test_another_thread_can_take_an_asyncio_session_into_a_block():
    async def in_block(session):
        async with shop.covenant.transaction():
            await asyncio.to_thread(session.add, Order(id=1))

    def test(session):
        session.scalars(select(Order)).all()
        await_only(in_block(session))

    (shop := Shop("asyncpg")).run(test)
    assert items() == [[1], []]


def test_nothing_commits_if_it_cannot_become_a_branch(shop, monkeypatch):
    def interrupt(*_):
        raise InterruptedError

    def test(session):
        write(session)
        with monkeypatch.context() as patch, pytest.raises(InterruptedError):
            patch.setattr("covenant_sql._core.transaction.opening.Opening.adopt", interrupt)
            session.scalars(select(Stock))
        with pytest.raises(Aborted, match="INTERRUPTED"):
            session.add(Stock(id=1))
            session.commit()

    shop.run(test)
    assert items() == [[], []]


def test_a_session_can_begin_again_on_a_connection_that_was_replaced():
    def refuse(_):
        raise InterruptedError

    def test(_):
        with shop.blocking[0].connect() as orders, Session(binds={InOrders: orders, InStock: shop.blocking[1]}) as session:
            event.listen(orders, "begin", refuse, once=True)
            with pytest.raises(InterruptedError):
                write(session)
            orders.invalidate()
            assert orders.connection
            write(session)
            session.commit()

    (shop := Shop("psycopg")).run(test)
    assert items() == [[1], []]
