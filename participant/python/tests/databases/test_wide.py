"""Transactions over more databases than one commit can list."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

import grpc
import psycopg
import pytest
from covenant.v1.database_pb2 import GetDatabaseRequest
from scripted import Scripted

from covenant_sql import AsyncCovenant, Covenant, Misuse, testing

from .shop import ORDERS, insert, items, mysql, prepared

MOST = 46
SHARDS = [f"shard{at}" for at in range(MOST + 2)]
READ, WRITE = "SELECT 1", "DELETE FROM item"


@contextmanager
def refused() -> Iterator[None]:
    with pytest.raises(Misuse, match="more than 46 databases") as raised:
        yield
    assert raised.value.code == "TOO_LARGE"


@pytest.fixture
def address(proxy: Scripted) -> str:
    """Two agents answer for all names, because so many agents would be slow."""

    def describe(request: bytes, context: grpc.ServicerContext) -> bytes:
        name = "orders" if GetDatabaseRequest.FromString(request).database in SHARDS else "stock"
        return proxy.forward("GetDatabase")(GetDatabaseRequest(database=name).SerializeToString(), context)

    proxy.play("GetDatabase", describe)
    return proxy.url


@pytest.fixture
def wide(address: str) -> Iterator[Covenant]:
    shards = dict.fromkeys(SHARDS, lambda: psycopg.connect(ORDERS))
    yield Covenant(address, {**shards, "stock": mysql, "prices": mysql})
    assert (items(), prepared()) == ([[], []], 0)


@pytest.mark.parametrize("last", [SHARDS[MOST], "stock"])
def test_one_written_database_too_many_is_refused_at_once(wide: Covenant, last: str) -> None:
    has_gone_on = False
    with refused(), wide.transaction() as tx:
        for name in SHARDS:
            tx.connection(name).execute(READ)
        for name in SHARDS[:MOST]:
            tx.connection(name).execute(WRITE)
        insert(tx, 1, (SHARDS[0],))
        tx.connection("prices").execute("SET TRANSACTION READ ONLY")
        tx.connection("prices").execute(READ)
        tx.connection(last).execute(READ)
        with refused():
            tx.connection(last).execute(WRITE)
        has_gone_on = True
    assert has_gone_on


def test_it_is_refused_under_asyncio_too(address: str) -> None:
    written = []

    async def write() -> None:
        covenant = AsyncCovenant(address, dict.fromkeys(SHARDS, lambda: psycopg.AsyncConnection.connect(ORDERS)))
        async with covenant.transaction() as tx:
            for name in SHARDS:
                await (await tx.connection(name)).execute(WRITE)
                written.append(name)

    with refused():
        asyncio.run(write())
    assert written == SHARDS[:MOST]


def test_writes_that_only_the_commit_finds_are_refused_before_any_is_prepared(wide: Covenant) -> None:
    """Preparing them would use up max_prepared_transactions, with another error."""
    with refused(), wide.transaction() as tx:
        for name in SHARDS:
            tx.connection(name).execute("SELECT pg_current_xact_id()")


def test_a_commit_counts_a_reader_in_mysql_before_it_prepares_any_branch(wide: Covenant) -> None:
    with refused(), wide.transaction() as tx:
        for name in SHARDS[:MOST]:
            tx.connection(name).execute(WRITE)
        tx.connection("stock").execute(READ)


def test_the_test_mode_has_no_such_limit(wide: Covenant) -> None:
    with testing.test_mode(), wide.transaction() as tx:
        for name in SHARDS:
            tx.connection(name).execute(WRITE)
