"""Borrows connections from whatever the application gave: a pool, a function or a URL."""

from __future__ import annotations

import inspect
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any

from covenant_client.waiting import Waiter, block, in_thread

from ..._drivers import as_text, driver_of, is_a, settled
from ..._versions import check
from ...errors import Misuse, SetupError
from .current import enclosing
from .state import State
from .urls import connector

MAX_WAIT_S = 3600.0
"""A wait without a deadline is made of waits of this length."""


class Lease:
    """A borrowed connection. A framework that lends its own overrides the methods."""

    source: Source | None = None
    """Where to get another connection, to roll back a prepared branch if this one breaks."""
    is_enclosed = False
    """In test mode: the test has a transaction of its own on the connection, so the branch is only a savepoint."""
    has_table_locks = False
    """The connection has run MySQL's LOCK TABLES, so the branch is an ordinary transaction."""
    writes = 0
    """How many statements of SQLAlchemy may have written."""
    seats: Any = None
    """Its `Sharing`, if the application may take it for several connections or transactions."""

    def __init__(self, raw: Any) -> None:
        if not (driver := driver_of(raw)):
            kind = f"{type(raw).__module__}.{type(raw).__name__}"
            wanted = "psycopg 3 or PyMySQL, or of another driver that the guide lists"
            raise SetupError("BAD_SOURCE", f"a database's connection is a {kind}; return one of {wanted}")
        self.raw, self.driver = raw, driver

    def database(self) -> str:
        """The database in MySQL that the connection was opened for, whichever it has selected since. It may be unknown."""
        return as_text(getattr(self.raw, "db", None) or "")

    def opened(self, branch: Any) -> None:
        """Runs when the connection is in the transaction, and has run no statement of the application."""

    async def before(self, query: object, values: object) -> None:
        """Comes before a statement that does not pass the framework which has lent the connection."""

    async def give_back(self, is_clean: bool) -> None:
        """Returns the connection. One that is not clean has been closed, so that its pool replaces it."""
        if is_clean or is_a(self.raw, "aiosqlite.Connection"):
            await settled(self.raw.close())


class Source:
    """Where the connections to one database come from. A framework overrides `lend`, or else `borrow`."""

    is_async = False

    def __init__(self, name: str) -> None:
        self.name = name

    def check_use(self, state: State) -> None:
        """Raises if the calling code may not borrow a connection for that transaction."""

    async def lend(self, timeout: float) -> Lease | Awaitable[Any]:
        """Gets a connection, or a coroutine that makes one. `timeout` may be infinite."""
        raise NotImplementedError

    async def borrow(self, io: Waiter, timeout: float) -> Lease:
        """Borrows a connection. Under asyncio a blocking source is asked in a thread."""
        if self.is_async or not io.is_async:
            got = await self.lend(timeout)
        else:
            job, until = in_thread(lambda: block(self.lend(timeout))), time.monotonic() + timeout
            try:
                while not job.done() and time.monotonic() < until:
                    await io.wait([job], min(MAX_WAIT_S, until - time.monotonic()))
                got = job.result(0)
            except BaseException:
                job.add_done_callback(_give_back_late)
                raise
        if not isinstance(got, Lease):
            # A plain function has returned a coroutine.
            if not io.is_async:
                _drop(got)
                raise self.needs_asyncio()
            got = Lease(await got)
        if got.driver.is_async and not io.is_async:
            raise self.needs_asyncio()
        got.source = self
        return got

    async def borrow_another(self, io: Waiter, timeout: float) -> Lease:
        """As `borrow`, in any thread, and in place of a connection that has broken."""
        return await self.borrow(io, timeout)

    def needs_asyncio(self) -> SetupError:
        """The error for a source that blocking code cannot use."""
        return SetupError("BAD_SOURCE", f"the connections to {self.name} are for asyncio; use AsyncCovenant")


class _Function(Source):
    def __init__(self, name: str, connect: Callable[[], Any]) -> None:
        super().__init__(name)
        self._connect, self.is_async = connect, inspect.iscoroutinefunction(connect)

    async def lend(self, timeout: float) -> Lease | Awaitable[Any]:
        return got if inspect.isawaitable(got := self._connect()) else Lease(got)


class _Pooled(Lease):
    def __init__(self, raw: Any, pool: Any) -> None:
        super().__init__(raw)
        self._pool = pool

    async def give_back(self, is_clean: bool) -> None:
        await settled(self._pool.putconn(self.raw))


class _Pool(Source):
    """A pool of psycopg_pool or of psycopg2. It refuses the application a connection inside a transaction."""

    def __init__(self, name: str, pool: Any) -> None:
        super().__init__(name)
        self._pool, self.is_async = pool, is_a(pool, "psycopg_pool.AsyncConnectionPool")
        # Another Covenant may have the same pool.
        self._getconn = getattr(pool.getconn, "__wrapped__", pool.getconn)

        def getconn(*arguments: Any, **named: Any) -> Any:
            if (entry := enclosing()) and entry.state and entry.is_open():
                way_out = "use tx.connection() to join, or an engine of SQLAlchemy with manage()"
                raise refuse_direct_use(entry.state, f"the pool of {name}", way_out)
            return self._getconn(*arguments, **named)

        vars(getconn)["__wrapped__"] = self._getconn
        pool.getconn = getconn

    async def lend(self, timeout: float) -> Lease:
        # The pool of psycopg2 never waits.
        limit = [min(timeout, self._pool.timeout)] if hasattr(self._pool, "timeout") else []
        return _Pooled(await settled(self._getconn(*limit)), self._pool)


def refuse_direct_use(state: State, source: str, way_out: str) -> Misuse:
    """Fails a transaction in which the application has gone past it, to a pool or an engine that Covenant was given."""
    why = f"{source} was used directly inside a transaction, and that work would commit by itself"
    return state.fail(Misuse("NOT_JOINED", f"{why}; {way_out}, or `with covenant_sql.outside()` to commit separately"))


def source_of(name: str, given: Any, for_asyncio: bool) -> Source | None:
    """The source for a pool, a function or a URL, or None if it is none of them."""
    pools = ("psycopg_pool.ConnectionPool", "psycopg_pool.AsyncConnectionPool", "psycopg2.pool.AbstractConnectionPool")
    if isinstance(given, Source):
        return given
    if kind := next((kind for kind in pools if is_a(given, kind)), None):
        check(kind)
        check(kind.replace("_pool", ""))
        return _Pool(name, given)
    if isinstance(given, str):
        return _Function(name, connector(name, given, for_asyncio))
    return _Function(name, given) if callable(given) else None


def _drop(unused: object) -> None:
    if inspect.iscoroutine(unused):
        unused.close()


def _give_back_late(job: Future[Lease | Awaitable[Any]]) -> None:
    if not job.exception():
        if isinstance(got := job.result(), Lease):
            in_thread(lambda: block(got.give_back(True)))
        _drop(got)
