"""Runs the checkout listeners of a pool for a connection that shares a branch, and so gets none from the pool."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import nullcontext
from typing import Any

from sqlalchemy.engine import Engine
from sqlalchemy.pool import NullPool, QueuePool

Sending = Callable[[Any, Any], Any]
"""It takes a statement and its values, and gives a context manager that surrounds their sending."""


def _applications(functions: Iterable[Any]) -> list[Any]:
    return [one for one in functions if not str(getattr(one, "__module__", "")).startswith("sqlalchemy.")]


def has_hooks(engine: Engine) -> bool:
    """Whether the application's code runs at each checkout, and so may choose a tenant there."""
    is_each_new = isinstance(pool := engine.pool, NullPool)
    return bool(
        _applications(pool.dispatch.checkout)
        or (is_each_new and (has_makers(engine) or _applications(pool.dispatch.connect)))
    )


def has_makers(engine: Engine) -> bool:
    """Whether it makes the connections, so that they may lead to different databases."""
    return bool(_applications([*engine.dialect.dispatch.do_connect, engine.pool._creator]))


def has_room(engine: Engine) -> bool:
    """Whether the pool would give a further connection at once."""
    if isinstance(pool := engine.pool, QueuePool):
        return pool.checkedin() > 0 or not 0 <= pool._max_overflow <= pool.overflow()
    return isinstance(pool, NullPool)


class _Proxy:
    """Has the class and the attributes of another object, apart from those that it is given."""

    def __init__(self, real: Any, **attributes: object) -> None:
        vars(self).update(attributes, _real=real)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._real.__class__

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def __iter__(self) -> Any:
        return iter(self._real)

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Hooks:
    """Hands out a branch's connection again, as a pool with only that connection would. Nothing ends its transaction."""

    def __init__(self, engine: Engine, pooled: Any) -> None:
        self._events, self._real = engine.pool.dispatch, pooled.dbapi_connection
        self._sending: Sending = lambda *_: nullcontext()
        self._ending: Callable[[bool], None] = lambda keep: self._real.commit() if keep else self._real.rollback()
        self._after = self._sending, self._ending
        self._connection = _Proxy(
            self._real,
            cursor=self._cursor,
            execute=lambda *arguments: self._cursor().execute(*arguments),
            select_db=lambda name: self._cursor().execute(f"USE `{name.replace('`', '``')}`"),
            commit=lambda: self._ending(True),
            rollback=lambda: self._ending(False),
        )
        notes = {"info": dict(pooled.info), "record_info": dict(pooled.record_info or {})}
        self.record = _Proxy(pooled._connection_record, dbapi_connection=self._connection, **notes)
        """Listeners pair a checkout with its checkin through it, so it is not that of the real checkout."""
        self._is_out = False

    def _cursor(self, *arguments: Any, **named: Any) -> Any:
        real = self._real.cursor(*arguments, **named)

        def execute(statement: Any, *values: Any, **options: Any) -> Any:
            with self._sending(statement, next(iter(values), None)):
                real.execute(statement, *values, **options)
            return cursor

        cursor = _Proxy(real, execute=execute, connection=self._connection)
        return cursor

    def check_out(self, sending: Sending, ending: Callable[[bool], None]) -> None:
        """Runs the listeners for a checkin and a checkout. Each checkin has had a checkout with the same arguments."""
        self._sending, self._ending = sending, ending
        try:
            if not self._is_out and _applications(self._events.checkin):
                self._events.checkout(self._connection, self.record, self.record)
                self._is_out = True
            self.check_in()
            self._events.checkout(self._connection, self.record, self.record)
            self._is_out = True
        finally:
            self._sending, self._ending = self._after

    def check_in(self) -> None:
        was_out, self._is_out = self._is_out, False
        if was_out:
            self._events.checkin(self._connection, self.record)
