"""Tells a block's own jobs from other code's, when a worker that the block has started takes them from a queue.

Such a worker often outlives the block. A queue may as well be a pool of objects or bring an answer, and then the thread or
task must stay in its transaction. So a worker is only one whose own function takes from a queue in a loop.
"""

from __future__ import annotations

import asyncio
import dis
import functools
import queue
import sys
import time
from collections import deque
from contextvars import ContextVar
from itertools import takewhile
from types import CodeType, FrameType
from typing import Any, NamedTuple
from weakref import WeakSet

from ._core.current import Entry, enclosing
from ._core.state import State, worker

_MAX_TAKEN_FROM = 8
_UNCLEAR = (
    "a transaction started this worker, but other code gave it this job, which may or may not be meant to join; "
    "put the job into the queue in the block, or start the worker in `with covenant_sql.outside()`"
)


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


def watch_queues() -> None:
    """Wraps the methods that store and remove an item. They run under the queue's lock, and other orders override them."""
    for kind, items in ((queue.Queue, "queue"), (asyncio.Queue, "_queue")):
        # gevent may have put a class of its own there, which cannot be changed.
        if not kind.__module__.startswith("gevent"):
            _watch(kind, items)


def _watch(kind: Any, items: str) -> None:
    put, get = kind._put, kind._get

    def noting_put(jobs: Any, item: object) -> None:
        put(jobs, item)
        _note(vars(jobs).get("_covenant") or vars(jobs).setdefault("_covenant", _Origins()), item)

    def noting_get(jobs: Any) -> Any:
        item, left = get(jobs), len(getattr(jobs, items))
        origins, origin = vars(jobs).get("_covenant") or vars(jobs).setdefault("_covenant", _Origins()), None
        # The first items may be older than the wrapping, and an application may have cleared the queue.
        while len(origins.of_last_items) > left:
            origin = origins.of_last_items.popleft()
        if origins not in _TAKEN_FROM.get():
            _TAKEN_FROM.set((origins, *_TAKEN_FROM.get()[: _MAX_TAKEN_FROM - 1]))
        _begin_turn(origins, origin, sys._getframe(1))
        return item

    kind._put, kind._get = noting_put, noting_get


def _note(origins: _Origins, item: object) -> None:
    state, turn = entry.state if (entry := enclosing()) else None, _TURN.get()
    if state:
        origins.fed_by.add(state)
    # Whoever has taken from a pool puts back, and None mostly ends a worker, which may then write what it has gathered.
    is_returned = origins in _TAKEN_FROM.get() and not (turn and turn.jobs is origins and not state)
    origins.of_last_items.append(None if is_returned or item is None else _Origin(state, time.monotonic()))


def _begin_turn(jobs: _Origins, origin: _Origin | None, frame: FrameType) -> None:
    if not (entry := enclosing()):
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
        return Entry(is_inherited=True)
    unclear = Entry(inherited.handle, state, is_inherited=True)
    unclear.refusal = _UNCLEAR
    return unclear


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_workers_loop(frame: FrameType | None) -> bool:
    while frame and _module_of(frame) in ("queue", "asyncio.queues", "asyncio.tasks"):
        frame = frame.f_back
    if not (frame and frame.f_lineno in _lines_in_loops(frame.f_code)):
        return False
    caller = frame.f_back
    while caller and (_module_of(caller) == "threading" or caller.f_code.co_name == "<lambda>"):
        caller = caller.f_back
    if caller and _module_of(caller) == f"{__package__}._follow_threads":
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
