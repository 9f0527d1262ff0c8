"""Records what a request of FastAPI may still commit when its handler has returned."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from contextvars import ContextVar
from typing import Any

from .._core.current import Entry, enclosing

REQUEST: ContextVar[Request | None] = ContextVar("covenant_request", default=None)
MAX_WATCHED = 1024
"""The most sessions and connections that are watched for one request. Those of its dependencies come first."""


class Request:
    """One request, from its first dependency on."""

    def __init__(self, scope: Any) -> None:
        self.scope, self.is_solving, self.is_ending = scope, True, False
        self.entries: list[Entry] = []
        """The blocks that its dependencies have entered."""
        self.watched: dict[int, Callable[[], bool]] = {}
        self.dependencies, self.afterwards = AsyncExitStack(), AsyncExitStack()

    def follow(self) -> None:
        """Makes the transaction of a blocking dependency current for the next dependencies and the handler."""
        self.entries = [entry for entry in self.entries if entry.is_open()]
        if self.entries and not ((found := enclosing()) and found.handle is self.entries[-1].handle):
            self.afterwards.callback(self.entries[-1].handle._make_current().leave)

    def is_unfinished(self) -> bool:
        """Whether a dependency may still commit."""
        return any(entry.is_open() for entry in self.entries) or any(is_open() for is_open in list(self.watched.values()))

    async def before_response(self, kind: object, *_: object) -> None:
        """FastAPI itself ends the dependencies after an exception, before it makes a response."""
        must_end, self.watched = not kind and self.is_unfinished(), {}
        if must_end:
            self.is_ending = True
            try:
                await self.dependencies.aclose()
            finally:
                self.is_ending = False


def note_entered(entry: Entry) -> None:
    """Records a block that a dependency may keep open at its `yield`."""
    if (request := REQUEST.get()) and request.is_solving:
        request.entries.append(entry)


def note_unfinished(holder: object, is_unfinished: Callable[[], bool]) -> None:
    """Records a session or a connection with changes, which a dependency may commit at its end."""
    if (request := REQUEST.get()) and len(request.watched) < MAX_WATCHED:
        request.watched[id(holder)] = is_unfinished


def postpone(close: Callable[[], Awaitable[None]]) -> bool:
    """Keeps a session that a dependency closes early open for the response's stream and its background tasks."""
    if (request := REQUEST.get()) and request.is_ending:
        request.afterwards.push_async_callback(close)
        return True
    return False
