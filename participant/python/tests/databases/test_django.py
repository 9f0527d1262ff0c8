"""One atomic block of Django spans several aliases, and no statement escapes it."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import copy_context
from io import StringIO
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.asgi import get_asgi_application
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import DatabaseError, IntegrityError, OperationalError, connections, migrations, transaction
from django.db.migrations.state import ProjectState
from django.test import override_settings
from django.test.utils import CaptureQueriesContext
from scripted import Scripted, fail, refuse
from sqlalchemy import event

from covenant_sql import Aborted, AlreadyDone, AsyncCovenant, Misuse, Unknown, effect_of, outside, reason_of, wsgi
from covenant_sql.django import covenant
from covenant_sql.httpx import Transport

from .django_shop import setup  # noqa: F401
from .django_shop.models import ALIASES, Item, create, found
from .orm import application, place
from .shop import COORDINATOR, ORDERS, by_url, insert, items, prepared, sql
from .test_failures import FULL, first_report

NOTHING: list[list[int]] = [[], []]
INSERT = "INSERT INTO item (id) VALUES (%s)"


@pytest.fixture(autouse=True)
def closed_connections() -> Iterator[None]:
    yield
    connections.close_all()


def in_thread(work: Callable[[], object]) -> BaseException | None:
    with ThreadPoolExecutor(1) as threads:
        error = threads.submit(copy_context().run, work).exception()
        threads.submit(connections.close_all)
    return error


@pytest.mark.parametrize("first", ALIASES)
def test_a_block_spans_the_aliases(first: str) -> None:
    with pytest.raises(ZeroDivisionError), transaction.atomic(using=first):
        create(1)
        raise ZeroDivisionError
    with transaction.atomic(using=first, durable=True):
        create(2)
        assert items() == NOTHING
    create(3)
    assert items() == [[2, 3], [2, 3]]


def test_the_flags_of_a_block_hold_for_all_aliases() -> None:
    with transaction.atomic():
        create(1)
        with pytest.raises(RuntimeError, match="durable"), transaction.atomic(using="stock", durable=True):
            pass
        transaction.set_rollback(True, using="stock")
        with pytest.raises(transaction.TransactionManagementError):
            create(2, ("default",))
    assert items() == NOTHING


def test_savepoints_have_no_limit_and_cover_an_alias_that_joins_later() -> None:
    with transaction.atomic():
        savepoints = [connections["default"].savepoint() for _ in range(20)]
        for item in (1, 2):
            create(item)
            transaction.savepoint_rollback(str(savepoints[3]), using="stock")
        create(3)
    assert items() == [[3], [3]]


def test_a_swallowed_error_in_postgresql_ends_only_its_inner_block() -> None:
    with transaction.atomic():
        create(1, ("stock", "default"))
        with pytest.raises(DatabaseError), transaction.atomic():
            create(2)
            with suppress(IntegrityError):
                connections["default"].cursor().execute(INSERT, [1])
    assert items() == [[1], [1]]


def test_callbacks_run_in_order_after_the_global_commit() -> None:
    ran: list[object] = []
    with pytest.raises(KeyError), transaction.atomic():
        transaction.on_commit(lambda: ran.append(items()), using="stock")
        transaction.on_commit(lambda: 1 / 0, using="stock", robust=True)
        transaction.on_commit(lambda: ran.append(covenant.current()))
        transaction.on_commit(lambda: create(2), using="stock")
        transaction.on_commit(lambda: {"": 0}["missing"])
        create(1)
    assert (ran, items()) == ([[[1], [1]], None], [[1, 2], [1, 2]])


def test_an_iterator_from_before_the_block_goes_on() -> None:
    for item in (1, 2, 3):
        create(item, ("default",))
    for row in Item.objects.iterator(chunk_size=1):
        with transaction.atomic():
            create(row.id + 10)
    assert items()[1] == [11, 12, 13]


@pytest.mark.parametrize("is_logged", [False, True])
def test_copy_on_an_early_cursor_joins(is_logged: bool) -> None:
    with override_settings(DEBUG=is_logged):
        cursor: Any = connections["default"].cursor()
    with transaction.atomic(using="stock"):
        with cursor.copy("COPY item (id) FROM STDIN") as copy:
            copy.write_row([1])
        transaction.set_rollback(True)
    assert items() == NOTHING


@pytest.mark.parametrize("begin", [transaction.atomic, lambda: covenant.transaction()])
def test_the_drivers_connection_joins_although_it_was_taken_early(begin: Callable[[], Any]) -> None:
    found()
    cursors = [connections[alias].connection.cursor() for alias in ALIASES]
    for item in (1, 2, 3):
        with suppress(ZeroDivisionError), begin():
            for cursor in cursors:
                cursor.execute(INSERT, [item])
            assert 1 / (item - 2)
    assert items() == [[1, 3], [1, 3]]


def test_manual_transactions_span_the_aliases() -> None:
    for alias in ALIASES:
        transaction.set_autocommit(False, using=alias)
    create(1)
    transaction.rollback()
    create(2)
    transaction.commit(using="stock")
    transaction.set_autocommit(True)
    create(3, ("stock",))
    transaction.rollback(using="stock")
    transaction.set_autocommit(True, using="stock")
    create(4)
    assert items() == [[2, 4], [2, 4]]


@pytest.mark.parametrize("aliases", [("default",), ALIASES])
def test_a_deferred_constraint_raises_djangos_error(aliases: tuple[str, ...]) -> None:
    sql("orders", "CREATE TABLE IF NOT EXISTS deferred (id INT UNIQUE DEFERRABLE INITIALLY DEFERRED)")
    with pytest.raises(IntegrityError) as raised, transaction.atomic():
        create(1, aliases)
        connections["default"].cursor().execute("INSERT INTO deferred VALUES (1), (1)")
    assert (getattr(raised.value.__cause__, "sqlstate", None), found()) == ("23505", NOTHING)


def test_only_the_second_database_needs_the_coordinator(proxy: Scripted) -> None:
    proxy.play("GetDatabase", fail())
    with override_settings(COVENANT={"COORDINATOR": proxy.url, "CALL_TIMEOUT": 0.2}):
        for alias in ALIASES:
            with CaptureQueriesContext(connections[alias]) as sent, transaction.atomic(using=alias):
                create(1, (alias,))
            assert [query["sql"].split()[0] for query in sent] == ["BEGIN", "INSERT", "COMMIT"]
        with pytest.raises(OperationalError) as raised, transaction.atomic():
            create(2, ("default",))
            with suppress(OperationalError):
                connections["stock"].cursor().execute(INSERT, [2])
    assert (reason_of(raised.value), effect_of(raised.value), items()) == ("COORDINATOR_UNREACHABLE", "nothing", [[1], [1]])


def test_prepared_aliases_are_rolled_back_if_the_coordinator_ran_nothing(proxy: Scripted) -> None:
    proxy.play("Execute", refuse(grpc.StatusCode.FAILED_PRECONDITION, "NOT_RUN"))
    with override_settings(COVENANT={"COORDINATOR": proxy.url}), pytest.raises(OperationalError), transaction.atomic():
        create(1)
    assert (prepared(), found()) == (0, NOTHING)


def test_an_unknown_outcome_is_no_database_error() -> None:
    ran: list[int] = []
    with pytest.raises(Unknown) as raised, transaction.atomic():
        transaction.on_commit(lambda: ran.append(1))
        connections["default"].cursor().execute(
            "CREATE FUNCTION quit() RETURNS trigger LANGUAGE plpgsql "
            "AS 'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(10); END'; "
            "CREATE CONSTRAINT TRIGGER quit AFTER INSERT ON item INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION quit()"
        )
        create(1, ("default",))
    with transaction.atomic():
        create(2)
    assert not isinstance(raised.value, DatabaseError) and not ran


def test_closing_an_alias_undoes_everything() -> None:
    with transaction.atomic():
        create(1, ("default",))
        connections["default"].close()
    for alias in ALIASES:
        with pytest.raises(OperationalError, match="closed"), transaction.atomic():
            create(2)
            connections[alias].close()
    with transaction.atomic():
        # Django opens a connection for this question, and would close it again.
        vars(connections["stock"]).pop("mysql_server_data")
        assert vars(connections["stock"])["connection"] is None and getattr(connections["stock"], "mysql_server_data", None)
        create(3)
    assert items() == [[3], [3]]


@pytest.mark.parametrize(("alias", "statement"), [("default", "COMMIT"), ("stock", "COMMIT"), ("stock", "TRUNCATE item")])
def test_a_statement_cannot_end_the_block(alias: str, statement: str) -> None:
    with pytest.raises(Misuse, match="ENDED_BY_APPLICATION"), transaction.atomic():
        create(1)
        with suppress(Misuse, DatabaseError):
            connections[alias].cursor().execute(statement)
    assert items() == NOTHING


@pytest.mark.parametrize("has_own_pools", [False, True])
def test_the_orm_joins_a_transaction_of_covenant(has_own_pools: bool) -> None:
    begin, ran = (by_url() if has_own_pools else covenant).transaction, []
    with pytest.raises(ZeroDivisionError), begin(key="k"):
        create(1)
        raise ZeroDivisionError
    with pytest.raises(Exception, match="ROLLED_BACK"), begin():
        create(2)
        transaction.set_rollback(True)
    with begin(key="k") as tx:
        insert(tx, 3)
        create(6)
        with suppress(ZeroDivisionError), transaction.atomic():
            create(4)
            insert(tx, 5)
            raise ZeroDivisionError
        transaction.on_commit(lambda: ran.append(found()))
    with pytest.raises(AlreadyDone), begin(key="k"):
        pass
    assert ran == [[[3, 6], [3, 6]]]


@pytest.mark.parametrize("flushes", [False, True])
def test_an_inner_block_cannot_undo_the_changes_of_a_sqlalchemy_session(flushes: bool) -> None:
    with application(is_managed=False) as app, app.sessions() as session:
        with app.covenant.transaction():
            place(session, 1)
            with suppress(ZeroDivisionError), transaction.atomic():
                session.flush()
                create(2)
                raise ZeroDivisionError
        with pytest.raises(Aborted, match="nested"), app.covenant.transaction():
            place(session, 4)
            with suppress(ZeroDivisionError, OperationalError), transaction.atomic():
                place(session, 3)
                if flushes:
                    session.flush()
                raise ZeroDivisionError
    assert items() == [[1], [1]]


def test_a_sqlalchemy_session_joins_after_django() -> None:
    with application(is_managed=False) as app:
        for item in (1, 3):
            with suppress(ZeroDivisionError), app.covenant.transaction():
                create(item)
                with app.sessions.begin() as session:
                    place(session, item + 1)
                assert 1 / (item - 1)
    assert items() == [[3, 4], [3, 4]]


def test_the_callbacks_of_django_and_sqlalchemy_may_use_each_other() -> None:
    def place_another() -> None:
        place(session, 2)
        session.commit()

    with application(is_managed=False) as app, app.sessions() as session:
        with app.covenant.transaction():
            transaction.on_commit(place_another)
            place(session, 1)
        event.listen(session, "after_commit", lambda _: create(4))
        with app.covenant.transaction():
            place(session, 3)
    assert items() == [[1, 2, 3, 4], [1, 2, 3, 4]]


def test_run_repeats_a_conflict_that_django_has_wrapped() -> None:
    failures = ["DO $$ BEGIN RAISE serialization_failure; END $$"]

    def place(_: object) -> None:
        create(1)
        if failures:
            connections["default"].cursor().execute(failures.pop())

    covenant.run(None, place)
    assert items() == [[1], [1]]


def test_djangos_own_backend_may_not_write_to_a_database_of_the_transaction() -> None:
    cursor = connections["plain"].cursor()
    for write in (lambda: create(1, ("plain",)), lambda: cursor.execute("WITH n AS (DELETE FROM item) SELECT 1")):
        with pytest.raises(Misuse, match=r"covenant_sql\.django\.postgresql"), by_url().transaction() as tx:
            insert(tx, 2)
            assert not Item.objects.using("plain").exists()
            write()
    with by_url().transaction(), outside():
        create(3, ("plain",))
    assert items() == [[3], []]


def test_a_write_to_another_alias_is_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING, "covenant_sql"):
        for begin in (by_url().transaction, transaction.atomic):
            with begin():
                connections["other"].cursor().execute("CREATE TEMPORARY TABLE IF NOT EXISTS note (id INT)")
    assert ["'other'" in record.getMessage() for record in caplog.records] == [True]


def test_work_outside_has_connections_of_its_own() -> None:
    with transaction.atomic():
        create(1)
        with outside():
            create(2)
            with transaction.atomic():
                create(3)
        create(4)
        with pytest.raises(Misuse, match="outside"), covenant.transaction(independent=True):
            create(5)
        transaction.set_rollback(True)
    assert items() == [[2, 3], [2, 3]]


def test_another_thread_may_read_but_not_write() -> None:
    for write in (lambda: create(2), transaction.atomic(lambda: create(2))):
        with pytest.raises(Misuse, match="OTHER_THREAD"), transaction.atomic():
            create(1)
            assert in_thread(found) is None
            assert isinstance(in_thread(write), Misuse)
    has_committed = threading.Event()

    def write_later() -> None:
        has_committed.wait()
        create(3)
        connections.close_all()

    with transaction.atomic():
        later = threading.Thread(target=copy_context().run, args=[write_later])
        later.start()
    has_committed.set()
    later.join()
    assert items() == [[3], [3]]


def test_asynchronous_code_joins_in_the_thread_of_the_block() -> None:
    async def place() -> None:
        await Item.objects.using("stock").acreate(id=1)

    async def place_in_async_transaction() -> None:
        async with AsyncCovenant(COORDINATOR, {"orders": ORDERS}).transaction():
            await place()

    with transaction.atomic():
        async_to_sync(place)()
        assert found() == [[], [1]]
        transaction.set_rollback(True)
    with pytest.raises(Misuse, match="sync_to_async"):
        async_to_sync(place_in_async_transaction)()
    assert items() == NOTHING


def test_requests_are_atomic() -> None:
    async def request_in_parallel() -> list[int]:
        application: Any = get_asgi_application()
        async with httpx.AsyncClient(transport=httpx.ASGITransport(application), base_url="http://shop") as client:
            paths = ("/place/1", "/place/2?raise", "/async/3", "/async/4?raise")
            responses = await asyncio.gather(*map(client.get, paths))
        await sync_to_async(connections.close_all)()
        return [response.status_code for response in responses]

    assert (asyncio.run(request_in_parallel()), items()) == ([200, 500, 200, 500], [[1, 3], [1, 3]])


class InOwnThread(httpx.WSGITransport):
    def handle_request(self, request: httpx.Request) -> httpx.Response:
        handle, responses = super().handle_request, []

        def serve() -> None:
            response = handle(request)
            responses.append(httpx.Response(response.status_code, headers=response.headers, content=response.read()))

        with outside():
            assert in_thread(serve) is None
        return responses[0]


@pytest.mark.parametrize("wraps_application", [False, True])
def test_it_calls_and_is_called(wraps_application: bool) -> None:
    with override_settings(**{"MIDDLEWARE": []} if wraps_application else {}):
        application: Any = get_wsgi_application()
    transport = Transport(InOwnThread(wsgi.Middleware(application, covenant) if wraps_application else application))
    with httpx.Client(transport=transport, base_url="http://shop") as client, transaction.atomic():
        paths = ("/place/1", "/place/2?raise", "/place/3?status=422", "/place/4?callback")
        assert [client.get(path).status_code for path in paths] == [200, 500, 422, 500]
        with transaction.atomic():
            client.get("/place/5").raise_for_status()
            transaction.set_rollback(True)
        create(6)
        assert items() == NOTHING
    assert items() == [[1, 6], [1, 6]]


def migrate(alias: str, code: Any) -> None:
    migration = migrations.Migration("data", "django_shop")
    migration.operations = [migrations.RunPython(code)]
    with connections[alias].schema_editor() as editor:
        migration.apply(ProjectState(), editor)


@pytest.mark.parametrize("alias", ALIASES)
def test_a_migration_spans_the_aliases_or_changes_its_schema(alias: str) -> None:
    def change_schema(_: object, editor: Any) -> None:
        create(2, (alias,))
        editor.connection.cursor().execute("ALTER TABLE item ALTER n SET DEFAULT 0")
        create(3, (alias,))

    with pytest.raises(ZeroDivisionError):
        migrate(alias, lambda *_: (create(0), 1 / 0))  # type: ignore[func-returns-value]
    migrate(alias, lambda *_: create(1))
    migrate(alias, change_schema)
    assert items() == [[1, 2, 3] if one == alias else [1] for one in ALIASES]


@pytest.mark.parametrize("alias", ALIASES)
def test_commands_leave_the_agents_tables_alone(alias: str, tmp_path: Path) -> None:
    create(1)
    call_command("inspectdb", database=alias, stdout=(models := StringIO()))
    assert "class Item" in models.getvalue() and "covenant_" not in models.getvalue()
    call_command("flush", database=alias, interactive=False)
    (fixture := tmp_path / "items.json").write_text('[{"model": "django_shop.item", "pk": 2, "fields": {}}]')
    call_command("loaddata", fixture, database=alias, verbosity=0)
    with transaction.atomic():
        create(3)
    assert items() == [[2, 3] if one == alias else [1, 3] for one in ALIASES]


@pytest.mark.parametrize(
    ("first", "setting", "value", "code"),
    [
        ("default", "NAME", "orders", "53100"),
        *((one, "NAME", "missing", "DATABASE_UNREACHABLE") for one in ALIASES),
        *((one, "USER", "missing", "LOGIN_REFUSED") for one in ALIASES),
    ],
)
def test_failures_are_reported(
    proxy: Scripted, monkeypatch: pytest.MonkeyPatch, first: str, setting: str, value: str, code: str
) -> None:
    def work() -> None:
        with transaction.atomic(using=first), connections["default"].cursor() as cursor:
            cursor.execute(FULL)

    monkeypatch.setitem(connections["default"].settings_dict, setting, value)
    with override_settings(COVENANT={"COORDINATOR": proxy.url}):
        assert first_report(proxy, work) == ("orders", code)


@contextmanager
def added_alias(name, like, **settings):
    connections.settings[name] = {**connections.settings[like], **settings}
    try:
        yield name
    finally:
        connections[name].close()
        del connections[name], connections.settings[name]
