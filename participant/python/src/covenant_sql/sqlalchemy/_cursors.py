"""Runs each statement of a cursor where its router says, which may be elsewhere than when the cursor was made."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any, Protocol

from .._core.branch.base import Branch
from .._core.mysql.branch import MysqlBranch
from .._core.mysql.locked import may_lock_tables
from .._core.text.statements import implicit_commit_in
from ..errors import Error, causes_of
from ._direct import Direct
from ._engines import scope_in, wait
from ._lease import PoolLease
from ._seats import Seating
from ._statements import MAY_HAVE_TABLE_LOCKS, MYSQL, SAVEPOINT, Query, Trace, for_a_second_begin, query_in, trace_of

_OTHER_STATEMENTS = frozenset(("executemany", "callproc", "stream", "copy", "copy_expert", "copy_from", "copy_to"))


class Routing(Protocol):
    """What a cursor asks its connection. `Router` explains the methods."""

    dialect: Any
    seating: Seating

    def route(self, statement: object, is_next: bool = False) -> tuple[Any, Branch | None]: ...

    def direct_for(self, query: Query) -> Direct[Any] | None: ...

    def grow(self) -> Branch | None: ...

    def note(self, trace: Trace, branch: Branch | None) -> None: ...

    def savepoint(self, found: re.Match[str]) -> str | None: ...

    def resume(self) -> None: ...

    def is_shared(self) -> bool: ...

    def is_in_sessions_own(self) -> bool: ...


class Cursor:
    """Stands in for the driver's cursor, which it makes at the first use."""

    _router: Routing
    _making: tuple[tuple[Any, ...], dict[str, Any]]
    _attributes: dict[str, object]
    _real: Any = None
    _pooled: Any = None

    def __init__(self, router: Routing, arguments: tuple[Any, ...], named: dict[str, Any]) -> None:
        vars(self).update(_router=router, _making=(arguments, named), _attributes={})

    def _on(self, pooled: Any) -> Any:
        if pooled is not self._pooled:
            arguments, named = self._making
            if self._router.is_shared():
                arguments = tuple(one for one in arguments if getattr(one, "__name__", "") != "SSCursor")
                named = {name: value for name, value in named.items() if name != "server_side"}
            vars(self).update(_real=pooled.cursor(*arguments, **named), _pooled=pooled)
            for name, value in self._attributes.items():
                setattr(self._real, name, value)
        return self._real

    def execute(self, statement: Any, *arguments: Any, **named: Any) -> Any:
        if isinstance(statement, str) and (found := SAVEPOINT.fullmatch(statement)):
            statement = self._router.savepoint(found)
        elif self._router.seating.is_beginning_again and isinstance(statement, str):
            statement = for_a_second_begin(statement)
        try:
            return self if statement is None else self._send("execute", statement, *arguments, **named)
        except Error:
            self._router.seating.refused(str(statement), next(iter(arguments), None))
            raise

    def _send(self, method: str, *arguments: Any, **named: Any) -> Any:
        is_text = arguments and method not in ("callproc", "copy_from", "copy_to")
        called = f"CALL {arguments[0]}()" if arguments and method == "callproc" else method
        statement = arguments[0] if is_text else named.get("query", named.get("statement", named.get("sql", "")))
        values = arguments[1] if len(arguments) > 1 else None
        is_query = self._router.dialect.name == "postgresql" and method in ("execute", "executemany")
        if is_query and (query := query_in(statement)) and (direct := self._router.direct_for(query)):
            self._router.seating.learn(statement, values)
            try:
                if not direct.has_run:
                    direct.driver.let_begin()
                result = getattr(real := self._on(direct.lease.pooled), method)(*arguments, **named)
            except BaseException as error:
                if grown := self._router.grow():
                    _learn(grown, error, method == "executemany")
                    grown.saw_error(error)
                raise
            direct.has_run, direct.has_written = True, direct.has_written or query.changes_rows
            return self if result is real else result
        is_mysql = self._router.dialect.name in MYSQL
        if is_mysql and self._router.is_in_sessions_own() and implicit_commit_in(statement):
            pooled, branch = self._router.route("SELECT")
            if isinstance(branch, MysqlBranch):
                with branch.trying(), _in_branch(self._router, branch, statement, values, method):
                    result = getattr(real := self._on(pooled), method)(*arguments, **named)
                    self._router.note(Trace.WRITES, branch)
                    return self if result is real else result
        pooled, branch = self._router.route(statement, is_next=True)
        real = self._on(pooled)
        if is_mysql and not branch and may_lock_tables(statement):
            pooled.info[MAY_HAVE_TABLE_LOCKS] = True
        if not branch:
            self._router.seating.learn(statement, values)
        with _in_branch(self._router, branch, statement, values, called) if branch else nullcontext():
            self._router.note(trace_of(statement), branch)
            result = getattr(real, method)(*arguments, **named)
            if branch:
                branch.after(getattr(real, "_cursor", real))
        return self if result is real else result

    @property
    def description(self) -> Any:
        return None if self._real is None else self._real.description

    @property
    def rowcount(self) -> Any:
        return -1 if self._real is None else self._real.rowcount

    def close(self) -> None:
        if self._real is not None:
            self._real.close()

    def _made(self) -> Any:
        return self._on(self._router.route("SELECT")[0]) if self._real is None else self._real

    def __getattr__(self, name: str) -> Any:
        # A branch guards the connection's commit(). psycopg2 refuses that by itself, and SQLAlchemy always asks it for this.
        if name == "connection" and self._router.dialect.driver != "psycopg2":
            self._router.grow()
        if name.startswith("fetch") and (
            self._making[0] or self._making[1].get("name") or self._making[1].get("server_side")
        ):
            # A policy reads its variables again for the next rows of a cursor on the server.
            self._router.resume()
        return partial(self._send, name) if name in _OTHER_STATEMENTS else getattr(self._made(), name)

    def __setattr__(self, name: str, value: object) -> None:
        # SQLAlchemy sets one before each statement of asyncpg, which must not begin a branch.
        if self._real is None and name.startswith("_"):
            self._attributes[name] = value
        else:
            setattr(self._made(), name, value)

    def __iter__(self) -> Iterator[Any]:
        yield from self._made()

    def __next__(self) -> Any:
        return next(self._made())

    def __enter__(self) -> Cursor:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _learn(branch: Branch, error: BaseException, is_batch: bool) -> None:
    # SQLAlchemy's adapter for asyncpg wraps the driver's errors.
    cause = next(filter(branch.is_driver_error, causes_of(error)), error)
    if cause is not error:
        branch.saw_error(cause)
    if is_batch:
        branch.batch_failed(cause)


@contextmanager
def _in_branch(router: Routing, branch: Branch, statement: object, values: object, method: str) -> Iterator[None]:
    """`method` is the name of the cursor's, or a statement in the place of `callproc`."""
    is_batch = method == "executemany"
    branch.state.check()
    assert isinstance(branch.lease, PoolLease)
    with branch.lease.in_turn():
        try:
            with branch.used(scope_in(branch.state)):
                router.seating.sit(branch, method if method.startswith("CALL") else statement, values)
                wait(branch.is_async, lambda _: branch.before(statement, values))
                try:
                    yield
                except BaseException as error:
                    router.seating.failed()
                    _learn(branch, error, is_batch)
                    raise
        except Exception:
            if branch.is_async:
                wait(True, branch.state.find_deadlock)
            raise
