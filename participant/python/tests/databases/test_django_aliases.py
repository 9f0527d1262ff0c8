"""A program that is right with Django's own backends stays right when its aliases commit together."""

from contextlib import contextmanager, nullcontext, suppress
from itertools import islice

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, IntegrityError, OperationalError, connections, transaction
from django.db.transaction import TransactionManagementError
from django.test import override_settings

from covenant_sql import Misuse, Unknown, effect_of, reason_of
from covenant_sql.django import covenant

from .django_shop import setup  # noqa: F401
from .django_shop.models import ALIASES, Item, create
from .orm import Cancelled
from .shop import COORDINATOR, insert, items, sql
from .test_django import INSERT, NOTHING, closed_connections, migrate  # noqa: F401
from .test_django_processes import python

EITHER_FIRST = pytest.mark.parametrize(("first", "second"), [ALIASES, ALIASES[::-1]])
FAILURES = {
    "create": lambda alias: create(1, (alias,)),
    "update": lambda alias: Item.objects.using(alias).update(n=None),
    "bulk_create": lambda alias: Item.objects.using(alias).bulk_create([Item(9), Item(1)], batch_size=1),
    "statement": lambda alias: connections[alias].cursor().execute(INSERT, [None]),
    "read": lambda alias: connections[alias].cursor().execute("SELECT * FROM missing"),
}


@EITHER_FIRST
@pytest.mark.parametrize("failure", FAILURES)
def test_an_alias_without_its_own_block_fails_alone(first, second, failure):
    with transaction.atomic(first):
        create(1)
        with pytest.raises(DatabaseError):
            FAILURES[failure](second)
        create(2)
        assert items() == NOTHING
    assert items() == [[1, 2], [1, 2]]


def test_such_an_alias_may_set_its_isolation_level_and_savepoints():
    with transaction.atomic("stock"), connections["default"].cursor() as cursor:
        cursor.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        cursor.execute("SELECT 1; SAVEPOINT mine")
        create(1)
        cursor.execute("ROLLBACK TO mine")
    assert items() == [[], [1]]


@EITHER_FIRST
@pytest.mark.parametrize("failure", ["create", "bulk_create"])
@pytest.mark.parametrize("is_inner", [False, True])
def test_a_marked_block_raises_if_it_takes_the_work_of_another_alias(first, second, failure, is_inner):
    def view(aliases, is_asked_for=False):
        with transaction.atomic(first) if is_inner else nullcontext(), transaction.atomic(second):
            assert not Item.objects.using(first).exists()
            create(1, aliases)
            with suppress(IntegrityError):
                FAILURES[failure](second)
            assert transaction.get_rollback(second)
            if is_asked_for:
                transaction.set_rollback(True, second)

    with pytest.raises(TransactionManagementError, match="inner 'atomic'") as raised:
        view(ALIASES)
    view(ALIASES, is_asked_for=True)
    view((second,))
    assert (reason_of(raised.value), items()) == ("ROLLED_BACK", NOTHING)


@EITHER_FIRST
def test_a_rollback_flag_belongs_to_the_block_of_its_alias(first, second):
    with transaction.atomic(first):
        create(1)
        with transaction.atomic(first):
            create(2)
            with transaction.atomic(second):
                transaction.set_rollback(True, first)
        with pytest.raises(TransactionManagementError), transaction.atomic(first):
            create(3, (first,))
            with transaction.atomic(second), suppress(IntegrityError):
                create(3, (first,))
    assert items() == [[1], [1]]


def catches(failure, around=nullcontext):
    with suppress(IntegrityError), around():
        FAILURES[failure]("stock")


def marks_another_alias():
    with transaction.atomic("stock"):
        create(2)
        transaction.set_rollback(True)


@pytest.mark.parametrize(
    ("work", "expected"),
    [
        (lambda: catches("create"), [1]),
        (lambda: catches("bulk_create"), [1]),
        (lambda: catches("statement"), [1]),
        (lambda: catches("create", transaction.atomic), [1]),
        (marks_another_alias, []),
        (lambda: transaction.set_rollback(True), []),
    ],
)
def test_a_caught_error_and_a_rollback_flag_count_for_their_own_alias(work, expected):
    with transaction.atomic():
        create(1)
        work()
    assert items() == [expected] * 2


@pytest.mark.parametrize("key", ["SHARED_ROLLBACK", "FOLLOW_THREADS"])
def test_an_unknown_setting_is_refused_by_its_name(key):
    with (
        override_settings(COVENANT={"COORDINATOR": COORDINATOR, key: False}),
        pytest.raises(ImproperlyConfigured, match=f"no key {key}"),
        transaction.atomic(),
    ):
        create(1)
    assert items() == NOTHING


def test_a_call_of_a_function_counts_as_work():
    with pytest.raises(TransactionManagementError), transaction.atomic("stock"), suppress(IntegrityError):
        connections["default"].cursor().execute("SELECT lo_create(0)")
        create(1, ("stock", "stock"))


def test_a_migration_on_mysql_may_go_on_after_ddl():
    def change(_, editor):
        create(1, ("stock",))
        editor.connection.cursor().execute("DROP TABLE IF EXISTS missing")
        create(2)

    migrate("stock", change)
    assert items() == [[2], [1, 2]]


