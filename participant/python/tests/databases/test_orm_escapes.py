"""No mode of a connection, no call on it and no second Covenant lets a session keep half of its work."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

import psycopg2
import pytest
from sqlalchemy import create_engine, event, select
from sqlalchemy.orm import Session

from covenant_sql import Covenant, Error, Misuse, outside
from covenant_sql.sqlalchemy import manage

from .orm import INSERT, MODELS, Cancelled, InOrders, InStock, Order, Stock, application, listen, place, url_for
from .shop import BOTH, COORDINATOR, by_url, insert, items
from .test_orm_drivers import with_asyncio

ENDS_CONNECTIONS = pytest.mark.filterwarnings("ignore:transaction already deassociated")
AUTOCOMMIT: dict[str, Any] = {"isolation_level": "AUTOCOMMIT"}
MODES: dict[str, dict[str, Any]] = {
    "engine": AUTOCOMMIT,
    "engine's options": {"execution_options": AUTOCOMMIT},
    "driver": {"connect_args": {"autocommit": True}},
    "derived engine": {},
    "connection": {},
}


@contextmanager
def engines_of(orders: str = "psycopg", stock: str = "pymysql", **options: dict[str, Any]) -> Iterator[dict[str, Any]]:
    drivers = {"orders": orders, "stock": stock}
    engines = {name: create_engine(url_for(drivers[name]), **options.get(f"for_{name}", {})) for name in BOTH}
    yield engines
    for engine in engines.values():
        engine.dispose()


def session_on(engines: dict[str, Any]) -> Session:
    return Session(binds={InOrders: engines["orders"], InStock: engines["stock"]})


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("database", BOTH)
def test_a_write_in_autocommit_mode_joins_a_block_or_is_refused(database: str, mode: str) -> None:
    def work(item: int) -> None:
        with session_on(engines) as session:
            if mode == "connection":
                session.connection({"mapper": MODELS[database]}, AUTOCOMMIT)
            assert not session.get(MODELS[database], 9)
            place(session, item)
            session.commit()

    with engines_of("psycopg", "pymysql", **{f"for_{database}": MODES[mode]}) as engines:
        covenant = manage(Covenant(COORDINATOR, engines))
        if mode == "derived engine":
            engines[database] = engines[database].execution_options(**AUTOCOMMIT)
        with pytest.raises(Misuse, match=r"AUTOCOMMIT.*outside\(\)"):
            work(1)
        with pytest.raises(Cancelled), covenant.transaction():
            work(2)
            raise Cancelled
        with outside():
            work(3)
    assert items() == [[3], [3]]


def test_sqlite_may_send_its_own_begin(tmp_path: Path) -> None:
    engine = create_engine(f"sqlite:///{tmp_path}/shop", connect_args={"isolation_level": None})
    InOrders.metadata.create_all(engine)
    manage(Covenant(COORDINATOR, {"orders": engine}))
    with Session(engine) as session:
        session.add(Order(id=1))
        session.flush()
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with Session(engine) as session:
        for item, end in ((2, session.rollback), (3, session.commit)):
            session.add(Order(id=item))
            session.flush()
            end()
        assert session.scalars(select(Order.id)).all() == [1, 3]
    engine.dispose()


def end_one_connection(session: Session) -> None:
    """Before the second database, at each of the layers through which an application can do that."""
    layers: list[Callable[[Any], Any]] = [
        lambda one: one,
        lambda one: one.connection,
        lambda one: one.connection.dbapi_connection,
    ]
    for first, second in ((Order, Stock), (Stock, Order)):
        for layer in layers:
            for end in ("rollback", "commit"):
                # psycopg2 refuses by itself.
                with pytest.raises((Error, psycopg2.ProgrammingError), match=r"ROLLED_BACK|ENDED_BY_APPLICATION|two-phase"):
                    session.add(first(id=1))
                    session.flush()
                    getattr(layer(session.connection({"mapper": first})), end)()
                    session.add(second(id=1))
                    session.commit()
                session.rollback()
                assert items() == [[], []]
    place(session)
    session.commit()
    assert items() == [[1], [1]]


@ENDS_CONNECTIONS
@pytest.mark.parametrize(("orders", "stock"), [("psycopg", "pymysql"), ("psycopg2", "mysqldb")])
def test_one_connection_cannot_end_a_part(orders: str, stock: str) -> None:
    with engines_of(orders, stock) as engines, session_on(engines) as session:
        manage(Covenant(COORDINATOR, engines))
        end_one_connection(session)


@ENDS_CONNECTIONS
@with_asyncio
async def test_one_asyncio_connection_cannot_end_a_part(_covenant: object, sessions: Any, _engines: Any) -> None:
    async with sessions() as session:
        await session.run_sync(end_one_connection)


@pytest.mark.parametrize("style", ["replaces", "adds", "adds to None"])
def test_each_commit_in_a_block_has_its_own_after_commit(style: str) -> None:
    def collect(session: Any) -> None:
        added = [order.id for order in session.new]
        if style == "adds":
            session.info.setdefault("added", []).extend(added)
        elif style == "replaces" or session.added is None:
            session.added = added
        else:
            session.added.extend(added)

    def publish(session: Any) -> None:
        published.append((session.info.pop("added") if style == "adds" else session.added, items()[0]))
        session.added = None

    published: list[object] = []
    with application() as app, app.sessions() as session:
        vars(session)["added"], seen = None, listen(session)
        event.listen(session, "before_commit", collect)
        event.listen(session, "after_commit", publish)
        with app.covenant.transaction() as tx:
            for item in (1, 2, 3, 4):
                with suppress(Cancelled), tx.nested() if item % 2 == 0 else nullcontext():
                    session.add(Order(id=item))
                    session.commit()
                    if item == 4:
                        raise Cancelled
            assert "after_commit" not in seen
    assert published == [([item], [1, 2, 3]) for item in (1, 2, 3)]


def test_a_managed_engine_of_another_covenant_is_refused() -> None:
    with application() as app:
        with pytest.raises(Misuse, match="OTHER_COVENANT"), by_url().transaction() as tx:
            insert(tx, 1)
            with suppress(Misuse), app.sessions.begin() as session:
                assert not session.get(Order, 2)
                place(session, 2)
        with by_url().transaction(), outside(), app.sessions.begin() as session:
            place(session, 3)
        with pytest.raises(Misuse, match="OTHER_COVENANT"), by_url().transaction(), app.engines["stock"].begin() as plain:
            plain.execute(INSERT, {"id": 4})
    assert items() == [[3], [3]]


def test_an_engine_that_is_only_given_to_another_covenant_is_refused() -> None:
    with application(is_managed=False) as app, pytest.raises(Misuse, match="OTHER_COVENANT"), by_url().transaction() as tx:
        insert(tx, 1)
        with suppress(Misuse), app.sessions.begin() as session:
            session.add(Order(id=2))
    assert items() == [[], []]


def test_a_session_cannot_span_two_covenants() -> None:
    with engines_of() as engines, session_on(engines) as session:
        manage(Covenant(COORDINATOR, {"orders": engines["orders"]}))
        Covenant(COORDINATOR, {"stock": engines["stock"]})
        session.execute(INSERT, {"id": 1}, bind_arguments={"mapper": Stock})
        session.add(Order(id=1))
        with pytest.raises(Misuse, match="DATABASE_UNKNOWN"):
            session.commit()
    assert items() == [[], []]
