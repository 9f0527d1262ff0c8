"""With one MySQL or MariaDB database, a statement that commits by itself does in a framework what it does without us."""

from contextlib import suppress

import pytest
from django.db import OperationalError, connections, transaction
from sqlalchemy import text
from sqlalchemy.orm import Session

from covenant_sql import effect_of, reason_of
from covenant_sql.django import covenant

from .django_shop import setup  # noqa: F401
from .django_shop.models import Item, create
from .orm import INSERT, Cancelled, application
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
]


def play(program, execute, fails):
    for step in program:
        execute(step if isinstance(step, str) else f"INSERT INTO item (id) VALUES ({step})")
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
