"""Wraps a driver's connection and cursors, so that nothing reaches a connection that is back in its pool."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager
from typing import Any

from covenant_client.waiting import block, in_thread

from ..._drivers import is_a, settled, unwrapped
from ...errors import Aborted
from .base import Branch
from .scope import Scope, tick

_BLOCKING_METHODS = frozenset(
    "execute executemany callproc nextset fetchone fetchmany fetchall scroll ping close".split()  # noqa: SIM905
)
"""Under asyncio, these methods of a blocking driver run in a thread and must be awaited."""
_STATEMENT_METHODS = frozenset(
    ("execute", "executemany", "stream", "copy", "copy_expert", "fetch", "fetchrow", "fetchval", "prepare")
)
_ENDING_METHODS = frozenset(
    "executescript change_user reset set_client_encoding set_isolation_level tpc_commit tpc_prepare tpc_rollback".split()  # noqa: SIM905
)
_LOCKLESS_METHODS = frozenset(
    "cursor transaction start commit rollback close __enter__ __aenter__ __exit__ __aexit__".split()  # noqa: SIM905
)
"""These methods send at most a savepoint. Any other method may send the first statement of a branch."""
_END = object()


class Guarded:
    """Passes every attribute on to a driver's object, for as long as the transaction can go on."""

    _branch: Branch
    _scope: Scope
    _target: Any
    _in_threads: bool

    def __init__(self, branch: Branch, scope: Scope, target: object, in_threads: bool) -> None:
        vars(self).update(_branch=branch, _scope=scope, _target=target, _in_threads=in_threads)

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._target.__class__, name, None)
        if isinstance(method, type):
            # The connection carries its driver's exception classes.
            return method
        if not callable(method):
            # A failed transaction still shows its values, for whoever handles the error.
            if self._branch.state.has_ended and not name.startswith("_"):
                self._branch.state.check()
            if name == "pgconn" and not self._branch.state.failure:
                self._expose()
            return self._wrap(getattr(self._target, name))
        call = self._call_in_thread if self._in_threads and name in _BLOCKING_METHODS else self._call
        return lambda *arguments, **named: call(name, *arguments, **named)

    def _expose(self) -> None:
        self._branch.expose()
        if not (self._branch.is_async or self._in_threads):
            with self._branch.used(self._scope):
                block(self._branch.make_ready())

    def __setattr__(self, name: str, value: object) -> None:
        self._branch.state.check()
        setattr(self._target, name, value)

    def _call(self, name: str, /, *arguments: Any, **named: Any) -> Any:
        state = self._branch.state
        is_ending = name in ("close", "rollback", "__exit__", "__aexit__")
        if is_ending and (state.has_ended or state.failure or self._scope.here().is_dropped()):
            # These run while an error is on its way up. The end of the transaction has cleaned up, or will.
            return (
                settled(None)
                if self._branch.is_async and inspect.iscoroutinefunction(getattr(self._target.__class__, name))
                else None
            )
        with self._used(name):
            query = arguments[0] if arguments else named.get("query", named.get("statement", named.get("sql")))
            if name in ("__enter__", "__exit__") and self._branch.notifications and not self._branch.is_async:
                block(self._branch.notifications.note())
            values = arguments[1] if len(arguments) == 2 else arguments[1:]
            if (
                is_ending
                and (time := self._branch.driver_savepoints.pop(id(self._target), 0))
                and (query or name == "rollback")
            ):
                self._branch.undone(time)
            if name in _ENDING_METHODS:
                raise self._branch.refuse(f"{name}(), which would end the transaction,")
            if name in _STATEMENT_METHODS and self._branch.is_async:
                self._branch.check_statement(query)
            elif name in _STATEMENT_METHODS:
                block(self._branch.before_plain(query, values))
            elif name in ("__enter__", "__aenter__") and not hasattr(self._target, "execute"):
                if not self._branch.is_async:
                    block(self._branch.check_late_open_flag())
                self._branch.open_blocks.add(self._target)
            elif not self._branch.has_snapshot and name not in _LOCKLESS_METHODS and not self._branch.is_async:
                was_blank = self._branch.is_blank
                self._branch.expect(None)
                if was_blank:
                    block(self._branch.make_ready())
            result = getattr(self._target, name)(*arguments, **named)
            if name == "cursor" and is_a(result, "aiomysql.utils._ContextManager"):
                return _AwaitableCursor(self._branch, self._scope, result._coro.result(), False)
            if name == "cursor" and is_a(result, "asyncmy.cursors.Cursor"):
                return _AwaitableCursor(self._branch, self._scope, result, False)
            if not inspect.isawaitable(result):
                if self._branch.is_async and name not in _LOCKLESS_METHODS:
                    # A stream, a COPY or a pipeline begins at a later await.
                    self._branch.expect(query if name in _STATEMENT_METHODS else None)
                return self._checked(name, result)
            return self._branch.awaited(self._finish(name, query, values, result))

    @contextmanager
    def _used(self, name: str) -> Iterator[None]:
        with self._branch.used(self._scope):
            try:
                yield
            except BaseException as error:
                if name == "executemany":
                    self._branch.batch_failed(error)
                raise

    async def _finish(self, name: str, query: object, values: object, pending: Awaitable[Any]) -> Any:
        try:
            with self._used(name):
                if self._branch.notifications:
                    await self._branch.notifications.note()
                if name in ("__aenter__", "start"):
                    await self._branch.check_late_open_flag()
                if name in _STATEMENT_METHODS:
                    await self._branch.before_plain(query, values)
                elif name in ("__aenter__", "__anext__"):
                    await self._branch.make_ready()
                elif not self._branch.has_snapshot and (name == "cursor" or name not in _LOCKLESS_METHODS):
                    # Only asyncpg's cursor() is awaited here, and it runs a query.
                    self._branch.expect(query if name == "cursor" else None)
                    await self._branch.make_ready()
                return self._checked(name, await pending)
        finally:
            if inspect.iscoroutine(pending):
                pending.close()

    def _call_in_thread(self, name: str, /, *arguments: Any, **named: Any) -> Awaitable[Any]:
        return self._branch.awaited(self._finish_in_thread(name, *arguments, **named))

    async def _finish_in_thread(self, name: str, /, *arguments: Any, **named: Any) -> Any:
        def call() -> Any:
            with self._branch.mutex:
                return self._call(name, *arguments, **named)

        try:
            return await asyncio.wrap_future(in_thread(call))
        except asyncio.CancelledError:
            self._branch.state.fail(Aborted("STATEMENT_FAILED", f"a statement in {self._branch.name} was cancelled"))
            raise

    def _checked(self, name: str, result: Any) -> Any:
        if name.startswith("execute"):
            self._branch.after(self._target if result is None else result)
        elif name in ("__exit__", "__aexit__"):
            self._branch.open_blocks.discard(self._target)
            if is_a(self._target, "asyncpg.transaction.Transaction"):
                self._branch.after()
        elif name == "transaction":
            self._branch.saw_savepoint()
            self._branch.driver_savepoints[id(result)] = tick()
        if name in ("__exit__", "__aexit__", "rollback") and not hasattr(self._target, "execute"):
            self._branch.saw_rollback()
        is_data = name.startswith(("fetch", "__next", "__anext")) or (
            name in ("__enter__", "__aenter__") and unwrapped(result) is not unwrapped(self._target)
        )
        return result if is_data else self._wrap(result)

    def _wrap(self, value: Any) -> Any:
        if value is self._target:
            return self
        if unwrapped(value) is self._branch.driver.raw:
            return connection_of(self._branch, self._scope, self._in_threads)
        # Cursors, savepoints, pipelines and streams can all reach the connection later.
        if any(hasattr(type(value), method) for method in ("__enter__", "__aenter__", "send", "asend")):
            return Guarded(self._branch, self._scope, value, self._in_threads)
        return value

    def __enter__(self) -> Any:
        return self._call("__enter__")

    def __exit__(self, *error: object) -> Any:
        return self._call("__exit__", *error)

    async def __aenter__(self) -> Any:
        return await (self._call_in_thread("__enter__") if self._in_threads else self._call("__aenter__"))

    async def __aexit__(self, *error: object) -> Any:
        return await (self._call_in_thread("__exit__", *error) if self._in_threads else self._call("__aexit__", *error))

    def __next__(self) -> Any:
        return self._call("__next__")

    def __anext__(self) -> Any:
        return self._call("__anext__")

    def __iter__(self) -> Iterator[Any]:
        rows = iter(self._target)
        while True:
            with self._branch.used(self._scope):
                row = next(rows, _END)
            if row is _END:
                return
            yield row

    async def __aiter__(self) -> AsyncIterator[Any]:
        if self._in_threads:
            while (row := await self._call_in_thread("fetchone")) is not None:
                yield row
            return
        rows = aiter(self._target)
        while True:
            with self._branch.used(self._scope):
                await self._branch.make_ready()
                row = await anext(rows, _END)
            if row is _END:
                return
            yield row


