"""Keeps grpcio usable after a fork and under gevent. It is shared by Covenant's packages, and is not for applications.

grpcio renews its state in a forked child, but only if no thread is inside it at that moment. So a fork waits for our calls.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from importlib import import_module
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

import grpc

FORK_WAIT_S = 3.0
"""How long a fork waits for the calls that are under way."""
SLOW_S = 0.1
"""A waiting fork holds back new calls, except while a call is older than this."""
POLL_S = 0.001

T = TypeVar("T")

_calls: dict[Call, float] = {}
"""When each call began."""
_forking: set[int] = set()
_before: WeakKeyDictionary[Any, Callable[[Any], None]] = WeakKeyDictionary()
_in_child: WeakKeyDictionary[Any, Callable[[Any], None]] = WeakKeyDictionary()
_process = os.getpid()
_usable_in: int | None = None
"""The process in which grpcio's state is sound, once a call has been made."""


class Call:
    """A time in which some thread may be inside grpcio. It begins when it is made."""

    def __init__(self) -> None:
        _calls[self] = time.monotonic()

    def close(self, *_: object) -> None:
        """Ends it, from any thread."""
        _calls.pop(self, None)


def _longest_s() -> float:
    return time.monotonic() - min(_calls.copy().values(), default=time.monotonic())


def begin_call() -> Call | None:
    """A new call, unless a fork is waiting."""
    call = Call()
    if not _forking or _longest_s() > SLOW_S:
        return call
    call.close()
    return None


def is_usable() -> bool:
    """Whether grpcio may be used here. Ask directly before its use."""
    global _usable_in
    _usable_in = _usable_in or os.getpid()
    return _usable_in == os.getpid()


def at_fork(owner: T, in_child: Callable[[T], None], before: Callable[[T], None] | None = None) -> None:
    """As `os.register_at_fork`, for as long as `owner` exists.

    `in_child` must not wait, not even in `Thread.start`. Under gevent, the parent's greenlets would then run a second time.
    """
    _in_child[owner] = in_child
    if before:
        _before[owner] = before


def has_gevent() -> bool:
    """Whether gevent has turned threads into greenlets."""
    return bool((monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("threading"))


def from_any_thread(start: Callable[[], None]) -> Callable[[], None]:
    """Wraps a finalizer that starts a thread. Under gevent, it may be called in a worker, which runs no greenlets."""
    if has_gevent() and (hub := sys.modules["gevent"].get_hub()).main_hub:
        return partial(hub.loop.run_callback_threadsafe, sys.modules["gevent"].spawn, start)
    return start


def may_fork_untold() -> bool:
    """Whether uWSGI may fork this process without telling Python. No idle thread may then wait for a lock, event or queue.

    Since 3.13, Python links waiting threads through their stacks. The child would reuse such a stack, and crash or hang.
    """
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    return worker_id is not None and worker_id() == 0


def idle(ended: threading.Event, seconds: float) -> bool:
    """As `ended.wait`, for a thread that has nothing to do between its rounds."""
    if may_fork_untold():
        time.sleep(seconds)
        return ended.is_set()
    return ended.wait(seconds)


@cache
def start_grpcio(under_gevent: bool) -> object:
    """Comes before each new channel. The cache keeps the result, which keeps grpcio running.

    Otherwise grpcio stops its threads when its last channel closes, and a fork at that moment hangs.
    """
    if under_gevent:
        # Without this, each wait in grpcio stops all greenlets.
        import_module("grpc.experimental.gevent").init_gevent()
    return grpc.local_server_credentials()


def wait_while(is_so: Callable[[], object], seconds: float) -> None:
    """Waits without a lock, which a fork might copy while it is held."""
    until = time.monotonic() + seconds
    while is_so() and time.monotonic() < until:
        time.sleep(POLL_S)


def _run(callbacks: WeakKeyDictionary[Any, Callable[[Any], None]]) -> None:
    for reference in callbacks.keyrefs():
        if (owner := reference()) is not None:
            callbacks[owner](owner)


def _before_fork() -> None:
    _forking.add(threading.get_ident())
    wait_while(lambda: _calls and _longest_s() < FORK_WAIT_S, FORK_WAIT_S)
    _run(_before)


def _after_fork() -> None:
    global _process, _usable_in
    if _process == os.getpid():
        # uWSGI also calls its hook if it loads the application after the fork, or has told Python.
        return
    if _usable_in is not None:
        is_renewed = not _calls and os.getenv("GRPC_ENABLE_FORK_SUPPORT", "1").lower() not in ("0", "f", "false", "n", "no")
        _usable_in = os.getpid() if is_renewed and _usable_in == _process else -1
    _process = os.getpid()
    _calls.clear()
    _forking.clear()
    _run(_in_child)


def _follow_uwsgi(uwsgi: Any) -> None:
    """By default uWSGI forks without telling Python. Its decorators would replace the hook if they were imported later."""
    # They cannot be imported without a master process, and Debian has them in a package of their own.
    with suppress(Exception):
        import_module("uwsgidecorators")
    earlier = getattr(uwsgi, "post_fork_hook", lambda: None)

    def hook() -> None:
        _after_fork()
        earlier()

    uwsgi.post_fork_hook = hook


os.register_at_fork(
    before=_before_fork, after_in_parent=lambda: _forking.discard(threading.get_ident()), after_in_child=_after_fork
)
if "uwsgi" in sys.modules:
    _follow_uwsgi(sys.modules["uwsgi"])
