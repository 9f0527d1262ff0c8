"""A statement has the settings of its own connection, or is refused. test_differential.py tries random programs."""

import asyncio
import io
import math
import os
from contextlib import nullcontext, suppress
from contextvars import ContextVar
from urllib.parse import urlsplit

import pytest
from django.db import DatabaseError, connections, transaction
from sqlalchemy import MetaData, Table, column, create_engine, event, select, text
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import Session, sessionmaker

from covenant_sql import Aborted, AsyncCovenant, Covenant, Misuse, SetupError, outside, reason_of
from covenant_sql._core.settings.server import Server
from covenant_sql.sqlalchemy import manage, transaction_of

from .django_shop import setup  # noqa: F401
from .orm import Cancelled, application, async_engines, place, url_for
from .shop import COORDINATOR, by_url, insert, items, sql
from .tenants import WRITE
from .test_differential import books  # noqa: F401
from .test_django import added_alias, closed_connections  # noqa: F401

# ruff: noqa: F811
VISIBLE = text("SELECT tenant FROM tenants.note")


@pytest.fixture
def notes():
    """Only the catalog has the name of the policy's variable."""
    sql(
        "orders",
        """CREATE SCHEMA tenants; CREATE TABLE tenants.note AS SELECT unnest('{red,blue,red}'::text[]) tenant;
        ALTER TABLE tenants.note ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY own ON tenants.note USING (tenant = current_setting('shop.owner', true));
        CREATE FUNCTION tenants.become(text) RETURNS text LANGUAGE sql
        AS $$ SELECT set_config('shop' || '.owner', $1, true) $$""",
    )
    yield
    sql("orders", "DROP SCHEMA tenants CASCADE")


def become(on, tenant):
    on.execute(text("SELECT tenants.become(:tenant)"), {"tenant": tenant})


def refused(*parts):
    return pytest.raises(Misuse, match=".*".join(["OTHER_SETTINGS", *parts]))


def listening(engine):
    make = sessionmaker(engine)
    event.listen(make, "after_begin", lambda session, _, on: become(on, session.info["of"]))
    return make


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_stream_gets_no_rows_of_another_tenant(notes, driver):
    engine = create_engine(url_for(driver), pool_size=1, max_overflow=0, pool_timeout=5)
    with refused(), manage(Covenant(COORDINATOR, {"orders": engine})).transaction():
        red, blue = Session(engine), Session(engine)
        red.execute(text("SET LOCAL shop.owner = 'red'"))
        rows = red.scalars(VISIBLE, execution_options={"yield_per": 1})
        blue.execute(text("SET LOCAL shop.owner = 'blue'"))
        assert list(rows) == ["red", "red"]
    engine.dispose()


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
@pytest.mark.parametrize("hook", ["after_begin", "checkout"])
def test_tasks_share_one_tenant(notes, driver, hook):
    chosen = ContextVar("tenant")

    def choose(connection, *_):
        connection.cursor().execute(f"SET shop.owner = '{chosen.get()}'")
        connection.commit()

    async def main(tenants):
        engine = async_engines(driver)["orders"]
        make = async_sessionmaker(engine, sync_session_class=listening(None).class_ if hook == "after_begin" else Session)
        if hook == "checkout":
            event.listen(engine.sync_engine, hook, choose)

        async def look(tenant):
            chosen.set(tenant)
            async with make(info={"of": tenant}) as session:
                for _ in range(3):
                    assert await session.scalar(VISIBLE) == tenant

        try:
            async with manage(AsyncCovenant(COORDINATOR, {"orders": engine})).transaction():
                for error in await asyncio.gather(*map(look, tenants), return_exceptions=True):
                    assert error is None or reason_of(error) == "OTHER_SETTINGS", repr(error)
        finally:
            await engine.dispose()

    asyncio.run(main(["red"] * 3))
    with refused():
        asyncio.run(main(["red", "blue"]))


