"""One database costs no statement, and a later open flag still shows an end that the library could not refuse."""

from __future__ import annotations

import asyncio
import re
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import urlsplit

import asyncpg
import psycopg
import psycopg2
import pytest
from django.db import connections
from django.db.transaction import atomic
from sqlalchemy import create_engine, select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from covenant_sql import Aborted, AsyncCovenant, Covenant, Misuse
from covenant_sql.sqlalchemy import manage

from .django_shop import setup  # noqa: F401
from .django_shop.models import Item
from .orm import App, Order, Stock, url_for
from .shop import BOTH, COORDINATOR, ORDERS, insert, items, sql
from .test_bad_input import refused
from .test_drivers import One


class Tap:
    """Passes connections on to PostgreSQL, and keeps what the clients send."""

    def __init__(self):
        self.listener, self.sent = socket.create_server(("127.0.0.1", 0)), bytearray()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError):
            while client := self.listener.accept()[0]:
                server = socket.create_connection(("127.0.0.1", urlsplit(ORDERS).port))
                threading.Thread(target=self.pass_on, args=(client, server, self.sent), daemon=True).start()
                threading.Thread(target=self.pass_on, args=(server, client, bytearray()), daemon=True).start()

    @staticmethod
    def pass_on(source, target, kept):
        with suppress(OSError), source:
            while chunk := source.recv(65536):
                kept += chunk
                target.sendall(chunk)
            target.shutdown(socket.SHUT_WR)

    def url(self, driver):
        return url_for(driver).replace(f":{urlsplit(ORDERS).port}/", f":{self.listener.getsockname()[1]}/")

    def take(self):
        words = re.findall(r"BEGIN|COMMIT\b|ROLLBACK|SAVEPOINT|SELECT|INSERT|SET |SHOW", self.sent.decode("latin-1"))
        self.sent.clear()
        return words


@pytest.fixture
def tap() -> Iterator[Tap]:
    with (made := Tap()).listener:
        yield made


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_a_managed_session_with_one_database_sends_what_a_plain_one_does(tap, driver):
    def work(session):
        session.connection()
        session.rollback()
        tap.take()
        session.add(Order(id=1))
        session.commit()
        session.scalars(select(Order)).all()
        with suppress(ZeroDivisionError), session.begin_nested():
            session.add(Order(id=2))
            session.flush()
            raise ZeroDivisionError
        session.commit()
        sql("orders", "DELETE FROM item")
        return tap.take()

    async def with_asyncio(is_managed):
        engine = create_async_engine(tap.url(driver))
        if is_managed:
            manage(AsyncCovenant(COORDINATOR, {"orders": engine}))
        async with AsyncSession(engine) as session:
            sent = await session.run_sync(work)
        await engine.dispose()
        return sent

    def blocking(is_managed):
        engine = create_engine(tap.url(driver))
        if is_managed:
            manage(Covenant(COORDINATOR, {"orders": engine}))
        with Session(engine) as session:
            sent = work(session)
        engine.dispose()
        return sent

    plain, managed = (asyncio.run(with_asyncio(one)) if driver == "asyncpg" else blocking(one) for one in (False, True))
    assert plain[:3] == ["BEGIN", "INSERT", "COMMIT"] and managed == plain


def test_so_does_djangos_atomic(tap, monkeypatch):
    def work(alias):
        connections[alias].close()
        monkeypatch.setitem(connections[alias].settings_dict, "PORT", tap.listener.getsockname()[1])
        rows = Item.objects.using(alias)
        rows.count()
        tap.take()
        with atomic(alias):
            rows.create(id=1)
            with suppress(ZeroDivisionError), atomic(alias):
                rows.create(id=2)
                raise ZeroDivisionError
            assert [item.id for item in rows.all()] == [1]
        connections[alias].close()
        sql("orders", "DELETE FROM item")
        return tap.take()

    plain = work("plain")
    assert plain[:3] == ["BEGIN", "INSERT", "SAVEPOINT"] and work("default") == plain


@pytest.mark.parametrize("then", [("orders",), BOTH])
def test_a_chained_commit_before_the_second_database_is_found(covenant, then):
    with pytest.raises(Misuse, match="may have taken effect"), covenant.transaction() as tx:
        insert(tx, 1, ("orders",))
        tx.connection("orders").pgconn.exec_(b"COMMIT AND CHAIN")
        insert(tx, 2, then)
    assert items() == [[1], []]


