"""Deprecated: lets a transaction follow work into threads, and keeps that of a generator from its consumer.

Only a `Covenant` without `follow_threads=False` imports this module. It guesses what the application meant, from patches of
the standard library, stacks and bytecode. It exists for the programs of release 0.1.3, and must not be extended.
"""

from __future__ import annotations

import asyncio
import dis
import functools
import inspect
import queue
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from contextvars import Context, ContextVar
from itertools import takewhile
from multiprocessing.pool import Pool
from multiprocessing.process import BaseProcess
from types import CodeType, FrameType, MethodType
from typing import Any, NamedTuple
from weakref import WeakSet

from ._core.current import ENTRY, KINDS, Entry, enclosing
from ._core.state import State, log, worker
from ._patches import around
from .errors import Misuse

WRAPPERS = frozenset(
    "contextlib _pytest pluggy pytest_asyncio pytest_trio anyio aiohttp behave dependency_injector dishka fast_depends "  # noqa: SIM905
    "litestar taskiq_dependencies".split()
)
"""The packages that use a generator as a context manager, so that the code at its `yield` is meant to be inside."""
_ENTERING = frozenset(("__enter__", "__aenter__", "enter_context", "enter_async_context"))
_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_AFTER_AWAIT = 3
"""The argument of the instruction RESUME that follows an `await`."""
_POOL_METHODS = ("apply_async", "map", "map_async", "starmap", "starmap_async", "imap", "imap_unordered")
_POOL_FUNCTIONS = ("func", "callback", "error_callback")
_SERVING_OTHERS = frozenset(("logging", "sched", "socketserver", "apscheduler", "psycopg_pool"))
"""The packages whose threads work for the whole process, even if a block happens to start them."""
_IN_OTHER_PROCESS = (
    "this work was sent from a transaction to another process, where it cannot join; "
    "do it in a thread, or send it in `with covenant_sql.outside()`"
)
_MAX_TAKEN_FROM = 8
_UNCLEAR = (
    "a transaction started this worker, but other code gave it this job, which may or may not be meant to join; "
    "put the job into the queue in the block, or start the worker in `with covenant_sql.outside()`"
)
_IN_GENERATOR = (
    "a generator has yielded inside a transaction, and this task may be its own or its consumer's; "
    "end the block before the yield, or start the task in `with covenant_sql.outside()`"
)
_ADVICE = (
    '. With follow_threads=False, or "FOLLOW_THREADS": False in Django, '
    "a transaction reaches only code that has tx or a copy of its context"
)
_held: dict[FrameType, Entry] = {}
"""The innermost block that each generator has open. A generator has no context of its own, and may move between them."""


class Followed(Entry):
    """An entry that new threads inherit. A `refusal` says why its code can neither join nor work outside."""

    entered_by: object = None
    _outer: Entry | None = None
    _generator: FrameType | None = None
    _has_warned = False

    def __init__(self, handle: Any = None, is_inherited: bool = False, refusal: str = "") -> None:
        super().__init__(handle)
        self.is_inherited, self.refusal = is_inherited, refusal

    def enter(self, is_with: bool = False) -> Followed:
        if self.state:
            self.state.advice = _ADVICE
            _patch(sys.modules.get("gevent"))
        self._outer, before = enclosing(), ENTRY.get()
        # Without this, tasks that start each other would keep all their transactions in memory.
        while isinstance(before, Followed) and before.was_left and before._generator:
            before = before.before
        if isinstance(before, Followed) and before.was_left:
            before.before = before._outer = None
        self.before, self.entered_by = before, worker()
        if is_with and (generator := _generator_of(sys._getframe(1))):
            self._generator, _held[generator] = generator, self
        ENTRY.set(self)
        return self

    def leave(self) -> None:
        if (generator := self._generator) and _held.get(generator) is self:
            del _held[generator]
            if isinstance(self._outer, Followed) and self._outer._generator is generator:
                _held[generator] = self._outer
        self.was_left = True
        if ENTRY.get() is self or (not generator and self in _chain(ENTRY.get(), "before")):
            ENTRY.set(self.before)

    @staticmethod
    def innermost() -> Entry | None:
        entry = Entry.innermost()
        if _held:
            frame: FrameType | None = sys._getframe(1)
            while frame and frame not in _held:
                frame = frame.f_back
            if frame and (held := _held.get(frame)) and held not in _chain(entry, "_outer"):
                return held
        while isinstance(entry, Followed) and entry._generator and (entry.was_left or not _is_at_work(entry._generator)):
            if entry.entered_by != worker() and entry.is_binding():
                return entry if entry.was_left else Followed(None, True, _IN_GENERATOR)
            entry = entry.before
        return entry

    def is_binding(self) -> bool:
        return bool(self.refusal) or super().is_binding()

    def use(self, is_asked_for: bool = False) -> Any:
        if self.refusal and not is_asked_for:
            raise Misuse("OUT_OF_REACH", self.refusal + _ADVICE)
        if self.is_inherited and self.handle and not Followed._has_warned:
            Followed._has_warned = True
            log.warning("a thread uses a transaction only because its block started it, which is deprecated%s", _ADVICE)
        return self.handle