@pytest.mark.parametrize(
    ("database", "first", "second", "said"),
    [
        ("orders", "SET LOCAL app.tenant = 'red'", "SET LOCAL app.tenant = 'blue'", "app.tenant is 'blue', .* had 'red'"),
        ("orders", "SET LOCAL search_path = red", "SELECT 1", "search_path is 'red' .* has the pool's default"),
        ("orders", "SELECT 1", "SET ROLE pg_read_all_stats", "role is 'pg_read_all_stats', .* had the default"),
        ("orders", "SELECT tenants.become('red')", "SELECT 1", "shop.owner is 'red'"),
        ("orders", "SELECT ok FROM tenants.become('red') ok", "SELECT tenants.become('blue')", "shop.owner is 'red'"),
        ("stock", "SET @tenant = 'red'", "SELECT @tenant := 'blue'", "@tenant is 'blue', .* had 'red'"),
        ("stock", "SET @tenant = 1", "INSERT INTO item SELECT @tenant, 0", "@tenant is '1' from other work"),
        ("stock", "USE other", "SELECT 1", "database is 'other' .* has the pool's default"),
    ],
)
def test_the_error_names_the_setting_both_values_and_the_cure(notes, database, first, second, said):
    with application(pool_size=2) as app, refused(said, "a transaction for each tenant"), app.covenant.transaction():
        for statement in (first, second):
            with Session(app.engines[database]) as session, session.begin():
                session.connection().exec_driver_sql(statement)
                session.execute(text("SELECT 2"))


BOTH_RED, BLUE = "SET LOCAL app.other = 1; SET LOCAL app.tenant = red", "SET LOCAL app.tenant = blue"


@pytest.mark.parametrize(
    "steps",
    [
        [(0, BOTH_RED), (1, BOTH_RED), (1, BLUE), (1, "SELECT 1"), (0, "SELECT 1")],
        [(0, "SELECT books.become('red')"), (0, BLUE), (1, "SELECT books.become('red')"), (0, "SELECT 1")],
        [(0, "SET LOCAL app.tenant = red"), (0, WRITE), (2, BLUE)],
        [(0, "SET LOCAL app.tenant = red"), (1, f"SET LOCAL app.other = 1; SELECT 1; {BLUE}")],
    ],
)
def test_a_change_that_another_statement_covers_does_not_count_as_in_force(books, steps):
    with application() as app, refused(), app.covenant.transaction() as tx:
        sessions = [Session(app.engines["orders"]) for _ in range(2)]
        for at, statement in steps:
            sessions[at].execute(text(statement)) if at < 2 else tx.connection("orders").execute(statement)


def test_a_setting_that_is_made_on_the_drivers_connection_is_found(notes):
    with application() as app, refused("shop.owner is 'red'"), app.covenant.transaction():
        first, second = (Session(app.engines["orders"]) for _ in range(2))
        first.connection().connection.driver_connection.execute("SET LOCAL shop.owner = 'red'")
        second.scalar(VISIBLE)


@pytest.mark.parametrize("has_trigger", [False, True])
def test_a_reset_after_a_commit_is_refused_only_for_a_deferred_trigger(books, has_trigger):
    with application() as app, refused("deferred triggers") if has_trigger else nullcontext(), app.covenant.transaction():
        for _ in range(2):
            with app.engines["orders"].connect() as connection:
                connection.execute(text("SET search_path = books"))
                connection.execute(text(WRITE if has_trigger else "INSERT INTO seen VALUES ('x')"))
                connection.commit()
                connection.execute(text("RESET search_path"))
                connection.commit()
    assert sql("orders", "SELECT count(*) FROM books.seen") == [(0 if has_trigger else 2,)]


@pytest.mark.parametrize("step", ["block", "key", "aborted child"])
def test_a_listeners_choice_outlasts_the_librarys_own_steps(notes, step):
    with application() as app, listening(app.engines["orders"])(info={"of": "red"}) as session:
        if step != "aborted child":
            session.scalar(VISIBLE)
        with nullcontext(transaction_of(session, key="k")) if step == "key" else app.covenant.transaction() as tx:
            with suppress(Cancelled), tx.nested():
                assert session.scalar(VISIBLE) == "red"
                raise Cancelled
            assert session.scalar(VISIBLE) == "red"


