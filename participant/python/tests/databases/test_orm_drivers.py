"""Each of SQLAlchemy's common drivers commits, aborts, and has its errors seen."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import asyncpg
import pytest
from sqlalchemy import create_engine, select, text
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import Session

from covenant_sql import Aborted, AlreadyDone, AsyncCovenant, Conflict, Covenant, Misuse, Unknown
from covenant_sql.sqlalchemy import manage, transaction_of

from .orm import INSERT, MODELS, Cancelled, InOrders, InStock, Order, async_engines, place, url_for
from .shop import BOTH, COORDINATOR, items, sql
from .test_orm_commits import seats  # noqa: F401

FAILING = text("INSERT INTO item (id, n) VALUES (7, NULL)")


def commit_without_a_block(session: Session) -> None:
    """It leaves the item 1 in both databases."""
    place(session, 1)
    session.add(Order(id=2))
    with pytest.raises(IntegrityError):
        session.commit()
    session.rollback()
    for model in MODELS.values():
        place(session, 1)
        with suppress(DBAPIError):
            session.flush()
            session.execute(FAILING, bind_arguments={"mapper": model})
        with pytest.raises(Aborted, match="STATEMENT_FAILED"):
            session.commit()
        session.rollback()
    transaction_of(session, key="first")
    place(session, 1)
    for model in MODELS.values():
        with suppress(DBAPIError), session.begin_nested():
            session.execute(FAILING, bind_arguments={"mapper": model})
        assert list(session.scalars(select(model.id).execution_options(yield_per=1))) == [1]
    session.commit()
    with pytest.raises(AlreadyDone):
        transaction_of(session, key="first")
    assert items() == [[1], [1]]


@pytest.mark.usefixtures("seats")
@pytest.mark.parametrize(("orders", "stock"), [("psycopg", "pymysql"), ("psycopg2", "mysqldb")])
def test_a_blocking_driver(orders: str, stock: str) -> None:
    engines = {"orders": create_engine(url_for(orders)), "stock": create_engine(url_for(stock))}
    manage(Covenant(COORDINATOR, engines, keys_in="stock"))
    with Session(binds={InOrders: engines["orders"], InStock: engines["stock"]}) as session:
        commit_without_a_block(session)
    for engine in engines.values():
        engine.dispose()


def with_asyncio(test: Callable[..., Any]) -> Callable[..., None]:
    @pytest.mark.parametrize(("orders", "stock"), [("asyncpg", "aiomysql"), ("psycopg", "asyncmy")])
    def run(orders: str, stock: str) -> None:
        async def main() -> None:
            engines = async_engines(orders, stock)
            covenant = manage(AsyncCovenant(COORDINATOR, engines, keys_in="orders" if orders == "asyncpg" else "stock"))
            await test(covenant, async_sessionmaker(binds={InOrders: engines["orders"], InStock: engines["stock"]}), engines)
            for engine in engines.values():
                assert engine.pool.checkedout() == 0  # type: ignore[attr-defined]
                await engine.dispose()

        asyncio.run(main())

    return run


@pytest.mark.usefixtures("seats")
@with_asyncio
async def test_an_asyncio_session_commits(_covenant: AsyncCovenant, sessions: Any, _engines: Any) -> None:
    async with sessions() as session:
        await session.run_sync(commit_without_a_block)
        await transaction_of(session, key="second")


@with_asyncio
async def test_asyncio_sessions_and_connections_join(covenant: AsyncCovenant, sessions: Any, engines: Any) -> None:
    async def in_a_task(item: int) -> None:
        async with sessions.begin() as session:
            place(session, item)

    for cancel in (True, False):
        with suppress(Cancelled):
            async with sessions() as early, covenant.transaction() as tx:
                place(early, 1)
                await asyncio.gather(in_a_task(2), in_a_task(3))
                for name in BOTH:
                    await (await tx.connection(name)).execute("INSERT INTO item (id) VALUES (4)")
                    async with engines[name].begin() as connection:
                        await connection.execute(INSERT, {"id": 5})
                    with suppress(DBAPIError):
                        async with tx.nested():
                            await in_a_task(6)
                            await (await tx.session(name)).execute(FAILING)
                if cancel:
                    raise Cancelled
        assert items() == [[] if cancel else [1, 2, 3, 4, 5]] * 2


@with_asyncio
async def test_asyncio_errors_end_the_transaction(covenant: AsyncCovenant, sessions: Any, engines: Any) -> None:
    for name, model in MODELS.items():
        sql(name, "INSERT INTO item (id) VALUES (9)")
        with pytest.raises(Misuse, match="ENDED_BY_APPLICATION"):
            async with covenant.transaction(), sessions() as session:
                place(session)
                await session.flush()
                await session.execute(text("COMMIT"), bind_arguments={"mapper": model})
        async with sessions() as holder:
            await holder.get(model, 9, with_for_update=True)
            with pytest.raises(Conflict):
                async with covenant.transaction(lock_timeout=0.1), sessions() as session:
                    await session.get(model, 9, with_for_update=True)
            with pytest.raises(Aborted):
                async with covenant.transaction(), sessions() as session:
                    place(session)
                    await session.commit()
                    with suppress(asyncio.TimeoutError):
                        await asyncio.wait_for(session.get(model, 9, with_for_update=True), 0.2)
    assert items() == [[9], [9]]


def test_the_connection_of_asyncpg() -> None:
    async def main() -> None:
        engines = async_engines()
        covenant = manage(AsyncCovenant(COORDINATOR, engines))
        with pytest.raises(Misuse, match="was not sent"):
            async with covenant.transaction() as tx:
                async with engines["orders"].begin() as connection:
                    raw: Any = (await connection.get_raw_connection()).driver_connection
                    await raw.copy_records_to_table("item", records=[(1, 0)])
                await (await tx.connection("orders")).fetchval("COMMIT")
        async with covenant.transaction() as tx:
            orders = await tx.connection("orders")
            with suppress(asyncpg.NotNullViolationError):
                async with orders.transaction():
                    await orders.execute("INSERT INTO item VALUES ($1, $2)", 2, None)
            async with tx.nested():
                await orders.execute("INSERT INTO item VALUES ($1, $2)", 3, 0)
        for engine in engines.values():
            await engine.dispose()

    asyncio.run(main())
    assert items() == [[3], []]


def test_a_blocking_session_beside_an_asyncio_one() -> None:
    async def main() -> None:
        orders, stock = async_engines()["orders"], create_engine(url_for("pymysql"))
        async with AsyncCovenant(COORDINATOR, {"orders": orders, "stock": stock}).transaction():
            await async_sessionmaker(orders)().execute(INSERT, {"id": 1})
            await asyncio.to_thread(Session(stock).execute, INSERT, {"id": 1})
        await orders.dispose()
        stock.dispose()

    asyncio.run(main())
    assert items() == [[1], [1]]


def test_asyncpg_reports_a_warning_about_the_standby(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        engines = async_engines()
        with pytest.raises(Unknown, match="NOT_REPLICATED"):
            async with AsyncCovenant(COORDINATOR, engines).transaction() as tx:
                await (await tx.connection("orders")).execute(
                    "CREATE TEMP TABLE warned (id INT); "
                    "CREATE FUNCTION pg_temp.warn() RETURNS trigger LANGUAGE plpgsql AS "
                    "$$ BEGIN RAISE WARNING 'cancelled'; RETURN NULL; END $$; "
                    "CREATE CONSTRAINT TRIGGER warn AFTER INSERT ON warned INITIALLY DEFERRED "
                    "FOR EACH ROW EXECUTE FUNCTION pg_temp.warn(); INSERT INTO warned VALUES (1)"
                )
        await engines["orders"].dispose()

    # Only an administrator can make the server wait for a standby, so a trigger warns during the commit instead.
    monkeypatch.setattr("covenant_sql._drivers.asyncpg.STANDBY_WAIT", "exec_stmt_raise")
    asyncio.run(main())
