"""Lets the current transaction follow work into other threads and greenlets, and refuses that of other processes.

Tasks of asyncio, anyio and asgiref copy the context by themselves. The rest of the standard library does not, and has no
callback for it, so the few methods that start work are wrapped, once, when the first transaction becomes current.
"""

from __future__ import annotations

import functools
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from contextvars import Context
from multiprocessing.pool import Pool
from multiprocessing.process import BaseProcess
from types import MethodType
from typing import Any

from ._core.current import Entry, enclosing, has_generators
from ._queues import watch_queues

_POOL_METHODS = ("apply_async", "map", "map_async", "starmap", "starmap_async", "imap", "imap_unordered")
_POOL_FUNCTIONS = ("func", "callback", "error_callback")
_SERVING_OTHERS = frozenset(("logging", "sched", "socketserver", "apscheduler", "psycopg_pool"))
"""The packages whose threads work for the whole process, even if a block happens to start them."""
_IN_OTHER_PROCESS = (
    "this work was sent from a transaction to another process, where it cannot join; "
    "do it in a thread, or send it in `with covenant_sql.outside()`"
)
_installed: set[str] = set()
_lock = threading.Lock()


def install() -> None:
    """Wraps those methods, unless that has been done."""
    with _lock:
        if "threads" not in _installed:
            _installed.add("threads")
            for kind in (threading.Thread, BaseProcess):
                _wrap(kind, "start", _start)
            for executor in (ThreadPoolExecutor, ProcessPoolExecutor):
                _wrap(executor, "submit", _submit)
            for name in _POOL_METHODS:
                _wrap(Pool, name, _submit)
            _wrap(Future, "add_done_callback", _submit)
            _wrap(Pool, "__init__", _without_transaction)
            watch_queues()
        if "gevent" not in _installed and (gevent := sys.modules.get("gevent")):
            _installed.add("gevent")
            gevent.Greenlet.add_spawn_callback(_spawned)


def _wrap(kind: type, name: str, around: Callable[..., Any]) -> None:
    method = getattr(kind, name)

    @functools.wraps(method)
    def wrapped(*arguments: Any, **named: Any) -> Any:
        if entry := _inherited():
            return around(entry, method, *arguments, **named)
        # Since Python 3.14 a new thread may copy the context, which may hold the transaction of a paused generator.
        return _without_transaction(None, method, *arguments, **named) if has_generators() else method(*arguments, **named)

    setattr(kind, name, wrapped)


def _inherited() -> Entry | None:
    if not ((found := enclosing()) and found.is_binding()):
        return None
    entry = Entry(found.handle, found.state, is_inherited=True)
    entry.refusal = found.refusal
    return entry


def _without_transaction(_: Entry | None, method: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
    """The workers that a pool starts go on to other work, so they must inherit nothing."""
    entry = Entry().enter()
    try:
        return method(*arguments, **named)
    finally:
        entry.leave()


def _start(entry: Entry, start: Callable[..., Any], worker: Any, /, *arguments: Any, **named: Any) -> Any:
    module = getattr(getattr(worker, "_target", None), "__module__", None)
    if str(module).partition(".")[0] not in _SERVING_OTHERS:
        run = _Carried(worker.run, entry)
        # Sentry wraps a thread's `run` too, and expects a method.
        worker.run = MethodType(lambda _: run(), worker) if isinstance(worker, threading.Thread) else run
    return _without_transaction(entry, start, worker, *arguments, **named)


def _submit(entry: Entry, submit: Callable[..., Any], pool: Any, /, *arguments: Any, **named: Any) -> Any:
    if arguments:
        arguments = (_Carried(arguments[0], entry), *arguments[1:])
    if isinstance(pool, Pool):
        named |= {name: _Carried(named[name], entry) for name in _POOL_FUNCTIONS if named.get(name)}
    return _without_transaction(entry, submit, pool, *arguments, **named)


def _spawned(greenlet: Any) -> None:
    if greenlet.gr_context is None and (entry := _inherited()):
        greenlet.gr_context = Context()
        greenlet.gr_context.run(entry.enter)


class _Carried:
    """A function that runs in a transaction. A pickled copy has lost its entry, and runs where joining is refused."""

    def __init__(self, function: Callable[..., Any], entry: Entry | None) -> None:
        self._function, self._entry = function, entry

    def __reduce__(self) -> tuple[Any, ...]:
        return _Carried, (self._function, None)

    def __call__(self, /, *arguments: Any, **named: Any) -> Any:
        # A pool may call it in several threads at once.
        given = self._entry
        entry = Entry(given.handle, given.state, is_inherited=True) if given else Entry(is_inherited=True)
        entry.refusal = given.refusal if given else _IN_OTHER_PROCESS
        entry.enter()
        try:
            return self._function(*arguments, **named)
        finally:
            entry.leave()