def test_what_the_transactions_own_connection_sets_holds_for_all(notes):
    with application() as app, app.covenant.transaction() as tx:
        own, engine = tx.connection("orders"), app.engines["orders"]
        own.execute("SET LOCAL shop.owner = 'red'")
        own.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        assert Session(engine).scalar(VISIBLE) == "red"
        assert own.execute(VISIBLE.text).fetchone() == ("red",)
        for undoing in (tx.nested, own.transaction):
            with suppress(Cancelled), undoing():
                own.execute("SET LOCAL shop.owner = 'blue'")
                own.execute("SELECT 1")
                raise Cancelled
            assert (Session(engine).scalar(VISIBLE), own.execute(VISIBLE.text).fetchone()) == ("red", ("red",))
        own.execute("SET LOCAL shop.owner = 'blue'")
        assert Session(engine).scalar(VISIBLE) == "blue"


def test_a_session_translates_schemas_anew_after_its_commit():
    with application() as app, app.covenant.transaction(), Session(app.engines["orders"]) as session:
        for schema, name in (("pg_catalog", "pg_class"), ("information_schema", "tables")):
            session.connection(execution_options={"schema_translate_map": {"tenant": schema}})
            assert (
                session.scalar(select(column("1", is_literal=True)).select_from(Table(name, MetaData(), schema="tenant")))
                == 1
            )
            session.commit()


@pytest.mark.parametrize("options", [None, {}, {"key": "k"}])
def test_one_plain_session_asks_for_no_setting(monkeypatch, options):
    monkeypatch.delattr(Server, "read")
    with (
        application() as app,
        nullcontext() if options is None else app.covenant.transaction(**options),
        app.sessions() as session,
    ):
        for item in (1, 2):
            with session.begin_nested():
                place(session, item)
            session.commit()
    assert items() == [[1, 2], [1, 2]]


def test_sessions_and_connections_that_set_nothing_ask_for_no_setting(monkeypatch):
    monkeypatch.delattr(Server, "read")
    with application(pool_size=2) as app, app.engines["orders"].connect() as held, app.covenant.transaction():
        event.listen(held.engine, "before_cursor_execute", lambda on, *_: on.info.update(started=0))
        for item in (1, 2):
            with app.sessions.begin() as session:
                place(session, item)
            assert held.scalar(text("SELECT count(*) FROM item")) == item
    assert items() == [[1, 2], [1, 2]]


def test_sessions_that_set_the_same_ask_for_no_setting(notes, monkeypatch):
    monkeypatch.delattr(Server, "read")
    with application() as app, app.covenant.transaction():
        for _ in range(3):
            with Session(app.engines["orders"]) as session, session.begin():
                session.execute(text("SELECT set_config(:name, :value, true)"), {"name": "shop.owner", "value": "red"})
                assert session.scalar(VISIBLE) == "red"


@pytest.mark.parametrize("value", ["CAST(:tenant AS text)", "(SELECT lower(:tenant))"])
def test_a_tenant_may_be_computed(notes, value):
    with application() as app, app.covenant.transaction(), Session(app.engines["orders"]) as session:
        for _ in range(3):
            session.execute(text(f"/* any */ SELECT set_config('shop.owner', {value}, true)"), {"tenant": "red"})
            assert session.scalar(VISIBLE) == "red"
            session.commit()


def test_djangos_copy_is_compared_too():
    with refused("search_path is 'red'"), transaction.atomic("stock"):
        with transaction.atomic():
            on_default("SET LOCAL search_path = red")
        connections["default"].cursor().copy("COPY public.item (id) FROM STDIN")


def test_a_held_connection_keeps_its_lasting_setting_after_a_block(notes):
    with application(pool_size=2) as app, app.engines["orders"].connect() as one, app.engines["orders"].connect() as two:
        with suppress(Cancelled), app.covenant.transaction():
            for connection in (one, two):
                connection.execute(text("SET shop.owner = 'red'"))
                connection.commit()
            raise Cancelled
        assert [connection.scalar(VISIBLE) for connection in (one, two)] == ["red", "red"]


