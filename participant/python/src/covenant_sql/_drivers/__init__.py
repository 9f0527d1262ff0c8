"""Says what a branch needs from a driver. The branches hold the protocol, and a small adapter holds each driver."""

from __future__ import annotations

import inspect
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import Enum
from importlib import import_module
from typing import Any, NamedTuple, Protocol
from weakref import WeakKeyDictionary

from .._versions import check, needed

ADAPTERS = {
    "psycopg.Connection": "psycopg.Psycopg",
    "psycopg.AsyncConnection": "psycopg.Psycopg",
    "psycopg2.extensions.connection": "psycopg2.Psycopg2",
    "asyncpg.Connection": "asyncpg.Asyncpg",
    "aiomysql.Connection": "aiomysql.Aiomysql",
    "asyncmy.Connection": "aiomysql.Asyncmy",
    "pymysql.connections.Connection": "pymysql.PyMysql",
    "MySQLdb.connections.Connection": "mysqlclient.MysqlClient",
    "sqlite3.Connection": "sqlite.Sqlite",
    "aiosqlite.Connection": "sqlite.Aiosqlite",
}
"""The adapter for each class of connection. Neither is imported before such a connection is used."""
_adapters: WeakKeyDictionary[type, Callable[[Any], Driver]] = WeakKeyDictionary()
_IN_TRANSACTION = 1
STANDBY_WAIT = "SyncRepWaitForLSN"
"""The function of PostgreSQL that warns when its wait for a synchronous standby is cancelled."""


def is_a(value: object, name: str) -> bool:
    """`isinstance` for a class of an optional package, which is not imported for it."""
    module, _, last = name.rpartition(".")
    kind = getattr(sys.modules.get(module), last, None)
    return kind is not None and isinstance(value, kind)


def unwrapped(value: Any) -> Any:
    """The driver's own connection or cursor inside the proxies of tracing packages."""
    while hasattr(value, "__wrapped__"):
        value = value.__wrapped__
    return value


async def settled(value: Any) -> Any:
    """The result of a driver's call, whether that driver is blocking or not."""
    return await value if value is not None and inspect.isawaitable(value) else value


def as_text(value: Any) -> str:
    """A value of a row. Some encodings, such as SQL_ASCII, give bytes."""
    return value.decode() if isinstance(value, bytes) else str(value)


def driver_of(raw: object) -> Driver | None:
    """A new adapter for a connection, or None if its driver is not known."""
    raw = unwrapped(raw)
    if not (adapter := _adapters.get(type(raw))):
        if not (kind := next((kind for kind in ADAPTERS if is_a(raw, kind)), None)):
            return None
        check(kind)
        module, _, name = ADAPTERS[kind].partition(".")
        adapter = getattr(import_module(f".{module}", __package__), name)
        # A proxy's class may stand for the connections of several drivers.
        if raw.__class__ is type(raw):
            _adapters[type(raw)] = adapter
    return adapter(raw)


class Answer(NamedTuple):
    """The result of one of the library's statements."""

    rows: Sequence[Sequence[Any]] = ()
    changed: int = 0
    warnings: int = 0


class Driver(ABC):
    """One connection, for the time of one branch. The coroutines of a blocking driver never suspend."""

    is_async = False
    stays_in_thread = False
    """Only the thread that made the connection may use it."""
    errors: tuple[type[Exception], ...]
    """What the driver raises."""
    needs: tuple[str, ...] = ()
    """The undocumented attributes of the connection that the adapter uses."""

    def __init__(self, raw: Any) -> None:
        for name in self.needs:
            needed(raw, name)
        self.raw = raw
        self._hooks: list[str] = []

    @abstractmethod
    async def run(self, sql: str) -> Answer:
        """Runs a text without parameters, whatever kind of cursor and row the application has chosen."""

    @abstractmethod
    def is_closed(self) -> bool:
        """Whether the connection is known to be closed or broken."""

    @abstractmethod
    def is_in_transaction(self) -> bool | None:
        """What the server said last, or None if the driver does not tell."""

    def is_busy(self) -> bool:
        """Whether the answer to a statement has not been read to its end."""
        return False

    def socket_number(self) -> int:
        """The connection's file descriptor."""
        return int(self.raw.fileno())

    def text_of(self, query: Any) -> str:
        """The text of a statement, in whatever form the application gave it."""
        return bytes(query).decode(errors="replace") if isinstance(query, bytes | bytearray) else str(query)

    def discard(self) -> None:
        """Closes the connection for good."""
        with suppress(Exception):
            self.raw.close()

    def hook(self, name: str, function: Callable[..., Any]) -> None:
        """Replaces a method of this one connection until `unhook`, so that a framework's calls reach it too.

        It does nothing if the connection's class is written in C.
        """
        if hasattr(self.raw, "__dict__"):
            self._hooks.append(name)
            setattr(self.raw, name, function)

    def unhook(self) -> None:
        """Gives the connection its own methods again."""
        while self._hooks:
            vars(self.raw).pop(self._hooks.pop(), None)


class Status(Enum):
    """The state of a session in PostgreSQL, with libpq's numbers."""

    IDLE, BUSY, IN_TRANSACTION, FAILED, CLOSED = range(5)


