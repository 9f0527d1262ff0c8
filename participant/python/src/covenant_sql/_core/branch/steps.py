"""Runs the library's own statements as *steps*, which end in time whatever the database does.

Blocking code runs a step in its own thread, and a watchman cuts the connection if the time is up. The steps of further
branches run in worker threads meanwhile. Under asyncio every step has a task or a thread of its own, so a cancellation
only ever interrupts the wait for it.
"""

from __future__ import annotations

import _thread
import asyncio
import math
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager
from typing import Any

from covenant_base import process
from covenant_client.waiting import ASYNCIO, BLOCKING, Waiter, block, in_thread

from ...errors import Error
from . import base as _branch
from .base import Branch
from .sources import MAX_WAIT_S

CLEAN_UP_S = 5.0
"""How long a rollback may take. The agent's sweep rolls back what is left."""
SCAN_PERIOD_S = 0.2
"""How often overdue steps are looked for. That is cheaper than a timer for each step, which would wake a thread."""

Step = Callable[[Branch], Coroutine[Any, Any, Any]]
_tasks: set[asyncio.Task[Any]] = set()


class _Watchman:
    """Cuts the connections whose steps are overdue. Its thread ends when it finds nothing to watch."""

    def __init__(self) -> None:
        self._forget()
        process.at_fork(self, _Watchman._forget)

    def _forget(self) -> None:
        self.until: dict[Branch, float] = {}
        self._is_scanning = threading.Lock()

    def watch(self, branch: Branch, seconds: float) -> None:
        self.until[branch] = time.monotonic() + seconds
        if self._is_scanning.acquire(blocking=False):
            try:
                _thread.start_new_thread(self._scan, (self.until, self._is_scanning))
            except RuntimeError:
                # No thread can start, for example while the interpreter exits. The database's own timeouts remain.
                self._is_scanning.release()

    @staticmethod
    def _scan(until: dict[Branch, float], is_scanning: threading.Lock) -> None:
        # The application's tests may have replaced time.sleep.
        pause = threading.Event()
        while True:
            try:
                process.idle(pause, SCAN_PERIOD_S)
                for branch, end in until.copy().items():
                    if time.monotonic() >= end:
                        branch.cut()
            finally:
                is_scanning.release()
            if not (until and is_scanning.acquire(blocking=False)):
                return


_watchman = _Watchman()


async def _run_here(branch: Branch, step: Step, seconds: float) -> Any:
    """Returns the step's result or error. It raises what is not the step's own, such as a signal handler's exception."""
    try:
        if seconds < math.inf:
            _watchman.watch(branch, seconds + _branch.GRACE_S)
        return await branch.take_step(BLOCKING, step)
    except BaseException as error:
        if isinstance(error, Error | ConnectionError) or branch.is_driver_error(error):
            return error
        # It may have hit the driver anywhere, so the connection's state is not known.
        branch.cut()
        raise
    finally:
        _watchman.until.pop(branch, None)


def _start(branch: Branch, step: Step) -> Future[Any] | asyncio.Task[Any]:
    if branch.driver.stays_in_thread:
        done: Future[Any] = Future()
        try:
            done.set_result(block(branch.take_step(BLOCKING, step)))
        except Exception as error:
            done.set_exception(error)
        return done
    if not branch.is_async:
        return in_thread(lambda: block(branch.take_step(BLOCKING, step)))
    task = asyncio.create_task(branch.take_step(ASYNCIO, step))
    _tasks.add(task)
    task.add_done_callback(_forget)
    return task


def _forget(task: asyncio.Task[Any]) -> None:
    _tasks.discard(task)
    if not task.cancelled():
        task.exception()


def _can_run_here(io: Waiter, branch: Branch) -> bool:
    return not (io.is_async or branch.is_async or branch.driver.stays_in_thread)


async def run_steps(io: Waiter, branches: Sequence[Branch], step: Step, seconds: float) -> list[Any]:
    """Runs a step on all branches at once, and returns each one's result or error.

    If the time is up, or the wait is interrupted, the steps get `GRACE_S` more. Then their connections are cut.
    """
    if not (branches and _can_run_here(io, branches[0])):
        return await run_aside(io, branches, step, seconds)
    if len(branches) == 1:
        return [await _run_here(branches[0], step, seconds)]
    jobs, until = {branch: _start(branch, step) for branch in branches[1:]}, time.monotonic() + seconds
    try:
        first = await _run_here(branches[0], step, seconds)
    except BaseException:
        await _wait(io, jobs, 0)
        raise
    return [first, *await _wait(io, jobs, until - time.monotonic())]


async def run_aside(io: Waiter, branches: Sequence[Branch], step: Step, seconds: float) -> list[Any]:
    """As `run_steps`, but never in this thread, where the watchman could not end a wait for a new connection."""
    return await _wait(io, {branch: _start(branch, step) for branch in branches}, seconds)


@asynccontextmanager
async def meanwhile(io: Waiter, branches: Sequence[Branch], step: Step, seconds: float) -> AsyncIterator[None]:
    """As `run_steps`, while the block works with other branches. It is for a step whose failure fails the transaction."""
    jobs, until = {branch: _start(branch, step) for branch in branches}, time.monotonic() + seconds
    try:
        yield
    except BaseException as error:
        await _wait(io, jobs, until - time.monotonic() if isinstance(error, Exception) else 0)
        raise
    await _wait(io, jobs, until - time.monotonic())


async def _wait(io: Waiter, started: dict[Branch, Future[Any] | asyncio.Task[Any]], seconds: float) -> list[Any]:
    jobs = list(started.values())
    interrupt: BaseException | None = None
    for is_grace, limit in ((False, seconds), (True, _branch.GRACE_S), (True, _branch.GRACE_S)):
        until = time.monotonic() + limit
        while not all(job.done() for job in jobs) and time.monotonic() < until and (is_grace or not interrupt):
            try:
                await io.wait(jobs, min(MAX_WAIT_S, until - time.monotonic()))
            except (KeyboardInterrupt, SystemExit, asyncio.CancelledError) as error:
                # Some frameworks cancel again at every await.
                interrupt = error
        if not (unfinished := [branch for branch, job in started.items() if not job.done()]):
            break
        for branch in unfinished if is_grace else ():
            branch.cut()
    if interrupt:
        raise interrupt
    late = "the database did not answer in time"
    return [(job.exception() or job.result()) if job.done() else TimeoutError(late) for job in jobs]


async def clean_up(io: Waiter, branches: Sequence[Branch], step: Step) -> list[Any]:
    """As `run_steps`, for steps that cannot change the outcome. So it raises only an interrupt."""

    async def quietly(branch: Branch) -> Any:
        try:
            return await step(branch)
        except Exception as error:
            branch.report(error)
            return error

    if step is Branch.abort and any(branch.may_be_prepared for branch in branches):
        return await run_aside(io, branches, quietly, CLEAN_UP_S)
    if all(_can_run_here(io, branch) and not branch.is_open for branch in branches):
        # These hardly wait, so another thread would only cost time.
        return [await _run_here(branch, quietly, CLEAN_UP_S) for branch in branches]
    return await run_steps(io, branches, quietly, CLEAN_UP_S)