class _AwaitableCursor(Guarded):
    """The `cursor()` of aiomysql and asyncmy may be awaited, or entered with `async with`."""

    def __await__(self) -> Generator[Any, None, Any]:
        return settled(Guarded(self._branch, self._scope, self._target, False)).__await__()


class Connection(Guarded):
    """A driver's connection inside a transaction. It has the driver's methods, and always `execute`.

    `commit()` and `close()` raise `Misuse`, and `rollback()` fails the whole transaction. Under asyncio, await whatever
    may reach the database, as with psycopg's AsyncConnection.
    """

    def execute(self, query: Any, params: Any = None, *more: Any, **options: Any) -> Any:
        """Runs a statement on a new cursor, and returns that cursor."""
        if hasattr(self._target, "execute"):
            execute: Callable[..., Any] = self.__getattr__("execute")
            return execute(query, **options) if params is None and not more else execute(query, params, *more, **options)
        cursor = self.cursor()
        done = cursor.execute(query, params, **options)

        async def when_done() -> Any:
            await done
            return cursor

        return when_done() if self._in_threads or self._branch.is_async else cursor

    def commit(self) -> Any:
        """Raises `Misuse`, because the end of the block commits."""
        self._branch.check(self._scope)
        raise self._branch.refuse("commit()")

    def rollback(self) -> Any:
        """Fails the whole transaction."""
        state = self._branch.state
        if not (state.has_ended or state.failure or self._scope.here().is_dropped()):
            self._branch.rolled_back()
        return settled(None) if self._branch.is_async or self._in_threads else None

    def close(self) -> None:
        """Raises `Misuse` inside the transaction, whose end gives the connection back."""
        if not self._branch.state.has_ended:
            raise self._branch.refuse("close()")

    # The drivers' own `with` would commit and close.
    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *error: object) -> None:
        pass

    async def __aenter__(self) -> Connection:
        return self

    async def __aexit__(self, *error: object) -> None:
        pass


def connection_of(branch: Branch, scope: Scope, in_threads: bool) -> Connection:
    return Connection(branch, scope, branch.raw, in_threads)
