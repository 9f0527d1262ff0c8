"""Mixes the ways to reach two databases with failures. After each run everything is there, or nothing is.

The variable SEED chooses other mixtures, and ORM_RUNS how many.
"""

import asyncio
import os
import random
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from contextvars import copy_context
from typing import Annotated, Any

import httpx
import pytest
from fastapi import Depends, FastAPI
from sqlalchemy import event, insert, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only, greenlet_spawn

from covenant_sql import AsyncCovenant, Error, Transaction
from covenant_sql.sqlalchemy import manage, transaction_of

from .orm import INSERT, MODELS, Cancelled, InOrders, InStock, application, async_engines
from .shop import BOTH, COORDINATOR, SEED, items, sql
from .test_orm_frameworks import FlaskShop

RUNS = int(os.environ.get("ORM_RUNS", "8"))
FAILURES = (Cancelled, DBAPIError, Error)
MAX_DEPTH = 2


@pytest.fixture
def dice() -> random.Random:
    return random.Random(SEED)


class Run:
    """One transaction of random steps. Each step adds a new item to one database."""

    def __init__(self, dice: random.Random, engines: dict[str, Any], models: dict[str, Any]) -> None:
        self.dice, self.engines, self.models = dice, engines, models
        self.in_block, self.must_commit = dice.random() < 0.7, dice.random() < 0.6
        self.kept: list[tuple[str, int]] = []
        self.steps: list[str] = []
        self.early: dict[str, Any] = {}
        self.after_commit: list[list[list[int]]] = []
        self._last = 0

    def before(self, session: Session) -> None:
        """What a request does before its transaction."""
        self.session = session
        event.listen(session, "after_commit", self._committed)
        if self.dice.random() < 0.5:
            session.get(self.models[self.dice.choice(BOTH)], 0)
        if self.in_block:
            self.early = {name: engine.connect() for name, engine in self.engines.items()}
            self.early[self.dice.choice(BOTH)].execute(text("SELECT 1"))

    def _committed(self, session: Session) -> None:
        # SQLAlchemy also reports the release of a savepoint.
        if not session.in_nested_transaction():
            self.after_commit.append(items())

    def work(self, depth: int = 0) -> None:
        ways = [self.orm, self.core, self.raw, self.listener, self.savepoint, self.flush, self.emit]
        if self.in_block:
            ways += [self.other_session, self.connection, self.early_connection, self.elsewhere, self.commit]
        for _ in range(self.dice.randint(1, 6)):
            if self.in_block and depth < MAX_DEPTH and self.dice.random() < 0.2:
                self.child(depth)
                continue
            way, name, self._last = self.dice.choice(ways), self.dice.choice(BOTH), self._last + 1
            self.steps.append(f"{way.__name__} {name} {self._last}")
            self.kept.append((name, self._last))
            way(name, self._last)
        if not (depth or self.must_commit):
            self.fail()

    def fail(self) -> None:
        way, model = self.dice.choice(["raise", "statement", "swallow", "flush"]), self.models[self.dice.choice(BOTH)]
        self.steps.append(f"fail by {way}")
        if way == "raise":
            raise Cancelled
        if way == "flush":
            self.session.add(model(id=2**40))
            return
        # In one database MySQL may go on after an error.
        for one in self.models.values():
            self.session.get(one, 0)
        with suppress(DBAPIError) if way == "swallow" else nullcontext():
            self.session.execute(text("INSERT INTO item (id, n) VALUES (0, NULL)"), bind_arguments={"mapper": model})

    def child(self, depth: int) -> None:
        before, fails = len(self.kept), self.dice.random() < 0.5
        self.steps.append("(")
        with suppress(*FAILURES) if fails else nullcontext(), self.nested():
            self.work(depth + 1)
            if fails:
                del self.kept[before:]
                self.fail()
        self.steps.append(")")

    def nested(self) -> Any:
        return transaction_of(self.session).nested()

    def orm(self, name: str, item: int) -> None:
        self.session.add(self.models[name](id=item))

    def flush(self, name: str, item: int) -> None:
        self.orm(name, item)
        self.session.flush()

    def commit(self, name: str, item: int) -> None:
        self.orm(name, item)
        self.session.commit()

    def emit(self, name: str, item: int) -> None:
        self.orm(name, item)
        transaction_of(self.session).emit("added", item)

    def core(self, name: str, item: int) -> None:
        self.session.execute(insert(self.models[name]).values(id=item))

    def raw(self, name: str, item: int) -> None:
        raw = self.session.connection({"mapper": self.models[name]}).connection
        raw.cursor().execute(f"INSERT INTO item (id) VALUES ({item})")

    def listener(self, name: str, item: int) -> None:
        event.listen(self.session, "before_flush", lambda *_: self.core(name, item), once=True)
        self.flush(name, -item)
        self.kept.append((name, -item))

    def savepoint(self, name: str, item: int) -> None:
        with suppress(Cancelled), self.session.begin_nested():
            self.flush(name, -item)
            raise Cancelled
        with self.session.begin_nested():
            self.orm(name, item)

    def other_session(self, name: str, item: int) -> None:
        with Session(self.engines[name]) as session, session.begin():
            session.add(self.models[name](id=item))

    def connection(self, name: str, item: int) -> None:
        with self.engines[name].execution_options(logging_token="copy").begin() as connection:
            connection.execute(INSERT, {"id": item})

    def early_connection(self, name: str, item: int) -> None:
        self.early[name].execute(INSERT, {"id": item})

    def elsewhere(self, name: str, item: int) -> None:
        with ThreadPoolExecutor(1) as threads:
            threads.submit(copy_context().run, self.other_session, name, item).result()

    def close(self) -> None:
        for connection in self.early.values():
            connection.close()

    def check(self, has_committed: bool) -> None:
        wanted = [sorted(item for where, item in self.kept if where == name and self.must_commit) for name in BOTH]
        assert (has_committed, items()) == (self.must_commit, wanted), (self.in_block, self.steps)
        assert all(has_committed and seen == wanted for seen in self.after_commit), self.steps
        for name in BOTH:
            sql(name, "DELETE FROM item")


