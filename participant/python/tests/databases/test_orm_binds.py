"""However a session is bound, its databases commit together or it is refused. With one database it works as usual."""

import asyncio
import gc
from contextlib import ExitStack, nullcontext, suppress

import pytest
from sqlalchemy import create_engine, event, select, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from covenant_sql import Aborted, AsyncCovenant, Covenant, Misuse, SetupError, outside, testing
from covenant_sql.sqlalchemy import manage, transaction_of

from .orm import INSERT, Cancelled, InOrders, InStock, Order, Stock, application, async_engines, place
from .shop import BOTH, COORDINATOR, items, prepared, sql
from .test_orm_commits import seats  # noqa: F401


@pytest.fixture
def app(proxy):
    with application(coordinator=proxy.url, max_overflow=1) as app:
        yield app


@pytest.fixture
def connections(app):
    with app.engines["orders"].connect() as orders, app.engines["stock"].connect() as stock:
        yield {InOrders: orders, InStock: stock}


@pytest.mark.usefixtures("seats")
@pytest.mark.parametrize("twophase", [False, True])
@pytest.mark.parametrize("bound", [[], [InOrders], [InStock], [InOrders, InStock]])
def test_a_session_commits_through_the_coordinator(app, proxy, connections, bound, twophase):
    binds = {base: one if base in bound else one.engine for base, one in connections.items()}
    with Session(binds=binds, twophase=twophase) as session:
        place(session, 1)
        session.commit()
        place(session, 2)
        with pytest.raises(IntegrityError):
            session.commit()
    for item, end in ((3, "rollback"), (4, "commit")):
        connections[InStock].execute(INSERT, {"id": item})
        getattr(connections[InStock], end)()
    assert (items(), len(proxy.requests["Execute"])) == ([[1], [1, 4]], 1)


@pytest.mark.usefixtures("seats")
@pytest.mark.parametrize("twophase", [False, True])
def test_an_asyncio_session_on_connections(twophase):
    async def main():
        manage(AsyncCovenant(COORDINATOR, engines := async_engines()))
        async with engines["orders"].connect() as orders, engines["stock"].connect() as stock:
            event.listen(stock.sync_connection, "commit_twophase" if twophase else "commit", lambda *_: seen.append(items()))
            for item in (1, 2):
                with suppress(IntegrityError):
                    async with AsyncSession(binds={InOrders: orders, InStock: stock}, twophase=twophase) as session:
                        place(session, item)
                        await session.commit()
        for engine in engines.values():
            await engine.dispose()

    seen = []
    asyncio.run(main())
    assert seen == [items()] == [[[1], [1]]]


def test_a_twophase_session_joins_a_block(app):
    for item in (1, 2):
        with suppress(ZeroDivisionError), app.covenant.transaction(), app.sessions(twophase=True) as session:
            place(session, item)
            session.commit()
            assert 1 / (item - 1)
    assert items() == [[2], [2]]


@pytest.mark.parametrize("database", BOTH)
def test_prepare_is_real_or_refused(app, database):
    with app.sessions(twophase=True) as session, pytest.raises(Misuse, match="call only commit"):
        place(session)
        session.prepare()
    with Session(app.engines[database], twophase=True) as session:
        session.execute(INSERT, {"id": 2})
        with pytest.raises(Misuse, match="binds"):
            session.connection({"bind": next(one for one in app.engines.values() if one is not session.bind)})
        session.prepare()
        assert prepared() == 1
        session.commit()
        session.execute(INSERT, {"id": 3})
        transaction_of(session).emit("TooLate")
        with pytest.raises(Misuse, match="BEGAN_EARLIER"):
            session.commit()
        assert prepared() == 0
    assert items() == [[2] * (name == database) for name in BOTH]


@pytest.mark.parametrize("begun", [[InOrders], [InStock], [InOrders, InStock]])
def test_transactions_that_the_application_began_do_not_commit_in_turn(app, connections, begun):
    def work(item):
        with ExitStack() as stack:
            for base in begun:
                stack.enter_context(connections[base].begin())
            with Session(binds=connections) as session:
                place(session, item)
                session.commit()

    with pytest.raises(Misuse, match=r"covenant\.transaction\(\).*outside\(\)"):
        work(1)
    with app.covenant.transaction():
        work(2)
    with outside():
        work(3)
    assert items() == [[2, 3], [2, 3]]


