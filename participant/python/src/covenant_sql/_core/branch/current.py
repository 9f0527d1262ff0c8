"""Says which transaction is current in the calling code. A context variable holds it."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from contextvars import ContextVar, Token
from typing import Any

from .state import COMMITTED, State

AROUND_OUTSIDE: list[Callable[[], AbstractContextManager[None]]] = []
"""What frameworks with one connection for each thread do around `outside`, to work on another."""
AFTER_ENTER: list[Callable[[Entry], None]] = []
"""What frameworks do when the application has entered a block."""
ENTRY: ContextVar[Entry | None] = ContextVar("covenant_transaction", default=None)


class Entry:
    """Makes a transaction or a child current from `enter` to `leave`. Without a `handle`, code works outside any."""

    was_left = False
    before: Entry | None = None
    _token: Token[Entry | None] | None = None

    def __init__(self, handle: Any = None) -> None:
        self.handle = handle
        self.state: State | None = handle._core.state if handle else None

    def enter(self) -> Entry:
        """Makes this entry current."""
        self.before, self._token = ENTRY.get(), ENTRY.set(self)
        return self

    def leave(self) -> None:
        """Makes current what was before. Any context may call it, and more than once."""
        self.was_left = True
        if enclosing() is self:
            ENTRY.set(self.before)

    def is_lost(self) -> bool:
        """Whether the calling context lacks this entry's transaction, so that work in the block may have run outside it."""
        entry = ENTRY.get()
        while entry and entry.state is not self.state:
            entry = entry.before
        return bool(self._token and not entry)

    def is_open(self) -> bool:
        return bool(self.state and not self.state.has_ended)

    def is_binding(self) -> bool:
        """Whether work must join the entry's transaction or fail. Once that has committed, later work cannot split it."""
        return bool(self.state and self.state.outcome != COMMITTED)


def enclosing() -> Entry | None:
    """The current entry. A block that has ended stays current only in copies of its context, to refuse late work."""
    if not ((entry := ENTRY.get()) and entry.was_left):
        return entry
    # A token works only in the context that made it. A generator's block may have ended in another one.
    with suppress(ValueError, RuntimeError):
        while (entry := ENTRY.get()) and entry.was_left and (token := entry._token):
            ENTRY.reset(token)
            entry.before = entry._token = None
    return entry


def is_outside_on_purpose() -> bool:
    """Whether the calling code is in the block of `outside`."""
    return bool((entry := enclosing()) and not entry.state)


def binding() -> Any:
    """The handle of the transaction that work in the calling code must join, or None."""
    return entry.handle if (entry := enclosing()) and entry.is_binding() else None


@contextmanager
def outside() -> Iterator[None]:
    """Inside this block no transaction is current, so work takes effect by itself. So does that of threads and tasks that
    are started in it. It also works as a decorator of a function that is not a coroutine.
    """
    with ExitStack() as stack:
        for around in AROUND_OUTSIDE:
            stack.enter_context(around())
        stack.callback(Entry().enter().leave)
        yield


def without_leftover() -> AbstractContextManager[None]:
    """Surrounds a request. A server may start it in a copy of the context of an earlier one, whose transaction has ended."""
    entry = enclosing()
    return outside() if entry and entry.state and not entry.is_open() else nullcontext()


def _after_fork() -> None:
    # A pool may fork its workers in the middle of a block. They go on to other work, as those that it spawns do.
    if (entry := ENTRY.get()) and entry.state:
        ENTRY.set(None)


os.register_at_fork(after_in_child=_after_fork)
