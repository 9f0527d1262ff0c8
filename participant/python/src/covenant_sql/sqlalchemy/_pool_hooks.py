"""Runs the checkout listeners of a pool for a connection that shares a branch, and so gets none from the pool."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from sqlalchemy.engine import Engine
from sqlalchemy.pool import NullPool, PoolResetState, QueuePool

from .._core.branch.base import Branch
from .._core.branch.sharing import Seat, Sharing
from .._core.settings.scanning import Scan
from ._engines import wait

_DISCARD_ALL = re.compile(r"\s*DISCARD\s+ALL\b", re.IGNORECASE)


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

    def __init__(self, real: Any, unseen: Callable[[], None], **attributes: object) -> None:
        """`unseen` is called before an attribute is handed out through which a statement could be sent."""
        vars(self).update(attributes, _real=real, _unseen=unseen)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._real.__class__

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._real, name)
        if (callable(found) and not name.startswith(("fetch", "get_", "close"))) or name.endswith("connection"):
            self._unseen()
        return found

    def __iter__(self) -> Any:
        return iter(self._real)

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        # psycopg2 commits at the end of `with connection`.
        vars(self)["commit"]() if "commit" in vars(self) else self.close()


@dataclass
class Sender:
    """Tells a branch what the listeners do for one of its seats."""

    branch: Branch
    sharing: Sharing
    seat: Seat
    has_unseen: bool = False

    def before(self, text: str, values: Any = None, found: Scan | None = None) -> None:
        for change in wait(self.branch.is_async, lambda _: self.sharing.before(self.seat, text, values, True, found)):
            change.is_hooked = True

    def sets(self, statement: Any, values: Any) -> bool:
        found = self.seat.server.scan(self.branch.driver.text_of(statement), values)
        return bool(found.sets or found.function)

    @contextmanager
    def sending(self, statement: Any, values: Any) -> Iterator[None]:
        # A ping needs no tenant.
        if self.sets(statement, values):
            self.before(self.branch.driver.text_of(statement), values)
        wait(self.branch.is_async, lambda _: self.branch.before(statement, values))
        yield
        self.branch.after()

    def unseen(self) -> None:
        """Comes before statements that nobody sees, which may set anything."""
        self.has_unseen = True
        self.branch.expose()
        self.before("a hook's statement", found=Scan({"all": False}, sets_first=True))

    def end(self, keep: bool) -> None:
        self.sharing.end(self.seat, keep)


class Hooks:
    """Hands out a branch's connection again, as a pool with only that connection would. Nothing ends its transaction."""

    def __init__(self, engine: Engine, pooled: Any, info: dict[Any, Any]) -> None:
        """Listeners pair a checkout with its checkin through `info`, so it must not be that of the real checkout."""
        self._events, self._real = engine.pool.dispatch, pooled.dbapi_connection
        self._sender: Sender | None = None
        self._is_out = self._is_resetting = False
        self._connection: Any
        own: dict[str, Any] = {
            "cursor": self._cursor,
            "execute": lambda *arguments, **named: self._cursor().execute(*arguments, **named),
            "commit": lambda: self._end(True),
            "rollback": lambda: self._end(False),
            "transaction": lambda: self._connection,
            "set_session": lambda **named: vars(self._connection).update(named),
        }
        self._connection = _Proxy(self._real, self._unseen, **own)
        noted = {"dbapi_connection": self._connection, "info": info, "record_info": dict(pooled.record_info or {})}
        self._record = _Proxy(pooled._connection_record, self._unseen, **noted)
        self._pooled = _Proxy(pooled, self._unseen, **noted, **own)

    def _unseen(self) -> None:
        if self._sender:
            self._sender.unseen()

    def _end(self, keep: bool) -> None:
        if self._sender:
            self._sender.end(keep)

    def _cursor(self, *arguments: Any, **named: Any) -> Any:
        real = self._real.cursor(*arguments, **named)

        def execute(statement: Any, *values: Any, **options: Any) -> Any:
            sender, given = self._sender, next(iter(values), None)
            if not sender:
                # The real checkin follows, and sends the same.
                return cursor
            if self._is_resetting:
                # Other connections still need the session's cursors, locks and temporary tables.
                statement = "RESET ROLE; RESET ALL" if _DISCARD_ALL.match(str(statement)) else statement
                if not sender.sets(statement, given):
                    return cursor
            with sender.sending(statement, given):
                real.execute(statement, *values, **options)
            if vars(self._connection).get("autocommit"):
                sender.end(keep=True)
            return cursor

        cursor = _Proxy(real, self._unseen, execute=execute, connection=self._connection)
        return cursor

    def check_out(self, sender: Sender) -> None:
        """Runs the listeners for a reset, a checkin and a checkout. Each checkin has had a checkout with its arguments."""
        self._sender, events = sender, self._events
        try:
            if not self._is_out and _applications(events.checkin):
                events.checkout(self._connection, self._record, self._pooled)
                self._is_out = True
            self._is_resetting = True
            events.reset(self._connection, self._record, PoolResetState(False, False, True))
            self.check_in()
            self._is_resetting = False
            events.checkout(self._connection, self._record, self._pooled)
            self._is_out = True
            if sender.has_unseen:
                # Only a comparison tells what they have set.
                sender.before("")
        finally:
            self._sender, self._is_resetting = None, False

    def check_in(self) -> None:
        was_out, self._is_out = self._is_out, False
        if was_out:
            self._events.checkin(self._connection, self._record)
