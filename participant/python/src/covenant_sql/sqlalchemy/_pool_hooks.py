"""Finds out whether the application's code runs when a pool hands out a connection, and whether that sets anything."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from sqlalchemy.engine import Engine
from sqlalchemy.pool import NullPool, QueuePool

_PING = re.compile(r"\s*SELECT\s+1\s*;?\s*", re.IGNORECASE)


def _applications(functions: Iterable[Any]) -> list[Any]:
    return [
        one for one in functions if not str(getattr(one, "__module__", "")).startswith(("sqlalchemy.", "opentelemetry."))
    ]


def _makers(engine: Engine) -> list[Any]:
    return _applications([*engine.dialect.dispatch.do_connect, engine.pool._creator])


def has_hooks(engine: Engine) -> bool:
    """Whether the application's code runs at each checkout, and so may choose a tenant there."""
    is_each_new = isinstance(pool := engine.pool, NullPool)
    return bool(_applications(pool.dispatch.checkout) or (is_each_new and has_connect_hooks(engine)))


def has_connect_hooks(engine: Engine) -> bool:
    """Whether it runs for each new connection, so that the pool's connections may differ."""
    return bool(_applications(engine.pool.dispatch.connect) or _makers(engine))


def has_room(engine: Engine) -> bool:
    """Whether the pool would give a further connection at once."""
    if isinstance(pool := engine.pool, QueuePool):
        return pool.checkedin() > 0 or not 0 <= pool._max_overflow <= pool.overflow()
    return isinstance(pool, NullPool)


class _NeedsServer(BaseException):
    """Ends a listener that a recorder cannot serve."""


class _Recorder:
    """Stands for a connection, its cursors or its pool's record. It sends nothing, and takes only a ping."""

    def __init__(self, real: Any, refused: list[object], **attributes: object) -> None:
        vars(self).update(attributes, _real=real, _refused=refused)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._real.__class__

    def __getattr__(self, name: str) -> Any:
        if name in ("cursor", "close", "commit", "rollback"):
            return lambda *_, **__: self
        found = getattr(self._real, name, self._refuse)
        if name in ("info", "closed", "autocommit") or isinstance(found, str | int | None):
            return found
        return self._refuse(name)

    def _refuse(self, what: object) -> None:
        self._refused.append(what)
        raise _NeedsServer

    def execute(self, statement: object, *_: object) -> _Recorder:
        if not (isinstance(statement, str) and _PING.fullmatch(statement)):
            self._refuse(statement)
        return self

    def fetchone(self) -> tuple[int]:
        return (1,)

    def fetchall(self) -> list[tuple[int]]:
        return [(1,)]

    def __enter__(self) -> _Recorder:
        return self

    def __exit__(self, *_: object) -> None:
        pass


class DryRun:
    """Runs the listeners of a pool without a connection."""

    def __init__(self, engine: Engine, pooled: Any) -> None:
        self._pool = pool = engine.pool
        self._refused: list[object] = _makers(engine) if isinstance(pool, NullPool) else []
        self._connection = connection = _Recorder(pooled.dbapi_connection, self._refused)
        notes = {"info": dict(pooled.info), "record_info": dict(pooled.record_info or {})}
        self._record = _Recorder(pooled, self._refused, dbapi_connection=connection, **notes)

    def sets_nothing(self) -> bool:
        """It is False for good once they have asked for a change, because they may take that to have been made."""
        if self._refused:
            return False
        pool, connection, record = self._pool, self._connection, self._record
        try:
            for listener in _applications(pool.dispatch.connect) if isinstance(pool, NullPool) else ():
                listener(connection, record)
            pool.dispatch.checkout(connection, record, record)
        except (Exception, _NeedsServer) as error:
            self._refused.append(error)
        # A gauge counts down here.
        with suppress(Exception, _NeedsServer):
            pool.dispatch.checkin(connection, record)
        return not self._refused