def on_default(statement, *values):
    cursor = connections["default"].cursor()
    cursor.execute(statement, values)
    return cursor.fetchone()[0] if cursor.description else None


@pytest.mark.parametrize(
    "choice",
    ["SET LOCAL shop.owner = 'red'", "SELECT set_config('shop.owner', 'red', true)", "SELECT tenants.become('red')"],
)
def test_djangos_outside_has_the_last_known_tenant_of_a_failed_transaction(notes, monkeypatch, choice):
    monkeypatch.setattr(connections["default"].covenant_server, "_catalog_at", -math.inf)
    with transaction.atomic():
        on_default(choice)
        with suppress(Cancelled), transaction.atomic():
            on_default("SET LOCAL shop.owner = 'blue'")
            on_default("SELECT 1")
            raise Cancelled
        with pytest.raises(DatabaseError):
            on_default("SELECT 1 / 0")
        with outside():
            assert on_default(VISIBLE.text) == "red"
        transaction.set_rollback(True)


def test_django_refuses_to_guess_a_tenant_that_it_has_not_read():
    with pytest.raises(Misuse, match="OTHER_SETTINGS"), transaction.atomic():
        on_default("SET LOCAL search_path = red")
        with pytest.raises(DatabaseError):
            on_default("SET LOCAL ROLE nobody_here")
        with outside():
            on_default("INSERT INTO public.item (id) VALUES (1)")
    assert items() == [[], []]


@pytest.mark.parametrize("is_pooled", [False, True])
def test_djangos_outside_runs_what_allows_no_transaction(notes, is_pooled):
    port = urlsplit(os.environ["POOLED_ORDERS_URL" if is_pooled else "ORDERS_URL"]).port
    with added_alias("own", "default", PORT=port), transaction.atomic("own"):
        connections["own"].cursor().execute("SET LOCAL shop.owner = 'red'")
        with outside():
            connections["own"].cursor().execute("CREATE INDEX CONCURRENTLY ON tenants.note (tenant)")
        connections["own"].cursor().execute("SET LOCAL search_path = tenants")
        with outside(), pytest.raises(Misuse, match="pooler") if is_pooled else nullcontext():
            connections["own"].cursor().execute("CREATE INDEX CONCURRENTLY ON note (tenant)")
            assert connections["own"].connection.execute("SHOW search_path").fetchone() != ("tenants",)
    assert sql("orders", "SELECT count(*) FROM pg_indexes WHERE schemaname = 'tenants'") == [(2 - is_pooled,)]


def test_a_local_setting_ends_with_the_commit_of_its_connection(notes):
    with application() as app, refused("shop.owner is 'red'"), app.covenant.transaction():
        session = Session(app.engines["orders"])
        session.execute(text("SET LOCAL shop.owner = 'red'"))
        session.commit()
        session.scalar(VISIBLE)
    with refused("shop.owner is 'red'"), transaction.atomic("stock"):
        with transaction.atomic():
            on_default("SET LOCAL shop.owner = 'red'")
        on_default(VISIBLE.text)


def test_a_listener_that_sets_the_tenant_does_so_again_after_a_commit(notes):
    with application() as app, app.covenant.transaction(), listening(app.engines["orders"])(info={"of": "red"}) as session:
        for _ in range(2):
            assert session.scalar(VISIBLE) == "red"
            session.commit()


def test_the_error_gives_a_tenants_role_its_grants():
    def work(tx):
        insert(tx, 1)
        tx.connection("orders").execute("SET LOCAL ROLE pg_read_all_stats")

    with pytest.raises(SetupError, match="NOT_ALLOWED") as raised:
        by_url().run(None, work)
    sql("orders", grants := raised.value.message.partition("run: ")[2].replace("TO app", "TO pg_read_all_stats"))
    try:
        by_url().run(None, work)
    finally:
        sql("orders", grants.replace("GRANT", "REVOKE").replace(" TO ", " FROM "))
    assert items() == [[1], [1]]


