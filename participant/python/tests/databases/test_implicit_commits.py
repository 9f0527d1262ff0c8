"""With one MySQL or MariaDB database, a statement that commits by itself does in a framework what it does without us."""

from contextlib import suppress

import pytest
from django.db import IntegrityError, OperationalError, connections, transaction
from sqlalchemy import text
from sqlalchemy.orm import Session

from covenant_sql import Misuse, effect_of, reason_of
from covenant_sql.django import covenant
from covenant_sql.sqlalchemy import transaction_of

from .django_shop import setup  # noqa: F401
from .django_shop.models import Item, create
from .orm import INSERT, Cancelled, application, place
from .shop import items, mysql
from .test_django import closed_connections, migrate  # noqa: F401

LOCK, UNLOCK = "LOCK TABLES item WRITE", "UNLOCK TABLES"
PROGRAMS = [
    [1, "TRUNCATE item", 2],
    [1, "/* tidy */ DROP TABLE IF EXISTS missing", 2],
    [1, "/*!40000 ALTER TABLE item DISABLE KEYS */", 2],
    [1, "CHECK TABLE item", 2],
    [1, UNLOCK, 2],
    [LOCK, 1, UNLOCK, 2],
    [1, LOCK, 2, "COMMIT", 3, UNLOCK, 4],
    [1, LOCK, 2, "TRUNCATE item", 3],
    [1, LOCK, 2],
    [1, "LOCK TABLE item IN EXCLUSIVE MODE"],
    [1, "GRANT nonsense"],
    [1, "/*!999999 TRUNCATE item */", 2],
    [1, "/* tidy */ DROP /*!40005 TEMPORARY */ TABLE IF EXISTS missing", 2],
]


def play(program, execute, fails):
    for step in program:
        try:
            execute(step if isinstance(step, str) else f"INSERT INTO item (id) VALUES ({step})")
        except Exception as error:
            if "SQL syntax" not in str(error):
                raise
            raise Cancelled from error
    if fails:
        raise Cancelled


def on_a_plain_connection(program, fails):
    with mysql() as connection, connection.cursor() as cursor:
        with suppress(Cancelled):
            play(program, cursor.execute, fails)
            connection.commit()
        connection.rollback()
        cursor.execute(UNLOCK)
        left = items()
        cursor.execute("TRUNCATE item")
    return left


def in_stock(statement):
    connections["stock"].cursor().execute(statement)


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("program", PROGRAMS, ids=str)
def test_django_commits_where_the_server_would(program, fails):
    expected = on_a_plain_connection(program, fails)
    with suppress(Cancelled), transaction.atomic("stock"):
        play(program, in_stock, fails)
    in_stock(UNLOCK)
    assert items() == expected
    with transaction.atomic():
        create(9)
    assert items() == [[9], [*expected[1], 9]]


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("program", PROGRAMS, ids=str)
def test_sqlalchemy_commits_where_the_server_would(program, fails):
    expected = on_a_plain_connection(program, fails)
    with application() as app, Session(app.engines["stock"]) as session:
        with suppress(Cancelled):
            play(program, lambda statement: session.execute(text(statement)), fails)
            session.commit()
        session.rollback()
        session.execute(text(UNLOCK))
        session.execute(INSERT, {"id": 9})
        session.commit()
    assert items() == [[], [*expected[1], 9]]


def test_blocks_and_inner_blocks_work_under_a_table_lock():
    in_stock(LOCK)
    with transaction.atomic("stock"):
        create(1, ("stock",))
        with suppress(Cancelled), transaction.atomic("stock"):
            create(2, ("stock",))
            raise Cancelled
    with mysql() as other, pytest.raises(Exception, match="Lock wait timeout"):
        other.cursor().execute("SET lock_wait_timeout = 1")
        other.cursor().execute("SELECT * FROM item")
    in_stock(UNLOCK)
    assert items() == [[], [1]]


def emit():
    covenant.current().emit("TooLate")


@pytest.mark.parametrize("step", [lambda: create(2, ("default",)), emit])
@pytest.mark.parametrize("commits_part", [False, True])
def test_nothing_commits_together_with_work_under_a_table_lock(step, commits_part):
    with pytest.raises(Exception, match="ENDED_BY_APPLICATION") as raised, transaction.atomic("stock"):
        if commits_part:
            create(1, ("stock",))
        in_stock(LOCK)
        create(2, ("stock",))
        step()
    in_stock(UNLOCK)
    assert (effect_of(raised.value), items()) == (("partial", [[], [1]]) if commits_part else ("nothing", [[], []]))


def test_an_error_after_a_statement_that_has_committed_is_partial():
    create(1, ("stock",))
    with pytest.raises(OperationalError) as raised, transaction.atomic("stock"):
        in_stock("TRUNCATE item")
        assert not Item.objects.using("default").exists()
        in_stock(LOCK)
    assert (reason_of(raised.value), effect_of(raised.value), items()) == ("ENDED_BY_APPLICATION", "partial", [[], []])
    assert "run it outside the transaction" in raised.value.__cause__.__notes__[0]


def test_an_error_of_the_server_after_a_statement_that_has_committed_is_partial():
    with pytest.raises(IntegrityError) as raised, transaction.atomic("stock"):
        create(1, ("stock",))
        in_stock("DROP TABLE IF EXISTS missing")
        create(1, ("stock",))
    assert (effect_of(raised.value), items()) == ("partial", [[], [1]])


def test_a_refusal_leaves_no_table_locked():
    with pytest.raises(Exception, match="ENDED_BY_APPLICATION"), transaction.atomic("stock"):
        in_stock(LOCK)
        try:
            create(1, ("stock",))
            emit()
        finally:
            in_stock(UNLOCK)
    with mysql() as other:
        other.cursor().execute("SET lock_wait_timeout = 1")
        assert other.cursor().execute("SELECT * FROM item") == 0


@pytest.mark.parametrize("statement", ["TRUNCATE item", UNLOCK, "START TRANSACTION"])
def test_nothing_commits_by_itself_in_a_child_under_a_table_lock(statement):
    in_stock(LOCK)
    with pytest.raises(Misuse, match="ENDED_BY_APPLICATION"), transaction.atomic("stock"), covenant.current().nested():
        create(1, ("stock",))
        in_stock(statement)
    assert items() == [[], []]


def test_locks_that_were_released_in_another_way_are_forgotten():
    for statement in (LOCK, "START TRANSACTION", "COMMIT"):
        in_stock(statement)
    with transaction.atomic():
        create(1)
    with application() as app:
        with Session(app.engines["stock"]) as session:
            for statement in (LOCK, "START TRANSACTION"):
                session.execute(text(statement))
        with app.covenant.transaction(), app.sessions() as session:
            place(session, 2)
            session.commit()
        with app.sessions() as session:
            place(session, 3)
            session.commit()
    assert items() == [[1, 2, 3], [1, 2, 3]]


def test_a_key_after_a_statement_that_has_committed_is_refused_as_partial():
    with application() as app, Session(app.engines["stock"]) as session:
        play([1, "DROP TABLE IF EXISTS missing"], lambda statement: session.execute(text(statement)), fails=False)
        with pytest.raises(Misuse, match="BEGAN_EARLIER") as raised:
            transaction_of(session, key="too late")
    assert (effect_of(raised.value), items()) == ("partial", [[], [1]])