@pytest.mark.parametrize("inner", ALIASES)
def test_a_failed_transaction_raises_although_an_inner_block_was_caught(inner, monkeypatch):
    monkeypatch.setitem(connections["stock"].settings_dict, "NAME", "missing")
    with pytest.raises(OperationalError, match="could not join"), transaction.atomic():
        create(1, ("default",))
        with suppress(OperationalError), transaction.atomic(inner):
            create(1, ("stock",))
    assert items() == NOTHING


@pytest.mark.parametrize(("alias", "statement"), [("default", "COMMIT"), ("stock", "DROP TABLE IF EXISTS missing")])
def test_no_other_alias_may_write_after_a_statement_has_committed(alias, statement):
    with pytest.raises(Misuse, match="outside the block") as raised, transaction.atomic(alias):
        create(1, (alias,))
        connections[alias].cursor().execute(statement)
        create(2)
    assert (effect_of(raised.value), items()) == ("partial", [[1] * (one == alias) for one in ALIASES])


def test_no_event_may_follow_a_statement_that_has_committed():
    with pytest.raises(Misuse, match="outside the block") as raised, transaction.atomic():
        create(1, ("default",))
        connections["default"].cursor().execute("COMMIT")
        create(2, ("default",))
        covenant.current().emit("TooLate")
    assert (effect_of(raised.value), items()) == ("partial", [[1], []])


def test_the_unknown_outcome_of_a_commit_statement_stays_unknown():
    with pytest.raises(Unknown), transaction.atomic():
        connections["default"].cursor().execute(
            "CREATE FUNCTION quit() RETURNS trigger LANGUAGE plpgsql "
            "AS 'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(10); END'; "
            "CREATE CONSTRAINT TRIGGER quit AFTER INSERT ON item INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION quit()"
        )
        create(1, ("default",))
        with pytest.raises(Unknown):
            connections["default"].cursor().execute("COMMIT")


@pytest.mark.parametrize("begins", ["before the block", "before the alias joins", "after it has joined"])
@pytest.mark.parametrize("first_batch", ["commits", "fails", "fails in an inner block"])
def test_an_iterator_outlives_the_blocks_of_another_alias(begins, first_batch):
    Item.objects.bulk_create(map(Item, range(1, 7)))
    rows, seen = Item.objects.order_by("id").iterator(chunk_size=1), []
    if begins == "before the block":
        seen.append(next(rows).id)
    for batch in range(3):
        inner = suppress(Cancelled) if "inner" in first_batch else nullcontext()
        with suppress(Cancelled), transaction.atomic("stock"), inner, transaction.atomic("stock"):
            if begins == "after it has joined":
                Item.objects.update(n=1)
            seen += [row.id for row in islice(rows, 2)]
            create(10 + batch)
            if not batch and first_batch != "commits":
                raise Cancelled
    assert (seen, list(rows), items()[1]) == ([1, 2, 3, 4, 5, 6], [], [10, 11, 12][first_batch != "commits" :])


def test_the_rows_of_an_iterator_stay_in_the_server_if_its_alias_has_not_joined():
    Item.objects.bulk_create(map(Item, range(3)))
    with transaction.atomic("stock"):
        create(next(rows := Item.objects.iterator(chunk_size=1)).id + 10)
    with connections["default"].cursor() as cursor:
        cursor.execute("SELECT count(*) FROM pg_cursors WHERE is_holdable")
        assert (cursor.fetchone(), len(list(rows))) == ((1,), 2)


def test_iterators_and_errors_with_psycopg2():
    arguments = ["-q", "-p", "no:cacheprovider", __file__, "-k", "outlives or fails_alone"]
    # Django takes psycopg2 only if it cannot import psycopg.
    python(
        "-c",
        "import sys, pytest; sys.modules['psycopg'] = None; from django.db.backends.postgresql import base; "
        f"del sys.modules['psycopg']; assert not base.is_psycopg3; sys.exit(pytest.main({arguments}))",
    )


@contextmanager
def tenant(like="default", **changes):
    with transaction.atomic():
        connections.settings["tenant"] = {**connections[like].settings_dict, **changes}
    try:
        yield
    finally:
        connections["tenant"].close()
        del connections["tenant"], connections.settings["tenant"]


@pytest.mark.parametrize("has_name", [True, False])
def test_an_alias_that_is_copied_for_another_database_has_that_name(has_name, monkeypatch):
    if not has_name:
        monkeypatch.delitem(connections["default"].settings_dict, "COVENANT_NAME")
        del connections["default"]
    stock = connections["stock"].settings_dict
    with tenant(**{key: stock[key] for key in ("ENGINE", "NAME", "USER", "PASSWORD", "PORT")}):
        for item in (1, 2):
            with suppress(ZeroDivisionError), transaction.atomic():
                create(item, ("default", "tenant"))
                assert 1 / (item - 1)
    assert items() == [[2], [2]]


def test_an_alias_that_is_copied_for_another_schema_has_its_own_branch():
    sql("orders", "CREATE SCHEMA tenant; CREATE TABLE tenant.item (LIKE item)")
    try:
        with tenant(OPTIONS={"options": "-c search_path=tenant"}), transaction.atomic("tenant"):
            create(1, ("tenant",))
            insert(covenant.current(), 2)
            create(3)
        assert (sql("orders", "SELECT id FROM tenant.item"), items()) == ([(1,)], [[2, 3], [2, 3]])
    finally:
        sql("orders", "DROP SCHEMA tenant CASCADE")
