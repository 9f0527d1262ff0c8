"""Rolls back the transaction of a session that the application has dropped without closing it."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from covenant_base import process
from covenant_client.waiting import ASYNCIO, BLOCKING, Waiter, block

_RollBack = Callable[[Waiter], Coroutine[Any, Any, None]]
_tasks: set[asyncio.Task[None]] = set()


def if_forgotten(
    session: object, loop: asyncio.AbstractEventLoop | None, roll_back: _RollBack
) -> weakref.finalize[Any, Any]:
    """Arranges the rollback, until the result is detached. `roll_back` must not refer to the session."""
    start = partial(_start, roll_back, loop)
    finalizer = weakref.finalize(session, start if loop else process.from_any_thread(start))
    finalizer.atexit = False
    return finalizer


def _start(roll_back: _RollBack, loop: asyncio.AbstractEventLoop | None) -> None:
    """The garbage collector calls this at any place, so it only starts the work."""

    def in_loop() -> None:
        _tasks.add(task := asyncio.create_task(roll_back(ASYNCIO)))
        task.add_done_callback(_tasks.discard)

    with suppress(RuntimeError):
        if loop:
            loop.call_soon_threadsafe(in_loop)
        else:
            threading.Thread(target=lambda: block(roll_back(BLOCKING)), daemon=True).start()
