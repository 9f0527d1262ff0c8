"""PostgreSQL cannot prepare NOTIFY. So the only writer commits alone, and test mode refuses what would be prepared."""

import asyncio
import unittest
from contextlib import nullcontext, suppress

import psycopg
import pytest
from django.db import DatabaseError, connections, transaction
from django.test import TestCase
from sqlalchemy import create_engine, text

from covenant_sql import Aborted, AsyncCovenant, Covenant
from covenant_sql.django import covenant
from covenant_sql.testing import test_mode

from .django_shop import setup  # noqa: F401
from .orm import Cancelled, async_engines, url_for
from .shop import COORDINATOR, ORDERS, sql
from .test_django import added_alias, closed_connections  # noqa: F401

QUEUE, WRITE = "SELECT queue_job()", "INSERT INTO item (id) VALUES (2)"


@pytest.fixture(autouse=True)
def jobs():
    sql("orders", "CREATE FUNCTION queue_job() RETURNS void LANGUAGE sql AS 'INSERT INTO item (id) VALUES (1); NOTIFY job'")
    with psycopg.connect(ORDERS, autocommit=True) as listener, added_alias("second", "default"):
        listener.execute("LISTEN job")
        yield listener
    sql("orders", "DROP FUNCTION queue_job")


def in_test_case(view):
    class Case(TestCase):
        databases = "__all__"

        def runTest(self):
            for at, alias in enumerate(("default", "second"), 8):
                connections[alias].cursor().execute("INSERT INTO item (id) VALUES (%s)", [at])
            view()

    unittest.TestSuite([Case()]).run(result := unittest.TestResult())
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


@pytest.mark.parametrize("mode", ["production", "test mode", "TestCase"])
@pytest.mark.parametrize(
    ("first", "other", "more", "commits"),
    [
        (QUEUE, ("second", "SELECT * FROM item"), "", True),
        (QUEUE, ("second", WRITE), "", False),
        (QUEUE, ("second", WRITE), "undone", True),
        (QUEUE, ("second", "SELECT 1"), "key", False),
        (QUEUE, ("stock", "SELECT 1"), "", False),
        ("NOTIFY job", ("second", WRITE), "", True),
    ],
)
def test_all_modes_agree(jobs, mode, first, other, more, commits):
    def view():
        with (
            nullcontext() if commits else pytest.raises((DatabaseError, Aborted), match="NOTIFY"),
            covenant.transaction(key="k") if more == "key" else transaction.atomic(),
        ):
            with suppress(Cancelled), transaction.atomic():
                connections["default"].cursor().execute(first)
                if more == "undone":
                    raise Cancelled
            connections[other[0]].cursor().execute(other[1])

    if mode == "TestCase":
        in_test_case(view)
        return
    with test_mode() if mode == "test mode" else nullcontext():
        view()
    sql("orders", "NOTIFY job, 'last'")
    assert next(jobs.notifies()).payload == ("" if commits and not more else "last")
    assert len(sql("orders", "SELECT id FROM item")) == commits


def test_test_mode_hears_the_other_drivers():
    async def main():
        engine = async_engines()["orders"]
        with pytest.raises(Aborted, match="NOTIFY"):
            async with AsyncCovenant(COORDINATOR, {"orders": engine}).transaction() as tx:
                await (await tx.session("orders")).execute(text(QUEUE))
                tx.emit("Queued", {})
        await engine.dispose()

    engine = create_engine(url_for("psycopg2"))
    with test_mode():
        asyncio.run(main())
        with pytest.raises(Aborted, match="NOTIFY"), Covenant(COORDINATOR, {"orders": engine}).transaction() as tx:
            tx.session("orders").execute(text(QUEUE))
            tx.emit("Queued", {})
    engine.dispose()


def test_the_only_writer_asks_about_a_commit_that_got_no_answer():
    hang_up = "BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(10); RETURN NULL; END"
    with pytest.raises((DatabaseError, Aborted), match="which was rolled back"), transaction.atomic():
        connections["second"].cursor().execute("SELECT 1")
        cursor = connections["default"].cursor()
        cursor.execute(f"CREATE FUNCTION hang_up() RETURNS trigger LANGUAGE plpgsql AS '{hang_up}'")
        cursor.execute("CREATE TABLE fatal (n int)")
        cursor.execute(
            "CREATE CONSTRAINT TRIGGER last AFTER INSERT ON fatal INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hang_up()"
        )
        cursor.execute("INSERT INTO fatal VALUES (1)")
    with transaction.atomic():
        assert connections["default"].cursor().execute("SELECT to_regclass('fatal')").fetchone() == (None,)
