"""Wraps the methods of other packages, where no public event or subclass suffices."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from typing import Any

from ._versions import needed

PATCHED: dict[tuple[object, str], str] = {}
"""The reason for each wrapped method of a class, and each wrapped function of a module."""
_lock = threading.Lock()


def around(owner: object, *names: str, why: str) -> Callable[[Callable[..., Any]], None]:
    """Replaces methods, once, by the decorated function. That gets the original method as its first argument."""

    def wrap(method: Any, wrapper: Callable[..., Any]) -> Any:
        return functools.wraps(method)(lambda *arguments, **named: wrapper(method, *arguments, **named))

    def install(wrapper: Callable[..., Any]) -> None:
        with _lock:
            for name in names:
                if (owner, name) not in PATCHED:
                    setattr(owner, name, wrap(needed(owner, name), wrapper))
                    PATCHED[owner, name] = why

    return install