KINDS.append(Followed)


def _chain(entry: Entry | None, link: str) -> Iterator[Entry]:
    while entry:
        yield entry
        entry = getattr(entry, link, entry.before)


def _generator_of(frame: FrameType | None) -> FrameType | None:
    """The generator that runs the `with` statement, looking through the context managers in between."""
    while frame and _module_of(frame).startswith(("covenant_sql.", "covenant_client.")):
        frame = frame.f_back
    found = None
    while frame:
        if frame.f_code.co_flags & _GENERATOR:
            found = found or frame
        elif found:
            # A context manager's generator may pass on what another generator yields.
            if _module_of(frame).partition(".")[0] not in WRAPPERS:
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


@functools.cache
def _patch(gevent: Any) -> None:
    starting: list[tuple[type, str, Callable[..., Any]]] = [
        *((kind, "start", _start) for kind in (threading.Thread, BaseProcess)),
        *((kind, "submit", _submit) for kind in (ThreadPoolExecutor, ProcessPoolExecutor)),
        *((Pool, name, _submit) for name in _POOL_METHODS),
        (Future, "add_done_callback", _submit),
        (Pool, "__init__", _without_transaction),
    ]
    for kind, name, carry in starting:
        around(kind, name, why="it does not copy the context")(functools.partial(_starting, carry))
    for kind in (queue.Queue, asyncio.Queue):
        # gevent may have put a class of its own there, which cannot be changed.
        if not kind.__module__.startswith("gevent"):
            around(kind, "_put", why="a job must remember the block that it came from")(_put)
            around(kind, "_get", why="a worker must leave its block for the jobs of other code")(_get)
    if gevent:
        gevent.Greenlet.add_spawn_callback(_spawned)


