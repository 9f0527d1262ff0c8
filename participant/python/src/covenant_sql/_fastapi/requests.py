"""Decides which dependencies of a request of FastAPI end before its response, so that the client sees a failed commit."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple

from .._core.current import Entry, enclosing
from .._core.timing import Timing
from .._drivers import is_a

REQUEST: ContextVar[Request | None] = ContextVar("covenant_request", default=None)
MAX_WATCHED = 1024
"""The most sessions and connections that are watched for one request. Those of its dependencies come first."""
_SESSIONS = ("orm.Session", "orm.scoped_session", "ext.asyncio.AsyncSession", "ext.asyncio.async_scoped_session")


class Holder(ABC):
    """A session or a connection, which a dependency may commit at its end."""

    @abstractmethod
    def is_unfinished(self) -> bool:
        """Whether it has work that it has neither committed nor rolled back."""

    @abstractmethod
    def timing(self) -> Timing:
        """That of its engine."""

    def needs_coordinator(self) -> bool:
        """Whether its commit may be more than that of one database."""
        return False

    def is_in(self, session: object) -> bool:
        """Whether it belongs to a session that a dependency has yielded."""
        return False


class _Dependency(NamedTuple):
    stack: AsyncExitStack
    functions: list[object]
    """Those on which it depends, and then its own."""
    value: object
    has_block: bool
    is_in_block: bool

    def sessions(self) -> list[object]:
        parts = (self.value, *getattr(self.value, "__dict__", {}).values())
        return [one for one in parts if any(is_a(one, f"sqlalchemy.{kind}") for kind in _SESSIONS)]

    def is_file(self) -> bool:
        value = self.value
        return isinstance(value, os.PathLike) or hasattr(value, "seek") or (isinstance(value, str) and os.path.exists(value))


class Request:
    """One request, from its first dependency on."""

    def __init__(self, scope: Any) -> None:
        self.scope, self.is_solving, self.is_ending, self.has_block = scope, True, False, False
        self.is_complete = False
        """The handler has made the whole response, and has left no background task."""
        self.tasks: Any = None
        self.entries: list[Entry] = []
        """The blocks that its dependencies have entered."""
        self.watched: set[Holder] = set()
        self.afterwards = AsyncExitStack()
        self.solved: list[object] = []
        """The function of each dependency, after those on which it depends."""
        self.next: list[object] = []
        """That part of `solved` for the dependency that FastAPI calls next."""
        self.commits: dict[Holder, Callable[[], Awaitable[None]]] = {}
        self.closes: dict[Holder, Callable[[], Awaitable[None]]] = {}
        """For the sessions of dependencies that have ended early: what those would have done after the response."""
        self._dependencies: list[_Dependency] = []

    def follow(self) -> None:
        """Makes the transaction of a blocking dependency current for the next dependencies and the handler."""
        self.entries = [entry for entry in self.entries if entry.is_open()]
        if self.entries and not ((found := enclosing()) and found.handle is self.entries[-1].handle):
            self.afterwards.callback(self.entries[-1].handle._make_current().leave)

    async def enter(self, stack: AsyncExitStack, manager: Any) -> Any:
        """Runs a dependency up to its `yield`. It ends with FastAPI's stack, but can also end alone before."""
        own, functions, blocks = stack.push_async_exit(AsyncExitStack()), self.next, len(self.entries)
        value = await own.enter_async_context(manager)
        has_block = any(entry.is_open() for entry in self.entries[blocks:])
        self._dependencies.append(_Dependency(own, functions, value, has_block, self.is_in_block()))
        return value

    def is_in_block(self) -> bool:
        return any(entry.is_open() for entry in self.entries)

    def _unfinished(self, only_early: bool) -> list[Holder]:
        """`only_early` leaves out the work that may commit after the response."""
        holders = (one for one in self.watched.copy() if one not in self.closes and one.is_unfinished())
        return [one for one in holders if not only_early or one.needs_coordinator() or one.timing().is_before_response]

    def is_unfinished(self, only_early: bool = False) -> bool:
        """Whether a dependency may still commit."""
        return self.is_in_block() or bool(self._unfinished(only_early))

    def warn_of_late_commit(self) -> None:
        """Comes when the response is about to be sent."""
        for holder in self._unfinished(only_early=False):
            holder.timing().warn("a session commits after the response, so the client cannot see a failed commit")

    def _involved(self) -> list[_Dependency]:
        """The dependencies whose end may add to a transaction that must commit before the response, or end it."""
        holders = self._unfinished(only_early=True)
        roots = [
            one.functions[-1]
            for one in self._dependencies
            if one.has_block
            or (one.is_in_block and not one.is_file())
            or any(self.has_block or any(holder.is_in(session) for holder in holders) for session in one.sessions())
        ]
        return [one for one in self._dependencies if any(function in roots for function in one.functions)]

    def _out_of_turn(self) -> list[_Dependency]:
        """The dependencies that end first, so that the unrelated ones stay open for a stream or a task."""
        timings = [one.timing() for one in self._unfinished(only_early=True)]
        timings += [entry.handle._core.setup.timing for entry in self.entries if entry.is_open()]
        if any(timing.is_before_response for timing in timings):
            return []
        if (involved := self._involved()) and involved[0] is not self._dependencies[-len(involved)]:
            timings[0].warn("a transaction commits before a later dependency has ended, which then cannot prevent that")
        return involved

    async def before_response(self, kind: object, *_: object) -> None:
        """FastAPI itself ends the dependencies after an exception, before it makes a response."""
        # A stream or a task may go on with the transaction of one database, as it does without Covenant.
        only_early = not self.is_complete
        try:
            if not kind and self.is_unfinished(only_early):
                self.is_ending, self.has_block = True, self.is_in_block()
                for dependency in reversed(self._out_of_turn() if only_early else []):
                    await self._end_early(dependency)
                while self._dependencies and self.is_unfinished(only_early):
                    await self._end_early(self._dependencies[-1])
            if not kind and only_early:
                self.warn_of_late_commit()
        finally:
            self.is_ending, self.watched = False, set()

    async def _end_early(self, dependency: _Dependency) -> None:
        """Its sessions commit again and close where it would have ended, so that no later write is lost."""
        self._dependencies.remove(dependency)
        earlier = {*self.closes.values(), *self.commits.values()}
        try:
            await dependency.stack.aclose()
        finally:
            for close in (one for one in self.closes.values() if one not in earlier):
                dependency.stack.push_async_callback(close)
            for commit in (one for one in reversed(self.commits.values()) if one not in earlier):
                dependency.stack.push_async_exit(partial(_unless_failed, commit))


async def _unless_failed(commit: Callable[[], Awaitable[None]], kind: object, *_: object) -> None:
    if not kind:
        await commit()


def note_entered(entry: Entry) -> None:
    """Records a block that a dependency may keep open at its `yield`."""
    if (request := REQUEST.get()) and request.is_solving:
        request.entries.append(entry)


def note_unfinished(holder: Holder) -> None:
    """Records a session or a connection that is about to be used."""
    if (request := REQUEST.get()) and len(request.watched) < MAX_WATCHED:
        request.watched.add(holder)


def ending() -> Request | None:
    """The request, if the calling code is a dependency that ends before the response."""
    return request if (request := REQUEST.get()) and request.is_ending else None