@pytest.mark.parametrize("first", [[], ["LOCK TABLE covenant_agent.key IN SHARE MODE"]])
def test_a_session_may_still_choose_its_level_and_lock_before_its_snapshot(first):
    early = ["SET LOCAL lock_timeout = 9000", "SET LOCAL search_path = public", "SET shop.owner = 'red'"]
    with application() as app, app.covenant.transaction(timeout=60), Session(app.engines["orders"]) as session:
        level = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"
        for statement in [level, *first, *early] if first else [*early, level]:
            session.execute(text(statement))
        sql("orders", "INSERT INTO item (id) VALUES (1)")
        session.execute(text("LOCK TABLE item"))
        assert session.scalar(text("SELECT current_setting('shop.owner') FROM item")) == "red"


@pytest.mark.parametrize("end", ["no commit", "refused reset"])
def test_a_block_leaves_no_tenant_in_the_pool(end):
    with application() as app:
        with suppress(Aborted), app.covenant.transaction(), Session(app.engines["orders"]) as session:
            session.execute(text("SET search_path = red"))
            if end == "refused reset":
                session.commit()
                session.execute(text("INSERT INTO public.item (id) VALUES (1)"))
                session.rollback()
                session.execute(text("RESET search_path"))
        with Session(app.engines["orders"]) as session:
            assert session.scalar(text("SELECT current_schema")) == "public"


def test_djangos_outside_may_choose_another_tenant():
    def ask(statement, *values):
        return connections["default"].cursor().execute(statement, values).fetchone()[0]

    with transaction.atomic():
        ask("SELECT set_config(%s, %s, true)", "shop.owner", "red")
        with outside():
            with transaction.atomic():
                ask("SELECT set_config(%s, %s, true)", "shop.owner", "blue")
                assert ask("SHOW shop.owner") == "blue"
            assert ask("SHOW shop.owner") == "red"


def test_a_deferred_trigger_sees_the_tenant_of_its_write_also_in_django(notes):
    sql(
        "orders",
        """CREATE FUNCTION tenants.count() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN INSERT INTO item SELECT count(*) FROM tenants.note; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER late AFTER INSERT ON tenants.note INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION tenants.count()""",
    )
    work = ["SET LOCAL shop.owner = 'red'", "SET LOCAL plpgsql.check_asserts = off", "DO 'BEGIN END'"]
    work.append("INSERT INTO tenants.note VALUES ('red')")
    with application() as app, app.covenant.transaction(), Session(app.engines["orders"]) as session:
        for statement in work:
            session.execute(text(statement))
        session.commit()
    with transaction.atomic("stock"), transaction.atomic():
        for statement in work:
            connections["default"].cursor().execute(statement)
    assert items() == [[3, 4], []]


def test_an_aborted_child_takes_its_functions_choice_with_it(notes):
    with application() as app, app.covenant.transaction() as tx, Session(app.engines["orders"]) as session:
        become(session, "red")
        with suppress(Cancelled), tx.nested():
            become(session, "blue")
            session.execute(text("SET LOCAL work_mem = '5MB'"))
            raise Cancelled
        assert session.scalar(VISIBLE) == "red"


@pytest.mark.parametrize("way", ["copy_from", "the driver's connection"])
def test_a_reading_of_the_settings_loses_no_write_that_had_no_text(way):
    engine = create_engine(url_for("psycopg2"))
    with manage(Covenant(COORDINATOR, {"orders": engine})).transaction() as tx, Session(engine) as session:
        raw = session.execute(text("SHOW search_path")).cursor.connection
        cursor = (tx.connection("orders") if way == "copy_from" else raw).cursor()
        cursor.copy_from(io.StringIO("1\t0\n"), "item")
        session.execute(text("SET LOCAL shop.owner = 'red'"))
    engine.dispose()
    assert items() == [[1], []]
