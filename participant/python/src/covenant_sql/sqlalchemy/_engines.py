"""Borrows connections from a SQLAlchemy engine, and knows which engines were given to Covenant."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from sqlalchemy.engine import Dialect
from sqlalchemy.exc import MissingGreenlet
from sqlalchemy.util import await_only, greenlet_spawn

from covenant_client.waiting import ASYNCIO, BLOCKING, Waiter, block

from .._core.branch.current import binding, enclosing, outside
from .._core.branch.scope import Scope
from .._core.branch.sources import Lease, Source
from .._core.branch.state import State
from .._core.settings.server import Server
from .._drivers import is_a, settled
from .._versions import check
from ..errors import SetupError

DRIVERS = ("psycopg", "psycopg2", "asyncpg", "pymysql", "mysqldb", "aiomysql", "asyncmy", "pysqlite", "aiosqlite")

T = TypeVar("T")


@dataclass
class Given:
    """What is known about an engine that some Covenant was given."""

    name: str
    server: Server
    manager: Any = None
    """The `Covenant` or `AsyncCovenant` that commits its sessions."""


GIVEN: WeakKeyDictionary[Dialect, Given] = WeakKeyDictionary()
"""An engine shares its dialect with those that `execution_options` makes of it, and with no other."""


class EngineSource(Source):
    """An `Engine` or an `AsyncEngine`."""

    def __init__(self, name: str, engine: Any, open_session: Callable[..., Any]) -> None:
        super().__init__(name)
        self.open_session = open_session
        self.engine, self.is_async = engine, is_a(engine, "sqlalchemy.ext.asyncio.AsyncEngine")
        if engine.dialect.driver not in DRIVERS:
            why = f"the engine of {name} uses the driver {engine.dialect.driver}"
            raise SetupError("BAD_SOURCE", f"{why}; use one of {', '.join(DRIVERS)}")
        check(getattr(engine.dialect.loaded_dbapi, "__name__", engine.dialect.driver))

    async def lend(self, timeout: float) -> Lease:
        return await greenlet_spawn(self._lend) if self.is_async else self._lend()

    def _lend(self) -> Lease:
        # The engine's listeners may run statements, which must not wait for the branch that is being opened.
        with outside(), (self.engine.sync_engine if self.is_async else self.engine).connect() as connection:
            connection.commit()
            lease: Lease = connection.connection.lend()
            return lease


def name_in(core: Any, dialect: Dialect) -> str | None:
    for name, one in core.setup.sources.items():
        if isinstance(one, EngineSource) and one.engine.dialect is dialect:
            return str(name)
    return None


def current_core(dialect: Dialect) -> Any:
    """The transaction that work with this engine must join, or None."""
    handle = binding() if enclosing() and dialect in GIVEN else None
    return handle._core if handle and name_in(handle._core, dialect) else None


def scope_in(state: State) -> Scope:
    """The root or the child in which the calling code works."""
    entry = enclosing()
    scope: Scope = entry.handle._scope if entry and entry.handle and entry.state is state else state.root
    return scope.here()


def wait(is_async: bool, work: Callable[[Waiter], Coroutine[Any, Any, T]]) -> T:
    """Runs one of the library's coroutines from SQLAlchemy's code, which is in a greenlet under asyncio."""
    return await_only(work(ASYNCIO)) if is_async else block(work(BLOCKING))


def can_wait_here(is_async: bool) -> bool:
    """Whether `wait` would work."""
    try:
        wait(is_async, lambda _: settled(None))
    except MissingGreenlet:
        return False
    return True
