"""Wraps the functions of FastAPI that call a request's dependencies and its handler.

FastAPI ends a dependency with `yield` after the response, which would report a success before the commit. Its own
`scope="function"` prevents that, but only where the application asks for it. No scope helps a blocking dependency: that runs
in a copy of the context, where the handler would not find its transaction.
"""

from __future__ import annotations

import functools
import importlib.util
import inspect
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from typing import Any

from .._core.branch.current import without_leftover
from .._patches import around
from .._versions import check, is_between, needed
from .requests import REQUEST, Request

_STACKS = {"fastapi_function_astack", "fastapi_inner_astack"}


async def _solve(solve: Any, *arguments: Any, **named: Any) -> Any:
    scope = getattr(named.get("request"), "scope", {})
    if not scope.keys() >= _STACKS:
        if not ((request := REQUEST.get()) and request.scope is scope):
            REQUEST.set(Request(scope))
        return await solve(*arguments, **named)
    if (request := REQUEST.get()) and request.scope is scope and request.is_solving:
        # It calls itself before each dependency.
        request.follow()
        solved = await solve(*arguments, **named)
        request.next, request.tasks = named["dependant"].call, solved.background_tasks
        request.follow()
        return solved
    request, stack = Request(scope), scope["fastapi_inner_astack"]
    request.afterwards.callback(REQUEST.set, REQUEST.get())
    request.afterwards.enter_context(without_leftover())
    REQUEST.set(request)
    handler = named["dependant"].call
    if not (is_generator := inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler)):
        # A stack ends in reverse order, so this runs after the dependencies with scope="function".
        scope["fastapi_function_astack"].push_async_exit(request.before_response)
    stack.push_async_exit(request.afterwards)
    stack.enter_async_context = functools.partial(request.enter, stack)
    try:
        solved = await _solve(solve, *arguments, **named)
    finally:
        request.is_solving = False
        del stack.enter_async_context
    if is_generator and not solved.errors and request.is_unfinished():
        # All of this handler is a stream, and FastAPI may start that in another task at once.
        await scope["fastapi_function_astack"].aclose()
        await request.before_response(None)
    return solved


def _is_complete(request: Request, result: Any) -> bool:
    """Whether nothing that may use a dependency follows the handler."""
    plain = sys.modules["starlette.responses"].Response
    if isinstance(result, plain):
        kind, tasks = type(result), result.background or request.tasks
    else:
        # Newer versions keep the defaults of include_router apart from the route.
        route = request.scope.get("fastapi", {}).get("effective_route_context") or request.scope.get("route")
        declared, tasks = getattr(route, "response_class", plain), request.tasks
        kind = getattr(declared, "value", declared)
    # A stream and a file send themselves in another way, and have no body yet.
    has_body = kind.__call__ is plain.__call__ or (isinstance(result, plain) and bool(getattr(result, "body", None)))
    return has_body and not getattr(tasks, "tasks", tasks)


async def _run(run: Any, *arguments: Any, **named: Any) -> Any:
    """Runs the handler. In a version without those stacks, it refuses the requests that would need them."""

    def refuse(is_needed: Callable[[Request], bool]) -> None:
        if (request := REQUEST.get()) and not request.scope.keys() >= _STACKS and is_needed(request):
            check("fastapi")
            needed(sys.modules["fastapi"], " and ".join(sorted(_STACKS)))

    refuse(Request.is_in_block)
    result = await run(*arguments, **named)
    # These versions end every dependency before the response by themselves.
    refuse(lambda request: request.is_unfinished() and not is_between("fastapi", "0.106", "0.118"))
    if (request := REQUEST.get()) and (request.entries or request.watched):
        request.is_complete = _is_complete(request, result)
    return result


def _wrap_solver() -> None:
    for module in ("fastapi.dependencies.utils", "fastapi.routing"):
        around(importlib.import_module(module), "solve_dependencies", why="no callback runs around the dependencies")(_solve)
    around(sys.modules["fastapi.routing"], "run_endpoint_function", why="no callback sees the handler's result")(_run)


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
    """Wraps those functions, now or when FastAPI is imported."""
    if "fastapi" in sys.modules:
        _wrap_solver()
    else:
        sys.meta_path.insert(0, _AfterImport())