def test_a_session_that_controls_them_fully_commits_them_together(proxy, connections):
    for connection in connections.values():
        connection.begin()
    with Session(binds=connections, join_transaction_mode="control_fully") as session:
        place(session)
        session.commit()
    assert (items(), len(proxy.requests["Execute"])) == ([[1], [1]], 1)


@pytest.mark.parametrize("key", [None, "order-1"])
def test_a_connection_keeps_its_schema(connections, key):
    sql("orders", "CREATE SCHEMA tenant; CREATE TABLE tenant.item (LIKE item)")
    try:
        connections[InOrders].execute(text("SET search_path = tenant"))
        connections[InOrders].commit()
        with Session(binds=connections) as session:
            transaction_of(session, key=key)
            place(session)
            session.commit()
        assert (sql("orders", "SELECT id FROM tenant.item"), items()) == ([(1,)], [[], [1]])
    finally:
        sql("orders", "DROP SCHEMA tenant CASCADE")


def test_a_connection_commits_the_work_of_a_forgotten_session(connections):
    Session(connections[InOrders]).execute(INSERT, {"id": 1})
    gc.collect()
    connections[InOrders].commit()
    assert items() == [[1], []]


@pytest.mark.parametrize("database", BOTH)
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK", "AUTOCOMMIT"])
def test_one_database_may_end_its_transaction_itself(app, database, end):
    with Session(app.engines[database]) as session:
        session.connection(execution_options={"isolation_level": end} if end == "AUTOCOMMIT" else {})
        session.execute(INSERT, {"id": 1})
        if end != "AUTOCOMMIT":
            session.execute(text(end))
        assert items()[BOTH.index(database)] == [1] * (end != "ROLLBACK")
        session.execute(INSERT, {"id": 2})
        session.commit()
    assert items()[BOTH.index(database)] == [1, 2][end == "ROLLBACK" :]


@pytest.mark.parametrize("is_in_memory", [False, True])
@pytest.mark.parametrize("is_test", [False, True])
def test_aiosqlite_works_alone_and_in_tests(tmp_path, is_in_memory, is_test):
    async def work():
        for base, engine in binds.items():
            async with engine.begin() as connection:
                await connection.run_sync(base.metadata.create_all)
        async with AsyncSession(binds=binds) as session:
            for item, end in ((1, session.rollback), (2, session.commit)):
                session.add(Order(id=item))
                await session.flush()
                await end()
            with suppress(Cancelled):
                async with covenant.transaction() as tx:
                    await (await tx.connection("orders")).execute("DELETE FROM item")
                    session.add(Order(id=3))
                    await session.commit()
                    raise Cancelled
            place(session, 4)
            with nullcontext() if is_test else pytest.raises(SetupError, match="SQLite"):
                await session.commit()
            await session.rollback()
            return [(await session.scalars(select(model.id))).all() for model in (Order, Stock)]

    async def main():
        try:
            return await work()
        finally:
            for engine in engines.values():
                await engine.dispose()

    engines = {name: create_async_engine(f"sqlite+aiosqlite:///{'' if is_in_memory else tmp_path / name}") for name in BOTH}
    covenant, binds = manage(AsyncCovenant(COORDINATOR, engines)), {InOrders: engines["orders"], InStock: engines["stock"]}
    with testing.test_mode() if is_test else nullcontext():
        assert asyncio.run(main()) == ([[2, 4], [4]] if is_test else [[2], []])


def test_sessions_may_overlap_on_sqlite_in_memory():
    InOrders.metadata.create_all(engine := create_engine("sqlite://"))
    manage(Covenant(COORDINATOR, {"orders": engine}))
    with Session(engine) as first, Session(engine) as second:
        first.add(Order(id=1))
        first.flush()
        second.add(Order(id=2))
        second.commit()
        first.commit()
        assert first.scalars(select(Order.id)).all() == [1, 2]
    engine.dispose()


def test_a_connection_commits_alone_only_while_it_is_the_only_one(connections):
    orders, stock = connections.values()
    with Session(binds=connections) as session:
        session.get(Order, 1)
        orders.execute(INSERT, {"id": 1})
        orders.commit()
    with Session(binds=connections) as session, pytest.raises(Aborted, match="ROLLED_BACK"):
        place(session, 2)
        session.flush()
        stock.rollback()
        orders.commit()
    assert items() == [[1], []]
