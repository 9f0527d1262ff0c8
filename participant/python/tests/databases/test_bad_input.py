"""Bad input gets a clear error, takes no effect, and leaves nothing prepared and no connection unusable."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import psycopg
import pymysql
import pytest
from psycopg.sql import SQL
from pymysql.cursors import SSCursor
from scripted import eventually

from covenant_sql import Aborted, Covenant, Error, Misuse, SetupError, Transaction, effect_of, reason_of
from covenant_sql._core.postgres import branch as _postgres

from .shop import BOTH, COORDINATOR, ORDERS, STOCK, insert, items, mysql, prepared, sql

DRIVER_ERRORS = (psycopg.Error, pymysql.MySQLError)


@contextmanager
def refused(covenant: Covenant, kind: type[Error], text: str, timeout: float = 30) -> Iterator[Transaction]:
    with pytest.raises(kind, match=text) as raised, covenant.transaction(timeout=timeout) as tx:
        yield tx
    assert (items(), prepared(), raised.value.transaction_id) == ([[], []], 0, tx.id)


def test_an_unknown_database(covenant: Covenant) -> None:
    with refused(covenant, Misuse, "no database 'stok'; give one of orders, stock") as tx, suppress(Misuse):
        insert(tx, 1, ("orders", "stok"))
    with refused(Covenant(COORDINATOR, {"orders": ORDERS, "stok": STOCK}), SetupError, "DATABASE_UNKNOWN") as tx:
        insert(tx, 1, ("orders", "stok"))
    with refused(covenant, Aborted, "PARTICIPANT_UNKNOWN") as tx:
        insert(tx, 1)
        tx.operation("nobody", b"")


@pytest.mark.parametrize("wrong", BOTH)
def test_a_pool_at_another_database(wrong: str) -> None:
    urls = {"orders": ORDERS, "stock": STOCK, wrong: os.environ[f"OTHER_{wrong.upper()}_URL"]}
    covenant = Covenant(COORDINATOR, urls, keys_in=wrong)
    with refused(covenant, SetupError, f"connections for {wrong} lead to another database") as tx:
        for database in BOTH:
            tx.connection(database).execute("SELECT 1" if database == wrong else "INSERT INTO item (id) VALUES (1)")
    # Alone it needs nothing of the agent.
    with covenant.transaction() as tx:
        tx.connection(wrong).execute("SELECT 1")
    with pytest.raises(SetupError, match="WRONG_DATABASE"):
        covenant.run("k", print)


@pytest.mark.parametrize("database", BOTH)
def test_a_swallowed_error_unless_a_savepoint_undid_it(covenant: Covenant, database: str) -> None:
    bad = "INSERT INTO item (id) VALUES (NULL)"
    for databases in (BOTH, (database,)):
        with refused(covenant, Aborted, f"STATEMENT_FAILED: a statement in {database} failed .*null") as tx:
            insert(tx, 1, databases)
            with suppress(*DRIVER_ERRORS):
                tx.connection(database).execute(bad)
            with suppress(*DRIVER_ERRORS):
                tx.connection(database).execute("SAVEPOINT too_late")
                tx.connection(database).execute("ROLLBACK TO too_late")
            # In MySQL the error counts once the transaction is global.
            for other in BOTH:
                tx.connection(other)
    with covenant.transaction() as tx:
        insert(tx, 1)
        tx.connection(database).execute("SAVEPOINT Early")
        with suppress(*DRIVER_ERRORS):
            tx.connection(database).execute(bad)
        tx.connection(database).execute("rollback to savepoint early")
    assert items() == [[1], [1]]


@pytest.mark.parametrize("database", BOTH)
def test_a_batch_that_fails_in_the_client(covenant: Covenant, database: str) -> None:
    statement = "INSERT INTO item (id) SELECT %s"
    with refused(covenant, Aborted, "STATEMENT_FAILED: executemany") as tx, suppress(TypeError, *DRIVER_ERRORS):
        insert(tx, 9)
        tx.connection(database).cursor().executemany(statement, [[1], [2, 3]])
    # A savepoint still undoes an error of the server.
    with covenant.transaction() as tx:
        insert(tx, 9)
        tx.connection(database).execute("SAVEPOINT early")
        with pytest.raises(DRIVER_ERRORS):
            tx.connection(database).cursor().executemany(statement, [[1], [1]])
        tx.connection(database).execute("ROLLBACK TO early")
    assert items() == [[9], [9]]


@pytest.mark.parametrize("block", ["transaction", "pipeline"])
def test_a_block_of_the_driver_that_is_not_left_spoils_no_pool(covenant: Covenant, block: str) -> None:
    def backend() -> object:
        with covenant.transaction() as tx, getattr(tx.connection("orders"), block)():
            return tx.connection("orders").info.backend_pid

    first = backend()
    assert backend() == first
    with refused(covenant, Aborted, "DEADLINE_EXCEEDED") as tx, getattr(tx.connection("orders"), block)():
        # The server has not ended the session yet.
        tx._core.state.until = 0
    assert (second := backend()) != first
    with refused(covenant, Aborted, "ROLLED_BACK") as tx, getattr(tx.connection("orders"), block)():
        tx.connection("orders").rollback()
    assert backend() != second


def test_an_error_amid_unbuffered_rows_is_seen_too(covenant: Covenant) -> None:
    with refused(covenant, Aborted, "STATEMENT_FAILED") as tx:
        insert(tx, 1)
        insert(tx, 2)
        rows = tx.connection("stock").cursor(SSCursor)
        # The error of a plain SELECT would not count.
        rows.execute("WITH o AS (SELECT id FROM item) SELECT (SELECT id FROM item WHERE id <= o.id) FROM o ORDER BY id")
        with suppress(pymysql.MySQLError):
            rows.fetchall()


def test_the_application_cannot_end_a_branch(covenant: Covenant) -> None:
    for database in BOTH:
        for method, kind in (("commit", Misuse), ("close", Misuse), ("rollback", Aborted)):
            with refused(covenant, kind, f"called {method}") as tx, suppress(Misuse):
                insert(tx, 1)
                getattr(tx.connection(database).cursor().connection, method)()
    for statement in ("CREATE TABLE never (id INT)", "COMMIT"):
        with refused(covenant, Misuse, "commits by itself") as tx:
            insert(tx, 1)
            tx.connection("stock").execute(statement)
    for query in ("COMMIT", b"end", SQL("PREPARE TRANSACTION 'x'"), "ROLLBACK", "SELECT 1; COMMIT; BEGIN; SELECT 1 / 0"):
        with refused(covenant, Misuse, "was not sent") as tx, suppress(Misuse):
            insert(tx, 1)
            tx.connection("orders").execute(query)


def test_an_end_that_reaches_the_server_is_no_plain_abort(covenant: Covenant, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_postgres, "ending_in", lambda *_: None, raising=False)
    with refused(covenant, Misuse, "a part of its work may have taken effect") as tx:
        tx.connection("orders").execute("COMMIT; DO 'BEGIN RAISE serialization_failure; END'")
    for statement in ("ROLLBACK", "ROLLBACK AND CHAIN"):
        with refused(covenant, Misuse, "a part of its work may have taken effect") as tx:
            insert(tx, 1)
            with suppress(Misuse):
                tx.connection("orders").execute(statement)
            insert(tx, 2)


def test_a_myisam_table(covenant: Covenant) -> None:
    sql("stock", "CREATE TABLE IF NOT EXISTS old (id INT) ENGINE = MyISAM")
    change = "INSERT INTO old VALUES (1)"
    with refused(covenant, Misuse, "MyISAM. That change has taken effect") as tx:
        tx.connection("stock").execute(change)
        insert(tx, 1)
    with pytest.raises(ZeroDivisionError) as raised, covenant.transaction() as tx:
        insert(tx, 1)
        tx.connection("stock").execute(change)
        raise ZeroDivisionError
    assert (reason_of(raised.value), effect_of(raised.value)) == ("NOT_TRANSACTIONAL", "partial")
    with covenant.transaction() as tx:
        tx.connection("stock").execute(change)


def test_full_max_prepared_transactions(covenant: Covenant) -> None:
    count = int(sql("orders", "SHOW max_prepared_transactions")[0][0])
    for number in range(count):
        sql("orders", f"BEGIN; PREPARE TRANSACTION 'other-{number}'")
    try:
        with pytest.raises(Aborted, match="max_prepared_transactions is used up"), covenant.transaction() as tx:
            insert(tx, 1)
        assert (items(), prepared()) == ([[], []], count)
    finally:
        for number in range(count):
            sql("orders", f"ROLLBACK PREPARED 'other-{number}'")


@pytest.mark.parametrize("database", BOTH)
def test_use_after_the_end(covenant: Covenant, database: str) -> None:
    with covenant.transaction() as tx, tx.connection(database) as connection:
        cursor = connection.execute("SELECT 1")
        execute, inner = cursor.execute, cursor.connection
    late = "INSERT INTO item (id) VALUES (1)"
    uses = [lambda: connection.execute(late), lambda: execute(late), lambda: inner.execute(late), lambda: list(cursor)]
    for use in [*uses, connection.commit, lambda: tx.connection(database), lambda: tx.emit("Late"), tx.call, tx.__enter__]:
        with pytest.raises(Misuse, match="ENDED"):
            use()
    cursor.close()
    assert items() == [[], []]


def test_a_stream_that_is_left_unfinished(covenant: Covenant) -> None:
    with refused(covenant, Misuse, "STILL_RUNNING") as tx:
        insert(tx, 1)
        rows = tx.connection("orders").cursor().stream("SELECT generate_series(1, 100000)")
        assert next(rows) == (1,)
    assert covenant.run(None, lambda tx: insert(tx, 2)).value == 2


def test_a_deadline_that_has_passed(covenant: Covenant) -> None:
    with refused(covenant, Aborted, "DEADLINE_EXCEEDED", timeout=3) as tx:
        insert(tx, 1)
        tx.connection("orders").execute("SELECT pg_sleep(9)")
    with refused(covenant, Aborted, "DEADLINE_EXCEEDED", timeout=3) as tx:
        insert(tx, 1)
        # The server itself ends a branch that its application has left open.
        eventually(lambda: not sql("orders", "SELECT pid FROM pg_stat_activity WHERE state = 'idle in transaction'"))
    assert covenant.run(None, lambda tx: insert(tx, 2)).value == 2


@pytest.mark.parametrize("database", BOTH)
def test_a_connection_that_is_in_a_transaction_already(database: str) -> None:
    connection = mysql() if database == "stock" else psycopg.connect(ORDERS)
    connection.cursor().execute("INSERT INTO item (id) VALUES (1)")
    with refused(Covenant(COORDINATOR, {database: lambda: connection}), SetupError, "came with an open transaction") as tx:
        tx.connection(database)
