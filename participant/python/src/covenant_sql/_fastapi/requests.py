"""Decides which dependencies of a request of FastAPI end before its response, so that the client sees a failed commit."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from contextvars import ContextVar
from functools import partial
from itertools import pairwise
from typing import Any, NamedTuple

from .._core.branch.current import Entry, enclosing
from .._drivers import is_a
from ..errors import Misuse, marked

REQUEST: ContextVar[Request | None] = ContextVar("covenant_request", default=None)
MAX_WATCHED = 1024
"""The most sessions and connections that are watched for one request. Those of its dependencies come first."""
_HOLDING = (
    *("orm.Session", "orm.scoped_session", "engine.Connection"),
    *("ext.asyncio.AsyncSession", "ext.asyncio.async_scoped_session", "ext.asyncio.AsyncConnection"),
)


class Holder(ABC):
    """A session or a connection, which a dependency may commit at its end."""

    @abstractmethod
    def is_unfinished(self) -> bool:
        """Whether it has work that it has neither committed nor rolled back."""

    @abstractmethod
    def is_in(self, yielded: object) -> bool:
        """Whether it belongs to a session or a connection that a dependency has yielded."""


class _Dependency(NamedTuple):
    stack: AsyncExitStack
    function: object
    value: object
    has_block: bool
    is_in_block: bool

    def yielded(self) -> list[object]:
        """The sessions and connections that it shows."""
        parts = (self.value, *getattr(self.value, "__dict__", {}).values())
        return [one for one in parts if any(is_a(one, f"sqlalchemy.{kind}") for kind in _HOLDING)]

    def ends_too_early(self) -> Misuse:
        name = getattr(self.function, "__name__", type(self.function).__name__)
        why = (
            f"the request's work must commit before the response, but the later dependency {name} holds none of it, "
            "and would end before the stream, the file or the background task that follows"
        )
        way_out = f'declare {name} before the dependency that commits, or with scope="function", or commit in the handler'
        return Misuse("DEPENDENCY_ORDER", f"{why}; {way_out}")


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
        self.next: object = None
        """The function of the dependency that FastAPI calls next."""
        self.commits: dict[Holder, Callable[[], Awaitable[None]]] = {}
        self.closes: dict[Holder, Callable[[], Awaitable[None]]] = {}
        """For the sessions of dependencies that have ended early: what those would have done after the response."""
        self._dependencies: list[_Dependency] = []
        self._work: set[Holder] = set()
        """Those that had work while the dependencies were ending."""

    def follow(self) -> None:
        """Makes the transaction of a blocking dependency current for the next dependencies and the handler."""
        self.entries = [entry for entry in self.entries if entry.is_open()]
        if self.entries and not ((found := enclosing()) and found.handle is self.entries[-1].handle):
            self.afterwards.callback(self.entries[-1].handle._make_current().leave)

    async def enter(self, stack: AsyncExitStack, manager: Any) -> Any:
        """Runs a dependency up to its `yield`. It ends with FastAPI's stack, but can also end alone before."""
        own, function, blocks = stack.push_async_exit(AsyncExitStack()), self.next, len(self.entries)
        value = await own.enter_async_context(manager)
        has_block = any(entry.is_open() for entry in self.entries[blocks:])
        self._dependencies.append(_Dependency(own, function, value, has_block, self.is_in_block()))
        return value

    def is_in_block(self) -> bool:
        return any(entry.is_open() for entry in self.entries)

    def _unfinished(self) -> set[Holder]:
        return {one for one in self.watched.copy() if one not in self.closes and one.is_unfinished()}

    def is_unfinished(self) -> bool:
        """Whether a dependency may still commit."""
        return self.is_in_block() or bool(self._unfinished())

    def _shows_work(self, dependency: _Dependency) -> bool:
        """Whether it has a block open, or has yielded something with work. Another one may still commit at its end."""
        holders = self._unfinished()
        return dependency.has_block or any(
            dependency.is_in_block or any(holder.is_in(one) for holder in holders) for one in dependency.yielded()
        )

    async def before_response(self, kind: object, *_: object) -> None:
        """Ends the dependencies in FastAPI's order until no work is left. After an exception, FastAPI does that itself."""
        try:
            if not kind and self.is_unfinished():
                self.is_ending, self.has_block = True, self.is_in_block()
                if not self.is_complete:
                    self._check_order()
                while self._dependencies and self.is_unfinished():
                    self._work |= self._unfinished()
                    await self._end_last()
        finally:
            self.is_ending, self.watched = False, set()

    def note_commit(self, holder: Holder, commit_again: Callable[[], Awaitable[None]]) -> None:
        """Comes before a dependency commits a session at its early end."""
        self.commits[holder] = commit_again
        if holder.is_unfinished():
            self._work.add(holder)

    def _check_order(self) -> None:
        """Refuses a dependency between two with work. When its end showed that it holds none, one would have committed."""
        with_work = [at for at, one in enumerate(self._dependencies) if self._shows_work(one)]
        for at, following in pairwise(with_work):
            if at + 1 < following:
                raise self._dependencies[at + 1].ends_too_early()

    async def _end_last(self) -> None:
        """If it held no work and something follows, the refusal reaches the earlier dependencies, which roll back."""
        last, unfinished, commits = self._dependencies[-1], self._unfinished(), len(self.commits)
        may_end = self.is_complete or self._shows_work(last)
        await self._end_early(self._dependencies.pop())
        if not (may_end or len(self.commits) > commits or unfinished - self._unfinished()) and self.is_unfinished():
            raise marked(last.ends_too_early(), "DEPENDENCY_ORDER", "partial" if self._work - unfinished else "nothing")

    async def _end_early(self, dependency: _Dependency) -> None:
        """Its sessions commit again and close where it would have ended, so that no later write is lost."""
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
