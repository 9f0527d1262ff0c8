"""The listeners of a pool run for each connection of a block, although all share one session."""

from contextlib import nullcontext
from itertools import product

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import Session, sessionmaker

from covenant_sql import Covenant, Misuse
from covenant_sql._core.settings.server import Server
from covenant_sql.sqlalchemy import manage

from .orm import application, url_for
from .shop import COORDINATOR, insert, items
from .test_tenants import VISIBLE, notes, refused  # noqa: F401

# ruff: noqa: F811


def test_a_counter_and_a_tracer_need_no_reading_and_no_further_connection(monkeypatch):
    monkeypatch.delattr(Server, "read")
    engine, out = create_engine(url_for("psycopg2"), pool_size=1, max_overflow=0, pool_timeout=5), {}

    def checked_out(connection, record, _):
        assert id(connection) not in out
        out[id(connection)] = record.info["began"] = 1
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1")
        connection.rollback()

    event.listen(engine, "checkout", checked_out)
    event.listen(engine, "checkin", lambda connection, record: (out.pop(id(connection)), record.info.pop("began")))
    with manage(Covenant(COORDINATOR, {"orders": engine})).transaction():
        sessions = [Session(engine) for _ in range(3)]
        for item in range(6):
            sessions[item % 3].execute(text(f"INSERT INTO item (id) VALUES ({item})"))
            sessions[item % 3].commit()
    for session in sessions:
        session.close()
    assert (items(), out, engine.pool.checkedin()) == ([list(range(6)), []], {}, 1)
    engine.dispose()


def test_a_hook_that_remembers_its_tenant_leaves_no_other_in_the_pool(notes):
    with application() as app:
        engine, tenant = app.engines["orders"], "red"

        def choose(connection, record, _):
            if record.info.get("tenant") != tenant:
                record.info["tenant"] = tenant
                connection.execute(f"SET shop.owner = '{tenant}'")
                connection.commit()

        def look():
            with Session(engine) as session:
                assert session.scalar(VISIBLE) == tenant

        event.listen(engine, "checkout", choose)
        with refused("'blue'.*'red'"), app.covenant.transaction():
            for tenant in ("red", "red", "blue"):  # noqa: B007
                look()
        for tenant in ("blue", "red"):  # noqa: B007
            look()
        with app.covenant.transaction(key="k"):
            tenant = "blue"
            look()
        for tenant in ("red", "blue"):  # noqa: B007
            look()


@pytest.mark.parametrize("way", ["cursor", "proxy", "with", "autocommit", "callproc"])
def test_a_checkout_listener_may_set_and_a_reset_listener_reset_in_any_usual_way(notes, way):
    engine, tenant = create_engine(url_for("psycopg2")), None

    def choose(connection, _, proxy):
        if tenant and way == "callproc":
            connection.cursor().callproc("set_config", ["shop.owner", tenant, False])
        elif tenant:
            if way == "autocommit":
                connection.autocommit = True
            with connection if way == "with" else nullcontext():
                (proxy if way == "proxy" else connection).cursor().execute("SET shop.owner = %s", [tenant])
            if way == "autocommit":
                connection.autocommit = False
        if way not in ("with", "autocommit"):
            connection.commit()

    def reset(connection, *_):
        connection.rollback()
        connection.cursor().execute("RESET ALL")
        connection.commit()

    def visit(*tenants):
        nonlocal tenant
        with manage(Covenant(COORDINATOR, {"orders": engine})).transaction():
            for tenant in tenants:
                with Session(engine) as session:
                    assert session.scalar(VISIBLE) == tenant

    event.listen(engine, "checkout", choose)
    event.listen(engine, "reset", reset)
    visit("red", "red", "red")
    for other in ("blue", None):
        with refused():
            visit("red", other)
    engine.dispose()


def test_a_listener_that_notes_its_shard_in_info_stays_right():
    engine = create_engine(url_for("pymysql"))

    @event.listens_for(engine, "before_cursor_execute")
    def choose(connection, cursor, *_):
        if connection.info.get("shard", "stock") != (shard := connection.get_execution_options()["shard"]):
            cursor.execute(f"USE {shard}")
            connection.info["shard"] = shard

    def visit(*shards):
        for shard in shards:
            with Session(engine.execution_options(shard=shard)) as session:
                assert session.scalar(text("SELECT DATABASE()")) == shard
                session.commit()

    covenant = manage(Covenant(COORDINATOR, {"stock": engine}, keys_in="stock"))
    for at, (warm, shard) in enumerate(product(["stock", "other"], repeat=2)):
        for key in (None, f"key {at}"):
            visit(warm)
            with covenant.transaction(key=key):
                visit(shard, shard)
            visit(warm, shard)
            with refused("database is"), covenant.transaction():
                visit(warm, "other" if warm == "stock" else "stock")
    engine.dispose()


def test_a_listeners_setting_that_no_commit_has_kept_stays_out_of_the_pool():
    with application() as app:
        make = sessionmaker(app.engines["orders"])
        event.listen(make, "after_begin", lambda _, __, on: on.exec_driver_sql("SET search_path = red"))
        with app.covenant.transaction(), make() as session:
            session.execute(text("SELECT 1"))
        with Session(app.engines["orders"]) as session:
            assert session.scalar(text("SELECT current_schema")) == "public"


def test_another_database_is_refused():
    with application(pool_size=2) as app, app.engines["orders"].connect() as first:
        event.listen(first.engine, "do_connect", lambda _, __, ___, named: named.update(dbname="other"))
        with first.engine.connect() as second, pytest.raises(Misuse, match="OTHER_SETTINGS"), app.covenant.transaction():
            for connection in (first, second):
                connection.execute(text("SELECT 1"))


def test_listeners_that_choose_no_tenant_do_no_harm():
    with application() as app, app.covenant.transaction(), Session(engine := app.engines["orders"]) as session:
        seen, first = set(), ["SET TRANSACTION DEFERRABLE; SELECT 1", "CREATE TEMP TABLE scratch () ON COMMIT DROP"]
        event.listen(engine, "checkout", lambda connection, *_: seen.add(connection))
        event.listen(session, "after_begin", lambda _, __, on: [on.exec_driver_sql(one) for one in first])
        session.execute(text("SET search_path = red"))
        for _ in range(3):
            session.commit()
            assert session.scalar(text("SHOW search_path")) == "red"
        assert len(seen) == 2


@pytest.mark.parametrize("driver", ["pymysql", "mysqldb"])
def test_a_key_is_stored_in_the_pools_database_and_not_in_the_tenants(driver):
    engines = {"orders": create_engine(url_for("psycopg")), "stock": create_engine(url_for(driver))}
    event.listen(engines["stock"], "checkout", lambda connection, *_: connection.select_db("other"))
    covenant = Covenant(COORDINATOR, engines, keys_in="stock")

    def work(tx):
        insert(tx, 1, ("orders",))
        Session(engines["stock"]).connection().exec_driver_sql("SELECT 1")
        tx.connection("stock").execute("INSERT INTO stock.item (id) SELECT 1 FROM DUAL WHERE DATABASE() = 'other'")

    assert [covenant.run("k", work).already_done for _ in range(2)] == [False, True]
    assert items() == [[1], [1]]
