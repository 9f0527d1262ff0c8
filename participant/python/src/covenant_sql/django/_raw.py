"""Makes an alias join when the application goes past Django, and uses the driver's connection or one of its cursors.

The application may have taken them long before the block. So each driver is watched at a point that every statement passes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, lru_cache, partial
from typing import Any

from .._drivers import is_a, unwrapped

_SENDING = ("execute", "executemany", "callproc", "copy_expert", "copy_from", "copy_to")


def watch(raw: Any, join: Callable[[], bool]) -> None:
    """Has `join` called before each statement. It says whether the alias has joined just then."""
    raw = unwrapped(raw)
    if is_a(raw, "psycopg.Connection"):
        # A connection from Django's pool has been watched for its last user.
        raw.lock = _Lock(getattr(raw.lock, "inner", raw.lock), join)
    elif hasattr(raw, "query"):
        send = partial(type(raw).query, raw)
        # A branch replaces this method, and must see the first statement too.
        raw.query = lambda *arguments, **named: (raw.query if join() else send)(*arguments, **named)
    elif hasattr(raw, "covenant_join"):
        raw.covenant_join = join


class _Lock:
    """psycopg 3 takes its connection's lock before it sends anything."""

    def __init__(self, inner: Any, join: Callable[[], bool]) -> None:
        self.inner, self._join = inner, join

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def __enter__(self) -> Any:
        self._join()
        return self.inner.__enter__()

    def __exit__(self, *error: object) -> Any:
        return self.inner.__exit__(*error)


@cache
def psycopg2_connection(base: Any, plain_cursor: type) -> type:
    """A class for the connections of psycopg2, which is written in C and can be watched only by subclasses."""

    def cursor(self: Any, name: str | None = None, cursor_factory: Any = None, *arguments: Any, **named: Any) -> Any:
        kind = cursor_factory or self.cursor_factory or plain_cursor
        return base.cursor(self, name, _psycopg2_cursor(kind) if isinstance(kind, type) else kind, *arguments, **named)

    # ddtrace names some spans after the module of the class.
    members = {"__module__": base.__module__, "cursor": cursor, "covenant_join": staticmethod(bool)}
    return type(base.__name__, (base,), members)


# Some tracing packages make a new class for each connection.
@lru_cache(maxsize=128)
def _psycopg2_cursor(base: type) -> type:
    def joining(method: Callable[..., Any]) -> Callable[..., Any]:
        def send(self: Any, *arguments: Any, **named: Any) -> Any:
            self.connection.covenant_join()
            return method(self, *arguments, **named)

        return send

    return type(base.__name__, (base,), {name: joining(getattr(base, name)) for name in _SENDING})