def run_blocking(run: Run, session: Session, begin: Callable[[], Transaction]) -> None:
    run.before(session)
    try:
        with begin() if run.in_block else nullcontext():
            run.work()
        if not run.in_block:
            session.commit()
    finally:
        run.close()


def test_sqlalchemy(dice: random.Random) -> None:
    with application(pool_size=3) as app:
        for _ in range(RUNS):
            run, has_committed = Run(dice, app.engines, MODELS), False
            with nullcontext() if run.must_commit else suppress(*FAILURES), app.sessions() as session:
                run_blocking(run, session, app.covenant.transaction)
                has_committed = True
            run.check(has_committed)


def test_flask(dice: random.Random) -> None:
    shop = FlaskShop()

    @shop.app.post("/")
    def order() -> str:
        run_blocking(run, shop.db.session(), shop.covenant.transaction)
        return "placed"

    for _ in range(RUNS):
        run = Run(dice, shop.engines, shop.models)
        run.check(shop.app.test_client().post("/").status_code == 200)
    shop.close()


class AsyncRun(Run):
    """The same steps, in the greenlet that SQLAlchemy uses under asyncio."""

    @contextmanager
    def nested(self) -> Iterator[None]:
        child: Any = transaction_of(self.session).nested()
        await_only(child.__aenter__())
        try:
            yield
        except BaseException as error:
            await_only(child.__aexit__(type(error), error, None))
            raise
        await_only(child.__aexit__(None, None, None))

    def elsewhere(self, name: str, item: int) -> None:
        await_only(asyncio.gather(greenlet_spawn(self.other_session, name, item)))


def test_fastapi(dice: random.Random) -> None:
    api, engines = FastAPI(), async_engines()
    covenant = manage(AsyncCovenant(COORDINATOR, engines))
    sessions = async_sessionmaker(binds={InOrders: engines["orders"], InStock: engines["stock"]})
    runs = [AsyncRun(dice, {name: one.sync_engine for name, one in engines.items()}, MODELS) for _ in range(RUNS)]

    async def transaction(number: int) -> AsyncIterator[Run]:
        run = runs[number]
        async with sessions() as session:
            await session.run_sync(run.before)
            try:
                if run.in_block:
                    async with covenant.transaction():
                        yield run
                else:
                    yield run
                    await session.commit()
            finally:
                await greenlet_spawn(run.close)

    @api.post("/{number}")
    async def order(run: Annotated[Any, Depends(transaction)]) -> None:
        await greenlet_spawn(run.work)

    async def main() -> None:
        for number, run in enumerate(runs):
            transport = httpx.ASGITransport(api, raise_app_exceptions=run.must_commit)
            async with httpx.AsyncClient(transport=transport, base_url="http://shop") as client:
                run.check((await client.post(f"/{number}")).status_code == 200)
        for engine in engines.values():
            await engine.dispose()

    asyncio.run(main())
