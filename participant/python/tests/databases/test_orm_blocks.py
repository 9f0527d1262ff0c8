"""Inside a block, whatever goes through one of Covenant's engines joins it, or is refused before it takes effect."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from contextvars import copy_context
from typing import Any

import pytest
from sqlalchemy import create_engine, event, inspect, select, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session, scoped_session

from covenant_sql import Aborted, Misuse, outside, testing

from .orm import INSERT, MODELS, App, Cancelled, InOrders, InStock, Order, Stock, application, listen, place
from .shop import BOTH, engine_url, insert, items, sql


@pytest.fixture(params=["given", "managed"])
def app(request: pytest.FixtureRequest) -> Iterator[App]:
    with application(request.param == "managed") as app:
        yield app


@pytest.fixture
def managed() -> Iterator[App]:
    with application(max_overflow=1) as app:
        yield app


def both_outcomes(app: App, work: Callable[[int], object]) -> None:
    with pytest.raises(Cancelled), app.covenant.transaction():
        work(1)
        raise Cancelled
    with app.covenant.transaction():
        work(2)
        assert items() == [[], []]
    assert items() == [[2], [2]]


@pytest.mark.parametrize("last", ["commit", "flush", "in_transaction"])
def test_a_session_joins(app: App, last: str) -> None:
    session = scoped_session(app.sessions)

    def work(item: int) -> None:
        place(session, item)
        getattr(session(), last)()

    both_outcomes(app, work)


def test_sessions_of_every_making_join(app: App) -> None:
    class Routing(Session):
        def get_bind(self, mapper: Any = None, *_: Any, **__: Any) -> Any:
            return app.engines["stock"].execution_options(logging_token="routed")

    def work(item: int) -> None:
        with Session(app.engines["orders"]) as session, session.begin():
            session.add(Order(id=item))
        Routing().add(Stock(id=item))

    both_outcomes(app, work)


def test_the_binds_of_the_transactions_own_session_join(app: App) -> None:
    with app.covenant.transaction() as tx:
        place(tx.session("orders", binds={Stock: app.engines["stock"]}))
    assert items() == [[1], [1]]


def test_a_write_through_an_unknown_bind_is_refused(app: App) -> None:
    other = create_engine(engine_url("stock"))
    with Session(binds={InOrders: app.engines["orders"], InStock: other}) as session:
        with pytest.raises(Misuse, match="DATABASE_UNKNOWN"), app.covenant.transaction():
            place(session)
        with app.covenant.transaction():
            session.add(Order(id=2 + len(session.scalars(select(Stock)).all())))
    other.dispose()
    assert items() == [[2], []]


def test_connections_of_a_managed_engine_join(managed: App) -> None:
    def work(item: int) -> None:
        with managed.engines["orders"].execution_options(isolation_level="AUTOCOMMIT").begin() as connection:
            connection.execute(INSERT, {"id": item})
        with closing(managed.engines["stock"].raw_connection()) as raw:
            raw.cursor().execute("INSERT INTO item (id) VALUES (%s)", [item])
            raw.commit()

    both_outcomes(managed, work)
    with suppress(Cancelled), managed.covenant.transaction() as tx:
        insert(tx, 3)
        with outside(), managed.sessions.begin() as session:
            place(session, 4)
        raise Cancelled
    assert items() == [[2, 4], [2, 4]]


def test_a_connection_of_an_engine_that_is_only_given_is_refused() -> None:
    with application(is_managed=False, pool_size=3) as app, app.engines["orders"].connect() as earlier:
        for connect in (app.engines["orders"].connect, lambda: nullcontext(earlier)):
            with pytest.raises(Misuse, match=r"NOT_JOINED.*manage\(\).*outside\(\)"), app.covenant.transaction() as tx:
                insert(tx, 1)
                with suppress(Exception), connect() as connection:
                    connection.execute(INSERT, {"id": 2})
                    connection.commit()
        with app.covenant.transaction(), outside(), app.engines["orders"].begin() as connection:
            connection.execute(INSERT, {"id": 3})
    assert items() == [[3], []]


def test_what_was_taken_before_the_block_joins(managed: App) -> None:
    with managed.engines["orders"].connect() as connection, closing(managed.engines["stock"].raw_connection()) as raw:
        cursor = raw.cursor()
        cursor.execute("SELECT 1")
        connection.execute(text("SELECT 1"))
        both_outcomes(
            managed,
            lambda item: (connection.execute(INSERT, {"id": item}), cursor.execute(f"INSERT INTO item VALUES ({item}, 0)")),
        )
        connection.execute(INSERT, {"id": 3})
        connection.commit()
    assert items() == [[2, 3], [2]]


def test_an_object_that_was_read_before_the_block_joins(app: App) -> None:
    app.covenant.run(None, lambda tx: insert(tx, 1))
    with app.sessions.begin() as session:
        order, stock = session.get_one(Order, 1), session.get_one(Stock, 1)
        with suppress(Cancelled), app.covenant.transaction():
            order.n = stock.n = 7
            raise Cancelled
        with app.covenant.transaction():
            order.n, stock.n = order.n + 1, stock.n + 1
        assert [sql(name, "SELECT n FROM item") for name in BOTH] == [[(1,)], [(1,)]]
        session.add(Order(id=order.n + 1))
    assert items() == [[1, 2], [1]]


@pytest.mark.parametrize("earlier", ["INSERT INTO item (id) VALUES (9)", "SELECT id FROM item FOR UPDATE"])
@pytest.mark.parametrize("database", BOTH)
def test_earlier_changes_and_locks_are_refused(app: App, database: str, earlier: str) -> None:
    with Session(app.engines[database]) as session:
        session.execute(text(earlier))
        with pytest.raises(Misuse, match="BEGAN_EARLIER"), app.covenant.transaction(), suppress(Misuse):
            session.execute(INSERT, {"id": 1})
    assert items() == [[], []]


def test_listeners_run_around_the_global_commit(app: App) -> None:
    visible = []
    with app.covenant.transaction(), app.sessions() as session:
        seen = listen(session)
        event.listen(session, "before_commit", lambda _: session.add(Stock(id=1)))
        event.listen(session, "after_commit", lambda _: visible.append((items(), order.id)))
        session.add(order := Order(id=1))
        session.commit()
        assert seen == ["before_commit"]
        assert inspect(order).expired
    assert (seen, visible) == (["before_commit", "after_commit"], [([[1], [1]], 1)])
    for cancel, outcome in ((True, "after_rollback"), (False, "after_commit")):
        with suppress(Cancelled), app.covenant.transaction() as tx:
            seen = listen(own := tx.session("orders"))
            own.add(order := Order(id=2))
            if cancel:
                raise Cancelled
        assert (seen[-1], order.id) == (outcome, 2)


def test_an_abort_reaches_a_session_that_has_committed(app: App) -> None:
    with app.sessions() as session:
        seen = listen(session)
        with suppress(Cancelled), app.covenant.transaction():
            session.add(order := Order(id=1))
            session.commit()
            raise Cancelled
        assert (seen, inspect(order).transient) == (["before_commit", "after_rollback"], True)


@pytest.mark.parametrize("drop", ["rollback", "close"])
@pytest.mark.parametrize("is_sent", [True, False])
def test_dropped_changes_fail_the_transaction(app: App, drop: str, is_sent: bool) -> None:
    with app.sessions() as session:
        with pytest.raises(Aborted, match="ROLLED_BACK"), app.covenant.transaction() as tx:
            insert(tx, 1, ("stock",))
            session.add(Order(id=1))
            session.flush() if is_sent else None
            getattr(session, drop)()
        with app.covenant.transaction():
            place(session, 2)
            session.commit()
            session.get(Order, 2)
            getattr(session, drop)()
    assert items() == [[2], [2]]


@pytest.mark.parametrize("database", BOTH)
def test_savepoints_and_children_undo_their_part(app: App, database: str) -> None:
    model = MODELS[database]
    with app.sessions() as session, app.covenant.transaction() as tx:
        place(session, 1)
        with suppress(IntegrityError), session.begin_nested():
            session.add_all([model(id=5), model(id=6, n=None)])
            session.execute(INSERT, {"id": 1}, bind_arguments={"mapper": model})
        with suppress(IntegrityError), tx.nested():
            place(session, 2)
            session.commit()
            session.expunge_all()
            session.add(model(id=1))
            session.commit()
        with tx.nested(), app.sessions.begin() as other:
            place(other, 3)
    assert items() == [[1, 3], [1, 3]]


def test_a_savepoint_does_not_undo_the_work_of_another_session(app: App) -> None:
    with pytest.raises(Aborted, match="another session"), app.covenant.transaction(), app.sessions() as first:
        savepoint = first.begin_nested()
        first.get(Order, 1)
        with app.sessions.begin() as second:
            place(second)
        savepoint.rollback()
    assert items() == [[], []]


def test_a_stream_in_mysql_survives_the_writes_of_another_session(app: App) -> None:
    app.covenant.run(None, lambda tx: [insert(tx, item) for item in range(1, 6)])
    with app.covenant.transaction(), app.sessions() as reader, app.sessions.begin() as writer:
        for stock in reader.scalars(select(Stock).execution_options(yield_per=1)):
            writer.add(Stock(id=stock.id + 5))
            writer.flush()
    assert items()[1] == list(range(1, 11))


def test_a_session_that_has_joined_cannot_work_elsewhere(app: App) -> None:
    with app.sessions() as session, app.covenant.transaction():
        place(session)
        for elsewhere in (outside(), app.covenant.transaction(independent=True)):
            with pytest.raises(Misuse, match="OTHER_TRANSACTION"), elsewhere:
                place(session, 2)
    assert items() == [[1], [1]]


def test_another_isolation_level_is_used_or_refused(app: App) -> None:
    strict, level = app.engines["orders"].execution_options(isolation_level="SERIALIZABLE"), "SHOW transaction_isolation"
    with app.covenant.transaction(), Session(strict) as session:
        assert session.scalar(text(level)) == "serializable"
    with pytest.raises(Misuse, match="OTHER_OPTIONS"), app.covenant.transaction() as tx, Session(strict) as session:
        assert tx.connection("orders").execute(level).fetchone() == ("read committed",)
        session.execute(text(level))


@pytest.mark.parametrize("is_explicit", [False, True])
def test_a_called_service_refuses_a_listener_for_the_commit(app: App, is_explicit: bool) -> None:
    with app.covenant.transaction() as tx:
        call = tx.call()
        with pytest.raises(Misuse, match=r"NO_OUTCOME.*emit"), app.covenant.join(call.context) as service:
            session = service.session("orders") if is_explicit else app.sessions()
            listen(session)
            session.add(Order(id=1))
        call.drop()
    assert items() == [[], []]


def test_a_read_only_session_cannot_write_on_anothers_connection(app: App) -> None:
    reading = app.engines["orders"].execution_options(postgresql_readonly=True)
    with pytest.raises(Misuse, match="OTHER_OPTIONS"), app.covenant.transaction() as tx, Session(reading) as session:
        tx.connection("orders").execute("SELECT 1")
        session.execute(INSERT, {"id": 1})
    assert items() == [[], []]


@pytest.mark.parametrize("database", BOTH)
def test_a_test_can_enclose_a_block_in_its_own_transaction(app: App, database: str) -> None:
    with testing.test_mode(), app.engines[database].connect() as connection, connection.begin() as enclosing:
        with Session(connection, join_transaction_mode="create_savepoint") as session:
            for item in (1, 2, 3):
                with suppress(Cancelled), app.covenant.transaction():
                    session.add(MODELS[database](id=item))
                    session.commit()
                    if item == 2:
                        raise Cancelled
                assert session.get(MODELS[database], 1)
            assert session.scalars(text("SELECT id FROM item ORDER BY id")).all() == [1, 3]
        enclosing.rollback()
    assert items() == [[], []]


def test_a_session_can_begin_in_a_child_with_a_savepoint_or_a_bulk_insert(app: App) -> None:
    with app.covenant.transaction() as tx:
        for item in (1, 2):
            with suppress(Cancelled), tx.nested(), app.sessions.begin() as first, app.sessions.begin() as second:
                with first.begin_nested():
                    first.add(Order(id=item))
                second.bulk_save_objects([Stock(id=item)])
                if item == 1:
                    raise Cancelled
    assert items() == [[2], [2]]


def test_a_thread_that_outlives_an_abort_cannot_commit(app: App) -> None:
    has_flushed, has_aborted = threading.Event(), threading.Event()

    def work() -> None:
        with app.sessions() as session:
            place(session)
            session.flush()
            has_flushed.set()
            has_aborted.wait(60)
            session.commit()

    with ThreadPoolExecutor(1) as threads:
        with suppress(Cancelled), app.covenant.transaction():
            late = threads.submit(copy_context().run, work)
            has_flushed.wait(60)
            raise Cancelled
        has_aborted.set()
        with pytest.raises(Misuse, match="ENDED"):
            late.result()
    assert items() == [[], []]
