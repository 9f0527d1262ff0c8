"""Makes FastAPI end a request's dependencies before its response, if one of them may still commit.

FastAPI ends a dependency with `yield` after the response, which would report a success before the commit. It also runs a
blocking dependency in a copy of the context, where the handler would not find its transaction. FastAPI has no callback
for either, so its function that calls the dependencies is wrapped. Other requests keep FastAPI's own order.
"""

from __future__ import annotations

import functools
import importlib.util
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from contextvars import ContextVar
from importlib.machinery import ModuleSpec
from typing import Any

from .._core.current import Entry, enclosing, without_leftover

_REQUEST: ContextVar[_Request | None] = ContextVar("covenant_request", default=None)
MAX_WATCHED = 1024
"""The most sessions and connections that are watched for one request. Those of its dependencies come first."""


class _Request:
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
            self.afterwards.callback(Entry(self.entries[-1].handle, self.entries[-1].state).enter().leave)

    async def before_response(self, kind: object, *_: object) -> None:
        """FastAPI itself ends the dependencies after an exception, before it makes a response."""
        watched, self.watched = list(self.watched.values()), {}
        if not kind and (any(entry.is_open() for entry in self.entries) or any(is_open() for is_open in watched)):
            self.is_ending = True
            try:
                await self.dependencies.aclose()
            finally:
                self.is_ending = False


def note_entered(entry: Entry) -> None:
    """Records a block that a dependency may keep open at its `yield`."""
    if (request := _REQUEST.get()) and request.is_solving:
        request.entries.append(entry)


def is_in_request() -> bool:
    """Whether `note_unfinished` has any use."""
    return _REQUEST.get() is not None


def note_unfinished(holder: object, is_unfinished: Callable[[], bool]) -> None:
    """Records a session or a connection with changes, which a dependency may commit at its end."""
    if (request := _REQUEST.get()) and len(request.watched) < MAX_WATCHED:
        request.watched[id(holder)] = is_unfinished


def postpone(close: Callable[[], Awaitable[None]]) -> bool:
    """Keeps a session that a dependency closes early open for the response's stream and its background tasks."""
    if (request := _REQUEST.get()) and request.is_ending:
        request.afterwards.push_async_callback(close)
        return True
    return False


def _wrap_solver() -> None:
    utils: Any = importlib.import_module("fastapi.dependencies.utils")
    routing: Any = importlib.import_module("fastapi.routing")
    solve = utils.solve_dependencies

    @functools.wraps(solve)
    async def solve_and_watch(*arguments: Any, **named: Any) -> Any:
        scope = getattr(named.get("request"), "scope", {})
        if "fastapi_function_astack" not in scope:
            return await solve(*arguments, **named)
        if (request := _REQUEST.get()) and request.scope is scope and request.is_solving:
            # It calls itself before each dependency.
            request.follow()
            solved = await solve(*arguments, **named)
            request.follow()
            return solved
        request, stack = _Request(scope), scope["fastapi_inner_astack"]
        request.afterwards.callback(_REQUEST.set, _REQUEST.get())
        request.afterwards.enter_context(without_leftover())
        _REQUEST.set(request)
        # A stack ends in reverse order, so this runs after the dependencies with scope="function".
        scope["fastapi_function_astack"].push_async_exit(request.before_response)
        try:
            return await solve_and_watch(*arguments, **named)
        finally:
            request.is_solving, request.dependencies = False, stack.pop_all()
            stack.push_async_exit(request.afterwards)
            stack.push_async_exit(request.dependencies)

    utils.solve_dependencies = routing.solve_dependencies = solve_and_watch


class _AfterImport:
    """Waits for the import of FastAPI, so that a program that does not use it never loads it."""

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name != "fastapi" or self not in sys.meta_path:
            return None
        sys.meta_path.remove(self)
        try:
            spec = importlib.util.find_spec(name)
        finally:
            sys.meta_path.insert(0, self)
        if spec and spec.loader:
            spec.loader = _Loader(spec.loader)  # type: ignore[assignment]
        return spec


class _Loader:
    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        _wrap_solver()


@functools.cache
def install() -> None:
    """Wraps that function, now or when FastAPI is imported."""
    if "fastapi" in sys.modules:
        _wrap_solver()
    else:
        sys.meta_path.insert(0, _AfterImport())
