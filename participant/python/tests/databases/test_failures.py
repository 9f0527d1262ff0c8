"""The coordinator learns of the failures that no agent sees."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib.machinery import ModuleSpec

import grpc
import pytest
import sqlalchemy
from covenant.v1.database_pb2 import ReportFailureRequest
from scripted import Scripted, eventually, fail
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from covenant_sql import Aborted, AsyncCovenant, Covenant
from covenant_sql.testing import test_mode

from .shop import ORDERS, STOCK, engine_url

FULL = "DO $$ BEGIN RAISE 'full' USING ERRCODE = '53100'; END $$"
READ_ONLY = "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290"
CASES = [
    ("orders", "", FULL, "53100"),
    ("stock", "", READ_ONLY, "1290"),
    ("orders", "", "SELECT pg_terminate_backend(pg_backend_pid())", "DATABASE_UNREACHABLE"),
    ("orders", "_missing", "SELECT 1", "DATABASE_UNREACHABLE"),
]


def first_report(proxy: Scripted, work: Callable[[], object]) -> tuple[str, str]:
    """Repeats work that fails, until there is a report. The proxy refuses that."""
    proxy.play("ReportFailure", fail(grpc.StatusCode.UNIMPLEMENTED))

    def is_reported() -> bool:
        with suppress(Exception):
            work()
        return bool(proxy.requests["ReportFailure"])

    eventually(is_reported)
    request = ReportFailureRequest.FromString(proxy.requests["ReportFailure"][0])
    return request.database, request.code


@pytest.mark.parametrize("way", ["driver", "asyncio", "engine"])
@pytest.mark.parametrize(("name", "suffix", "statement", "code"), CASES)
def test_only_their_code_is_reported(proxy: Scripted, way: str, name: str, suffix: str, statement: str, code: str) -> None:
    url, engine = {"orders": ORDERS, "stock": STOCK}[name] + suffix, sqlalchemy.create_engine(engine_url(name) + suffix)
    blocking, awaiting = (
        Covenant(proxy.url, {name: engine if way == "engine" else url}),
        AsyncCovenant(proxy.url, {name: url}),
    )

    async def run_awaiting(text: str) -> None:
        async with awaiting.transaction() as tx:
            await (await tx.connection(name)).execute(text)

    def run(text: str) -> None:
        if way == "asyncio":
            asyncio.run(run_awaiting(text))
            return
        with blocking.transaction() as tx:
            tx.session(name).execute(sqlalchemy.text(text)) if way == "engine" else tx.connection(name).execute(text)

    with suppress(Exception):
        run("SELECT the_applications_own_error")
    with suppress(Exception), test_mode():
        run(FULL.replace("53100", "58030"))
    assert first_report(proxy, lambda: run(statement)) == (name, code)
    engine.dispose()


def test_a_pool_for_another_database_is_reported(proxy: Scripted) -> None:
    covenant = Covenant(proxy.url, {"orders": os.environ["OTHER_ORDERS_URL"]}, keys_in="orders")
    assert first_report(proxy, lambda: covenant.run("k", id)) == ("orders", "WRONG_DATABASE")


def refused(url: str) -> str:
    """The URL with a wrong password. PostgreSQL asks for none here, so it gets a wrong user."""
    return url.replace("@", "x@")


@pytest.mark.parametrize("name", ["orders", "stock"])
def test_a_refused_login_is_reported_and_the_callers_error_stays(proxy: Scripted, name: str) -> None:
    covenant = Covenant(proxy.url, {"orders": refused(ORDERS), "stock": refused(STOCK)})

    def work() -> None:
        with pytest.raises(Aborted) as raised, covenant.transaction() as tx:
            tx.connection(name)
        codes.add(raised.value.code)

    codes: set[str] = set()
    assert (first_report(proxy, work), codes) == ((name, "LOGIN_REFUSED"), {"DATABASE_UNREACHABLE"})


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg", "pymysql", "mysqldb", "aiomysql"])
def test_a_refused_login_is_reported_with_each_driver(proxy: Scripted, driver: str) -> None:
    name = "stock" if "mysql" in driver else "orders"
    url = sqlalchemy.make_url(refused(engine_url(name)))
    url = url.set(drivername=f"{url.get_backend_name()}+{driver}")

    async def run_awaiting() -> None:
        async with AsyncCovenant(proxy.url, {name: create_async_engine(url)}).transaction() as tx:
            await (await tx.session(name)).execute(sqlalchemy.text("SELECT 1"))

    def work() -> None:
        if driver in ("asyncpg", "aiomysql"):
            asyncio.run(run_awaiting())
            return
        engine = sqlalchemy.create_engine(url)
        with Covenant(proxy.url, {name: engine}).transaction(), Session(engine) as session:
            session.execute(sqlalchemy.text("SELECT 1"))

    assert first_report(proxy, work) == (name, "LOGIN_REFUSED")


@pytest.mark.parametrize(
    ("argv", "module", "program"),
    [
        (["/srv/my café.py", "--password=sesame"], "", "my_caf_.py"),
        (["/srv/shop/__main__.py"], "shop.__main__", "shop"),
        (["/srv/shop/worker.py"], "shop.worker", "shop.worker"),
        (["/srv/shop.pyz"], "__main__", "shop.pyz"),
        ([""], "", None),
        ([], "", None),
    ],
)
def test_a_report_names_the_program(
    proxy: Scripted, monkeypatch: pytest.MonkeyPatch, argv: list[str], module: str, program: str | None
) -> None:
    def note(_: bytes, context: grpc.ServicerContext) -> bytes:
        programs.append(dict(context.invocation_metadata()).get("covenant-program"))
        return b""

    programs: list[object] = []
    proxy.play("ReportFailure", note)
    monkeypatch.setattr(sys, "argv", argv)
    monkeypatch.setattr(sys.modules["__main__"], "__spec__", ModuleSpec(module, None) if module else None)
    covenant = Covenant(proxy.url, {"orders": refused(ORDERS)})

    def is_reported() -> bool:
        with suppress(Aborted), covenant.transaction() as tx:
            tx.connection("orders")
        return bool(programs)

    eventually(is_reported)
    assert programs[0] == program