def _starting(carry: Callable[..., Any], method: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
    if entry := _inherited():
        return carry(entry, method, *arguments, **named)
    # Since Python 3.14 a new thread may copy the context, which may hold the transaction of a paused generator.
    return _without_transaction(None, method, *arguments, **named) if _held else method(*arguments, **named)


def _inherited() -> Followed | None:
    found = enclosing()
    return Followed(found.handle, True, found.refusal) if isinstance(found, Followed) and found.is_binding() else None


def _without_transaction(_: Followed | None, method: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
    """The workers that a pool starts go on to other work, so they must inherit nothing."""
    entry = Followed().enter()
    try:
        return method(*arguments, **named)
    finally:
        entry.leave()


def _start(entry: Followed, start: Callable[..., Any], worker: Any, /, *arguments: Any, **named: Any) -> Any:
    module = getattr(getattr(worker, "_target", None), "__module__", None)
    if str(module).partition(".")[0] not in _SERVING_OTHERS:
        run = _Carried(worker.run, entry)
        # Sentry wraps a thread's `run` too, and expects a method.
        worker.run = MethodType(lambda _: run(), worker) if isinstance(worker, threading.Thread) else run
    return _without_transaction(entry, start, worker, *arguments, **named)


def _submit(entry: Followed, submit: Callable[..., Any], pool: Any, /, *arguments: Any, **named: Any) -> Any:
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

    def __init__(self, function: Callable[..., Any], entry: Followed | None) -> None:
        self._function, self._entry = function, entry

    def __reduce__(self) -> tuple[Any, ...]:
        return _Carried, (self._function, None)

    def __call__(self, /, *arguments: Any, **named: Any) -> Any:
        # A pool may call it in several threads at once.
        given = self._entry or Followed(refusal=_IN_OTHER_PROCESS)
        entry = Followed(given.handle, True, given.refusal).enter()
        try:
            return self._function(*arguments, **named)
        finally:
            entry.leave()


class _Origin(NamedTuple):
    """In which transaction an item was put into its queue, and when."""

    state: State | None
    at: float


class _Origins:
    """What is known about one queue."""

    def __init__(self) -> None:
        self.of_last_items: deque[_Origin | None] = deque()
        """It is None for what is no new job."""
        self.fed_by: WeakSet[State] = WeakSet()


class _Turn(NamedTuple):
    """A worker's present job."""

    worker: object
    jobs: _Origins
    inherited: Entry
    current: Entry


_TURN: ContextVar[_Turn | None] = ContextVar("covenant_turn", default=None)
_TAKEN_FROM: ContextVar[tuple[_Origins, ...]] = ContextVar("covenant_queues", default=())


def _origins_of(jobs: object) -> _Origins:
    origins: _Origins = vars(jobs).get("_covenant") or vars(jobs).setdefault("_covenant", _Origins())
    return origins


def _get(get: Callable[..., Any], jobs: Any) -> Any:
    item, left = get(jobs), len(vars(jobs)["_queue"] if isinstance(jobs, asyncio.Queue) else jobs.queue)
    origins, origin = _origins_of(jobs), None
    # The first items may be older than the wrapping, and an application may have cleared the queue.
    while len(origins.of_last_items) > left:
        origin = origins.of_last_items.popleft()
    if origins not in _TAKEN_FROM.get():
        _TAKEN_FROM.set((origins, *_TAKEN_FROM.get()[: _MAX_TAKEN_FROM - 1]))
    _begin_turn(origins, origin, sys._getframe(2))
    return item


def _put(put: Callable[..., Any], jobs: object, item: object) -> None:
    put(jobs, item)
    origins, state, turn = _origins_of(jobs), entry.state if (entry := enclosing()) else None, _TURN.get()
    if state:
        origins.fed_by.add(state)
    # Whoever has taken from a pool puts back, and None mostly ends a worker, which may then write what it has gathered.
    is_returned = origins in _TAKEN_FROM.get() and not (turn and turn.jobs is origins and not state)
    origins.of_last_items.append(None if is_returned or item is None else _Origin(state, time.monotonic()))


def _begin_turn(jobs: _Origins, origin: _Origin | None, frame: FrameType) -> None:
    if not isinstance(entry := enclosing(), Followed):
        return
    if (turn := _TURN.get()) and turn.worker == worker() and turn.current is entry:
        if turn.jobs is not jobs:
            return
        if entry is not turn.inherited:
            entry.leave()
        entry = turn.inherited
    elif not (entry.state and (entry.is_inherited or entry.entered_by != worker()) and _is_workers_loop(frame)):
        return
    other = _entry_for(entry, jobs, origin)
    _TURN.set(_Turn(worker(), jobs, entry, other.enter() if other else entry))


def _entry_for(inherited: Entry, jobs: _Origins, origin: _Origin | None) -> Entry | None:
    """Where a job runs that is not the block's own. The block has started its worker for those that were waiting."""
    state = inherited.state
    if not (origin and state) or origin.state is state or origin.at < state.began_at:
        return None
    if origin.at > state.ended_at or state in jobs.fed_by or not inherited.is_binding():
        return Followed(is_inherited=True)
    return Followed(inherited.handle, True, _UNCLEAR)


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_workers_loop(frame: FrameType | None) -> bool:
    """A queue may also be a pool of objects or bring an answer, so only a loop in the thread's own function counts."""
    while frame and _module_of(frame) in ("queue", "asyncio.queues", "asyncio.tasks"):
        frame = frame.f_back
    if not (frame and frame.f_lineno in _lines_in_loops(frame.f_code)):
        return False
    caller = frame.f_back
    while caller and (_module_of(caller) == "threading" or caller.f_code.co_name == "<lambda>"):
        caller = caller.f_back
    if caller and _module_of(caller) == __name__:
        return True
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return False
    return bool(task and getattr(task.get_coro(), "cr_frame", None) is frame)


@functools.lru_cache(256)
def _lines_in_loops(code: CodeType) -> set[int | None]:
    # Since Python 3.12 the handlers of exceptions come last, and jump back without being loops.
    steps = takewhile(lambda one: sys.version_info < (3, 12) or one.opname != "PUSH_EXC_INFO", dis.get_instructions(code))
    jumps = (one for one in steps if one.opcode in (*dis.hasjrel, *dis.hasjabs) and "NO_INTERRUPT" not in one.opname)
    loops = [(jump.argval, jump.offset) for jump in jumps if jump.argval < jump.offset]
    return {line for start, end, line in code.co_lines() if any(first < end and start <= last for first, last in loops)}
