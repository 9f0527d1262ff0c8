"""Which drivers attest a prepared branch. The shared scenarios show what an agent does with that."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator

import grpc
import pytest
from covenant.v1.transaction_pb2 import ExecuteRequest
from scripted import Scripted
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import Session

from covenant_sql import AsyncCovenant, Covenant, SetupError
from covenant_sql.sqlalchemy import manage

from .orm import InOrders, InStock, async_engines, place, url_for
from .shop import by_url, insert, items, sql


def ask_about(proxy: Scripted, role: object) -> None:
    def described(request: bytes, context: grpc.ServicerContext) -> bytes:
        context.send_initial_metadata((("covenant-attest-role", str(role)),))
        return proxy.forward("GetDatabase")(request, context)

    proxy.play("GetDatabase", described)


@pytest.fixture
def asking(proxy: Scripted) -> Scripted:
    ask_about(proxy, sql("orders", "SELECT oid FROM pg_roles WHERE rolname = current_user")[0][0])
    return proxy


def attested(proxy: Scripted) -> list[str]:
    branches = ExecuteRequest.FromString(proxy.requests["Execute"][-1]).branches
    return [branch.participant for branch in branches if b" attest:" in branch.operation]


def blocking(coordinator: str, driver: str) -> None:
    engines = {"orders": create_engine(url_for(driver)), "stock": create_engine(url_for("pymysql"))}
    manage(Covenant(coordinator, engines))
    with Session(binds={InOrders: engines["orders"], InStock: engines["stock"]}) as session, session.begin():
        place(session, 1)
    for engine in engines.values():
        engine.dispose()


def with_asyncio(coordinator: str, driver: str) -> None:
    async def main() -> None:
        engines = async_engines(driver)
        manage(AsyncCovenant(coordinator, engines))
        async with async_sessionmaker(binds={InOrders: engines["orders"], InStock: engines["stock"]}).begin() as session:
            await session.run_sync(place, 1)
        for engine in engines.values():
            await engine.dispose()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("run", "driver"), [(blocking, "psycopg"), (blocking, "psycopg2"), (with_asyncio, "psycopg"), (with_asyncio, "asyncpg")]
)
def test_only_psycopg_attests(asking: Scripted, run: Callable[[str, str], None], driver: str) -> None:
    run(asking.url, driver)
    assert (items(), attested(asking)) == ([[1], [1]], ["orders"] if driver == "psycopg" else [])


def test_a_role_that_is_no_number_is_not_sent(proxy: Scripted) -> None:
    ask_about(proxy, "1'")
    with by_url(proxy.url).transaction() as tx:
        insert(tx, 1)
    assert (items(), attested(proxy)) == ([[1], [1]], [])


@pytest.fixture
def refusing_trigger() -> Iterator[None]:
    body = "BEGIN RAISE insufficient_privilege USING MESSAGE = 'permission denied for table mark'; END"
    sql("orders", f"CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $${body}$$")
    when = "AFTER INSERT ON item INITIALLY DEFERRED FOR EACH ROW"
    sql("orders", f"CREATE CONSTRAINT TRIGGER refuse {when} EXECUTE FUNCTION refuse()")
    yield
    sql("orders", "DROP FUNCTION refuse CASCADE")


@pytest.mark.usefixtures("refusing_trigger")
def test_a_deferred_trigger_is_not_taken_for_the_refusal_of_the_marks(asking: Scripted) -> None:
    with pytest.raises(SetupError, match="permission denied for table mark"), by_url(asking.url).transaction() as tx:
        insert(tx, 1)
    assert (items(), asking.requests["Execute"]) == ([[], []], [])
