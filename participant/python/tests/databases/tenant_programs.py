"""Random programs with tenants, roles, deferred triggers, full pools and hooks that set nothing."""

import random
from contextlib import closing, nullcontext

from django.db import connections, transaction
from sqlalchemy import create_engine, event
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from covenant_sql import Covenant, outside, reason_of
from covenant_sql.sqlalchemy import manage

from .django_shop import setup  # noqa: F401
from .orm import url_for
from .shop import COORDINATOR, sql

SETTING = "nullif(current_setting('{}', true), '')"
SEEN = f"concat_ws(' ', current_user, {SETTING.format('app.tenant')}, {SETTING.format('audit.name')})"
SCHEMA = f"""
    DROP SCHEMA IF EXISTS books CASCADE; CREATE SCHEMA books;
    CREATE TABLE books.seen (line text); CREATE TABLE books.parent (id int PRIMARY KEY); INSERT INTO books.parent VALUES (1);
    CREATE TABLE books.plain (id int REFERENCES books.parent INITIALLY DEFERRED);
    CREATE FUNCTION books.note() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN INSERT INTO books.seen VALUES (concat_ws(' ', TG_NAME, NEW.id, {SEEN})); RETURN NULL; END $$;
    CREATE TABLE books.a (id int); CREATE TABLE books.b (id int);
    CREATE CONSTRAINT TRIGGER a AFTER INSERT ON books.a INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION books.note();
    CREATE CONSTRAINT TRIGGER b AFTER INSERT ON books.b INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION books.note();
    GRANT USAGE ON SCHEMA books TO PUBLIC; GRANT ALL ON ALL TABLES IN SCHEMA books TO PUBLIC"""
CHOICES: tuple[list[tuple[str, tuple[str, ...]]], ...] = (
    [],
    [],
    [("SET LOCAL app.tenant = %s", ("red",))],
    [("SELECT set_config('app.tenant', %s, true)", ("blue",))],
    [("SET LOCAL ROLE pg_read_all_stats", ())],
    [("SET LOCAL app.tenant = %s", ("red",)), ("SET LOCAL ROLE pg_read_all_stats", ())],
)
LEVEL = [("SET LOCAL audit.name = %s", ("x",)), ("SET work_mem = '5MB'", ()), ("SET TRANSACTION DEFERRABLE", ())]
LOOK = f"SELECT {SEEN}"


def program(dice):
    """Its pool, and the statements of its transactions. Only the first can choose the modes of a block."""
    choices = dice.sample(CHOICES, dice.randint(1, 3))
    steps = []
    for at in range(dice.randint(2, 4)):
        work = [
            f"INSERT INTO books.a VALUES ({at})",
            f"INSERT INTO books.b VALUES ({at})",
            "INSERT INTO books.plain VALUES (1)",
        ]
        steps.append([*dice.choice(choices), *((one, ()) for one in dice.choices([*work, LOOK], k=dice.randint(1, 2)))])
    kind = dice.choice(["django", "no hook", "counter", "ping"])
    if kind != "django" and dice.random() < 0.3:
        steps[0][:0] = LEVEL
    return kind, dice.random() < 0.5, steps


def with_sqlalchemy(hook, is_full, steps, is_block, seen):
    engine, checkouts = create_engine(url_for("psycopg2"), pool_size=1 if is_full else 2, max_overflow=0), []

    def ping(connection, *_):
        with closing(connection.cursor()) as cursor:
            cursor.execute("SELECT 1")
        connection.rollback()

    def refuse(*_):
        raise OperationalError("too many connections", None, None)

    engine.connect().close()
    if hook != "no hook":
        event.listen(engine, "checkout", ping if hook == "ping" else lambda *_: checkouts.append(1))
    if is_full:
        event.listen(engine, "do_connect", refuse)
    try:
        with manage(Covenant(COORDINATOR, {"orders": engine})).transaction() if is_block else nullcontext():
            for statements in steps:
                with Session(engine) as session, session.begin():
                    for statement, values in statements:
                        result = session.connection().exec_driver_sql(statement, values)
                        seen += result.scalars() if statement == LOOK else ()
    finally:
        engine.dispose()


def with_django(looks_outside, steps, is_block, seen):
    alias, other = ("default", "stock") if is_block else ("plain", "plain_stock")
    with transaction.atomic(other):
        for statements in steps:
            with transaction.atomic(alias):
                for statement, values in statements:
                    place = outside() if looks_outside and statement == LOOK else nullcontext()
                    with place, connections[alias].cursor() as cursor:
                        cursor.execute(statement, values)
                        seen += cursor.fetchone() if statement == LOOK else ()


def result_of(program, is_block):
    (kind, is_odd, steps), seen, error = program, [], None
    try:
        with_django(is_odd, steps, is_block, seen) if kind == "django" else with_sqlalchemy(
            kind, is_odd, steps, is_block, seen
        )
    except Exception as failure:
        error = reason_of(failure) or repr(failure)
    return [error, seen, sorted(line for (line,) in sql("orders", "DELETE FROM books.seen RETURNING line"))]


def programs(seed, count):
    dice = random.Random(seed)
    return [program(dice) for _ in range(count)]
