"""Says which transaction is current in the calling code."""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from types import FrameType
from typing import Any

from ..errors import Misuse
from .state import COMMITTED, State, worker

WRAPPERS = frozenset(
    "contextlib _pytest pluggy pytest_asyncio pytest_trio anyio aiohttp behave dependency_injector dishka fast_depends "  # noqa: SIM905
    "litestar taskiq_dependencies".split()
)
"""The packages that use a generator as a context manager, so that the code at its `yield` is meant to be inside."""
_ENTERING = frozenset(("__enter__", "__aenter__", "enter_context", "enter_async_context"))
_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_AFTER_AWAIT = 3
"""The argument of the instruction RESUME that follows an `await`."""

AROUND_OUTSIDE: list[Callable[[], AbstractContextManager[None]]] = []
"""What frameworks with one connection for each thread do around `outside`, to work on another."""
AFTER_ENTER: list[Callable[[Entry], None]] = []
"""What frameworks do when the application has entered a block."""
_ENTRY: ContextVar[Entry | None] = ContextVar("covenant_transaction", default=None)
_held: dict[FrameType, Entry] = {}
"""The innermost block that each generator has open. A generator has no context of its own, and may move between them."""


class Entry:
    """The time for which a transaction or a child is current. Without a `handle`, code works outside any."""

    def __init__(self, handle: Any = None, state: State | None = None, *, is_inherited: bool = False) -> None:
        self.handle, self.state = handle, state
        self.is_inherited = is_inherited
        """The code was only started in the transaction's block, in another thread or process."""
        self.refusal = ""
        """Why the code can neither join the transaction nor work outside it."""
        self.entered_by: object = None
        self._before: Entry | None = None
        self._outer: Entry | None = None
        self._generator: FrameType | None = None
        self._was_left = False

    def enter(self, frame: FrameType | None = None) -> Entry:
        """Makes it current. `frame` is that of the `with` statement, or of a context manager that it has called."""
        before, self._outer = _ENTRY.get(), enclosing()
        # Without this, tasks that start each other would keep all their transactions in memory.
        while before and before._was_left and before._generator:
            before = before._before
        if before and before._was_left:
            before._before = before._outer = None
        self._before, self.entered_by = before, worker()
        if generator := _generator_of(frame):
            self._generator, _held[generator] = generator, self
        _ENTRY.set(self)
        return self

    def leave(self) -> None:
        """Makes current what was before. Any context may call it, and more than once."""
        if (generator := self._generator) and _held.get(generator) is self:
            del _held[generator]
            if self._outer and self._outer._generator is generator:
                _held[generator] = self._outer
        self._was_left = True
        if any(entry is self for entry in _chain(_ENTRY.get(), "_before")) and not (generator and _ENTRY.get() is not self):
            _ENTRY.set(self._before)

    def is_open(self) -> bool:
        """Whether it has a transaction that has not ended."""
        return bool(self.state and not self.state.has_ended)

    def is_binding(self) -> bool:
        """Whether work must join it or fail. What is done after a commit cannot leave half of that transaction."""
        return bool(self.refusal or (self.state and self.state.outcome != COMMITTED))


def enclosing() -> Entry | None:
    """The innermost entry around the calling code. Its transaction may have ended."""
    entry = _ENTRY.get()
    if _held:
        frame: FrameType | None = sys._getframe(1)
        while frame and frame not in _held:
            frame = frame.f_back
        if frame and (held := _held.get(frame)) and not any(one is held for one in _chain(entry, "_outer")):
            return held
    while entry and entry._generator and (entry._was_left or not _is_at_work(entry._generator)):
        if entry.entered_by != worker() and entry.is_binding():
            return entry if entry._was_left else _unclear()
        entry = entry._before
    return entry


def is_outside_on_purpose() -> bool:
    """Whether the calling code is in the block of `outside`."""
    return bool((entry := enclosing()) and not (entry.state or entry.is_inherited))


def has_generators() -> bool:
    """Whether any generator has a block open."""
    return bool(_held)


def binding() -> Any:
    """The handle of the transaction that work in the calling code must join, or None."""
    if not ((entry := enclosing()) and entry.is_binding()):
        return None
    if entry.refusal:
        raise Misuse("OUT_OF_REACH", entry.refusal)
    return entry.handle


@contextmanager
def outside() -> Iterator[None]:
    """Inside this block no transaction is current, so work takes effect by itself. So does that of threads and tasks that
    are started in it. It also works as a decorator of a function that is not a coroutine.
    """
    with ExitStack() as stack:
        for around in AROUND_OUTSIDE:
            stack.enter_context(around())
        stack.callback(Entry().enter(sys._getframe(1)).leave)
        yield


def _unclear() -> Entry:
    entry = Entry(is_inherited=True)
    why = "a generator has yielded inside a transaction, and this task may be its own or its consumer's"
    entry.refusal = f"{why}; end the block before the yield, or start the task in `with covenant_sql.outside()`"
    return entry


def _chain(entry: Entry | None, link: str) -> Iterator[Entry]:
    while entry:
        yield entry
        entry = getattr(entry, link)


def _generator_of(frame: FrameType | None) -> FrameType | None:
    """The generator that runs the `with` statement, looking through the context managers in between."""
    found = None
    while frame:
        if frame.f_code.co_flags & _GENERATOR:
            found = found or frame
        elif found:
            # A context manager's generator may pass on what another generator yields.
            if frame.f_globals.get("__name__", "").partition(".")[0] not in WRAPPERS:
                break
            found = None
        if not (found or frame.f_code.co_name in _ENTERING):
            break
        frame = frame.f_back
    return found


def _is_at_work(generator: FrameType) -> bool:
    """Whether a generator is running or awaiting, and so is not paused at a `yield`."""
    if generator.f_back:
        return True
    if not generator.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
        return False
    code, at = generator.f_code.co_code, generator.f_lasti
    if sys.version_info < (3, 11):
        return dis.opname[code[at]] != "YIELD_VALUE"
    # Some versions point at the instruction that has paused, and others at the next one.
    return any(dis.opname[code[one]] == "RESUME" and code[one + 1] & 3 == _AFTER_AWAIT for one in (at, at + 2))


def without_leftover() -> AbstractContextManager[None]:
    """Surrounds a request. A server may start it in a copy of the context of an earlier one, whose transaction has ended."""
    entry = enclosing()
    return outside() if entry and entry.state and not entry.is_open() else nullcontext()