class Commit(Enum):
    """What PostgreSQL has done when it has answered COMMIT without an error."""

    DONE, NOT_REPLICATED, ROLLED_BACK = range(3)


def filled(sql: str, values: Sequence[str]) -> str:
    """A statement with its values in the place of `%s`. None of them may have a quote or a backslash."""
    return sql % tuple(f"'{value}'" for value in values)


class Report(NamedTuple):
    """What PostgreSQL said about an error. Without a `state`, the error came from the driver."""

    state: str = ""
    message: str = ""
    severity: str = ""
    routine: str = ""
    context: str = ""
    """Only a driver that `gives_all_rows` tells it."""


class PostgresDriver(Driver):
    gives_all_rows = False
    """`run` returns the rows of several statements. Otherwise it gets several only if their rows are not needed."""

    @abstractmethod
    def status(self) -> Status:
        """The session's state. A pipeline and an unfinished stream or COPY make it `BUSY`."""

    @abstractmethod
    async def commit(self, check: str) -> Commit:
        """Commits, unless the statement `check` fails. That may be empty."""

    @abstractmethod
    def hear_notices(self, hear: Callable[[str], None]) -> Callable[[], object]:
        """Passes on the text of each notice, until the result is called."""

    @abstractmethod
    def parameter(self, name: str) -> str:
        """A setting that the server reports by itself, such as application_name."""

    @abstractmethod
    def report(self, error: BaseException) -> Report:
        """What is known about any error."""

    @abstractmethod
    async def begin(self, then: str = "") -> None:
        """Begins a transaction with the connection's own isolation level and access mode, and runs `then` in it."""

    def let_begin(self) -> None:
        """In place of `begin`, when the caller is about to run a statement with which the driver begins by itself."""

    def adopt(self) -> None:
        """After `let_begin` and that statement, it makes the driver what `begin` would have. It sends nothing."""

    @abstractmethod
    async def run_outside(self, sql: str) -> None:
        """Runs a statement without a transaction."""

    @abstractmethod
    async def restore(self) -> None:
        """Undoes what `begin` and `run_outside` did to the driver. The transaction has ended."""

    def saw(self, error: BaseException | None) -> None:
        """Learns how a statement of the application has ended, if the driver does not tell the session's state."""

    async def ask(self, sql: str, values: Sequence[str]) -> Sequence[Sequence[Any]]:
        """The rows of a query with values, as for `filled`."""
        return (await self.run(filled(sql, values))).rows

    async def call(self, sql: str, values: Sequence[str] = ()) -> None:
        """As `ask`, without the rows."""
        # With a semicolon, no driver fetches them.
        await self.run(f"{filled(sql, values)};")

    async def end(self, sql: str) -> None:
        """Runs statements of which the last one ends the transaction."""
        await self.run(sql)

    async def show(self, names: Sequence[str]) -> list[Any]:
        """Reads settings with SHOW, which leaves the choice of the isolation level open."""
        return [(await self.run(f"SHOW {name}")).rows[0][0] for name in names]

    def is_refusal(self, error: BaseException) -> bool:
        """Whether the statement has certainly failed. A fatal error may follow a commit, and class 08 may be a pooler's."""
        said = self.report(error)
        return not self.is_closed() and said.severity == "ERROR" and not (said.state or "08").startswith("08")

    def is_closed(self) -> bool:
        return self.status() is Status.CLOSED

    def is_in_transaction(self) -> bool:
        return self.status() not in (Status.IDLE, Status.CLOSED)

    def is_busy(self) -> bool:
        return self.status() is Status.BUSY


class Watcher(Protocol):
    """What a driver for MySQL must call for every statement of its connection, whoever holds the cursor."""

    async def before_query(self, sql: str) -> str | None:
        """Raises to refuse the statement. It may return another text to send in its place."""

    def after_query(self) -> None:
        """The statement has succeeded so far."""

    def may_have_several_results(self) -> bool:
        """Whether the application's last statement may, for a driver that cannot ask."""

    def query_failed(self, error: BaseException) -> None:
        """Sending the statement or reading any part of its answer has failed. The same error may come twice."""


class MysqlDriver(Driver):
    """A driver for MySQL and MariaDB. The defaults suit PyMySQL and its descendants."""

    @abstractmethod
    def watch(self, watcher: Watcher) -> None:
        """Hooks the methods that every statement and every answer passes."""

    def is_in_transaction(self) -> bool | None:
        return bool(self.raw.server_status & _IN_TRANSACTION)

    def is_busy(self) -> bool:
        result = self.raw._result
        return bool(result and (result.unbuffered_active or result.has_next))

    def is_mariadb(self) -> bool:
        return "MariaDB" in self.raw.get_server_info()

    def number(self, error: BaseException) -> int:
        """The number of the server's or the client's error, or 0 if it has none."""
        return error.args[0] if isinstance(error, self.errors) and error.args and isinstance(error.args[0], int) else 0


@contextmanager
def reported_to(watcher: Watcher) -> Iterator[None]:
    """Surrounds a hooked method of a driver for MySQL."""
    try:
        yield
    except BaseException as error:
        watcher.query_failed(error)
        raise
