"""Helps to call the user's code, which may raise anything: `asyncio.CancelledError` and `SystemExit` are no `Exception`."""

from __future__ import annotations

import inspect
import threading
import traceback
from types import FrameType


def require_synchronous(name: str, function: object) -> None:
    """Refuses `async def`. Its body would never run, and the coroutine that it returns could be taken for a success."""
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"{name} is `async def`, but it is not awaited; use `def`, and `asyncio.run` inside it")


def describe(error: BaseException) -> str:
    """The type and the text of an exception."""
    try:
        text = str(error)
    except Exception:
        text = ""
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def asks_to_stop(error: BaseException) -> bool:
    """Whether it comes from Ctrl-C, or from a signal handler that calls `sys.exit`, and not from the interrupted code."""
    # Python handles signals only in the main thread.
    if isinstance(error, Exception) or threading.current_thread() is not threading.main_thread():
        return False
    return (
        isinstance(error, KeyboardInterrupt)
        or any(_handles_signal(frame) for frame, _ in traceback.walk_tb(error.__traceback__))
        # The members of an exception group.
        or any(map(asks_to_stop, getattr(error, "exceptions", ())))
    )


def _handles_signal(frame: FrameType) -> bool:
    """A signal handler is called on top of the interrupted frame, and gets that frame as an argument."""
    names, more, _, values = inspect.getargvalues(frame)
    rest = values.get(more or "")
    arguments = [*map(values.get, names), *(rest if isinstance(rest, tuple) else ())]
    return any(isinstance(one, FrameType) and one is frame.f_back for one in arguments)