def test_so_is_one_through_a_sessions_driver():
    app = App()
    with pytest.raises(Misuse, match="may have taken effect"), app.sessions() as session:
        session.add(Order(id=1))
        session.flush()
        session.connection(bind_arguments={"mapper": Order}).connection.driver_connection.execute("COMMIT; BEGIN")
        session.add(Stock(id=1))
        session.commit()
    assert items() == [[1], []]


@pytest.mark.parametrize("cause", ["stock", "pgconn"])
@pytest.mark.parametrize("savepoint", ["text", "driver", "child"])
def test_a_rollback_to_before_the_open_flag_is_no_end(covenant, savepoint, cause):
    def set_flag(tx):
        insert(tx, 2, BOTH if cause == "stock" and savepoint == "child" else ("orders",))
        assert tx.connection("stock") if cause == "stock" else tx.connection("orders").pgconn

    with covenant.transaction() as tx:
        orders = tx.connection("orders")
        insert(tx, 1, ("orders",))
        if savepoint == "text":
            orders.execute("SAVEPOINT early")
            set_flag(tx)
            orders.execute("ROLLBACK TO early")
        else:
            with suppress(ZeroDivisionError), orders.transaction() if savepoint == "driver" else tx.nested():
                set_flag(tx)
                raise ZeroDivisionError
        if cause == "stock":
            insert(tx, 1, ("stock",))
    assert items() == [[1], [1] if cause == "stock" else []]


@pytest.mark.parametrize("then", ["SAVEPOINT late; ROLLBACK TO late", "RESET ALL", "driver", "child"])
def test_a_repeated_open_flag_hides_no_commit(covenant, then):
    with pytest.raises(Misuse, match="may have taken effect"), covenant.transaction() as tx:
        orders = tx.connection("orders")
        insert(tx, 1, ("orders",))
        orders.execute("SAVEPOINT early")
        orders.pgconn.exec_(b"COMMIT AND CHAIN")
        if then in ("driver", "child"):
            with suppress(ZeroDivisionError), orders.transaction() if then == "driver" else tx.nested():
                insert(tx, 2, ("orders",))
                raise ZeroDivisionError
        else:
            orders.execute(then)
        insert(tx, 1, ("stock",))
    assert items() == [[1], []]


def test_nor_does_it_under_asyncio():
    async def main():
        async with AsyncCovenant(COORDINATOR, {"orders": ORDERS}).transaction() as tx:
            orders = await tx.connection("orders")
            await orders.execute("INSERT INTO item (id) VALUES (1); SAVEPOINT early")
            pgconn = orders.pgconn
            await orders.execute("SELECT 1")
            pgconn.exec_(b"COMMIT AND CHAIN")
            with suppress(ZeroDivisionError):
                async with orders.transaction():
                    raise ZeroDivisionError
            await orders.execute("INSERT INTO item (id) VALUES (2)")

    with pytest.raises(Misuse, match="may have taken effect"):
        asyncio.run(main())
    assert items() == [[1], []]


@pytest.mark.parametrize("connect", [psycopg.connect, psycopg2.connect])
def test_a_refused_commit_and_a_swallowed_error_leave_the_connection_usable(connect):
    sql("orders", "CREATE TABLE IF NOT EXISTS seat (id INT UNIQUE DEFERRABLE INITIALLY DEFERRED)")
    covenant = Covenant(COORDINATOR, {"orders": One("orders", raw := connect(ORDERS))})
    with refused(covenant, Aborted, "DATABASE_ERROR") as tx:
        tx.connection("orders").execute("INSERT INTO seat VALUES (1), (1)")
    with refused(covenant, Aborted, "STATEMENT_FAILED") as tx, suppress(psycopg.Error, psycopg2.Error):
        insert(tx, 1, ("orders",))
        insert(tx, 1, ("orders",))
    raw.cursor().execute("INSERT INTO item (id) VALUES (3)")
    raw.commit()
    raw.close()
    assert items()[0][-1] == 3
    sql("orders", "DROP TABLE seat")


def test_a_statement_whose_task_was_cancelled_is_no_commit():
    async def main():
        async def connect():
            return await asyncpg.connect(ORDERS)

        with pytest.raises(Aborted, match="STATEMENT_FAILED"):
            async with AsyncCovenant(COORDINATOR, {"orders": connect}).transaction() as tx:
                orders = await tx.connection("orders")
                await orders.execute("INSERT INTO item (id) VALUES (1)")
                sleeping = asyncio.ensure_future(orders.execute("SELECT pg_sleep(30)"))
                while not sql("orders", "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"):
                    await asyncio.sleep(0.01)
                sleeping.cancel()
                await asyncio.wait([sleeping])

    asyncio.run(main())
    assert items() == [[], []]
