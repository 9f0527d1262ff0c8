"""Lets one copy of the rules serve both blocking code and asyncio.

The rules are coroutines that wait only through a `Waiter`. With `BLOCKING` they never suspend, so `block` runs them
without an event loop. This module is shared with `covenant_sql`, and is not for applications.
"""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import queue
import threading
import time
from collections.abc import Callable, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Protocol, TypeVar

from covenant_base import process

MAX_THREADS = 1024
"""The most worker threads of a process. They start on demand, and further jobs wait for one."""
EXIT_WAIT_S = 10.0
"""How long the exit of the process waits for their jobs, such as rollbacks."""

T = TypeVar("T")


class Job(Protocol):
    """A future of grpcio, of asyncio or of a thread."""

    def done(self) -> bool:
        """Whether it has ended."""

    def add_done_callback(self, callback: Callable[[Any], None], /) -> None:
        """Calls `callback` when it ends, in any thread."""


class Waiter:
    """Waits by blocking the thread."""

    is_async = False

    async def sleep(self, seconds: float) -> None:
        """Pauses."""
        time.sleep(seconds)

    async def wait(self, jobs: Iterable[Job], seconds: float) -> None:
        """Returns when all jobs have ended or the time is up. It cancels none of them, even if it is interrupted."""
        until = time.monotonic() + seconds
        for job in jobs:
            if not job.done():
                await self._wait(job, max(0.0, until - time.monotonic()))

    async def _wait(self, job: Job, seconds: float) -> None:
        ended = threading.Lock()
        ended.acquire()
        job.add_done_callback(lambda _: ended.release())
        ended.acquire(timeout=seconds)


class _AsyncWaiter(Waiter):
    is_async = True

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def _wait(self, job: Job, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        ended = loop.create_future()

        def wake(_: object) -> None:
            # The loop may have been closed meanwhile.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(ended.set_result, None)

        job.add_done_callback(wake)
        await asyncio.wait([ended], timeout=seconds)


BLOCKING, ASYNCIO = Waiter(), _AsyncWaiter()


def block(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    work.close()
    raise AssertionError("blocking code waited for an event loop")


def in_thread(work: Callable[[], T]) -> Future[T]:
    """Starts `work` in a worker thread, where no KeyboardInterrupt and no cancellation reaches it."""
    done: Future[T] = Future()
    once, context = threading.Lock(), contextvars.copy_context()

    def run() -> None:
        if not once.acquire(blocking=False) or not done.set_running_or_notify_cancel():
            return
        try:
            done.set_result(context.run(work))
        except BaseException as error:
            done.set_exception(error)
            if not isinstance(error, Exception):
                raise

    try:
        _workers.submit(run)
    except RuntimeError:
        # No thread can start, for example while the interpreter exits. A worker may find the job in the queue too.
        run()
    return done


class _Workers:
    """Daemon threads. A worker of uWSGI would wait at its exit for those of its parent's `ThreadPoolExecutor`."""

    def __init__(self) -> None:
        self._forget_threads()
        process.at_fork(self, _Workers._forget_threads)
        atexit.register(process.wait_while, lambda: self._unfinished, EXIT_WAIT_S)

    def _forget_threads(self) -> None:
        self._jobs: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._unfinished: set[object] = set()
        self._threads: list[threading.Thread] = []
        self._has_gevent = process.has_gevent()

    def submit(self, job: Callable[[], None]) -> None:
        if self._has_gevent != process.has_gevent():
            # A wait for a queue from before gevent's patches would stop all greenlets.
            self._forget_threads()
        self._unfinished.add(job)
        try:
            if process.may_fork_untold():
                _start_thread(self._do, job)
                return
            self._jobs.put(job)
            if len(self._threads) < min(len(self._unfinished), MAX_THREADS):
                self._threads.append(_start_thread(self._work, self._jobs))
        except RuntimeError:
            self._unfinished.discard(job)
            raise

    def _work(self, jobs: queue.SimpleQueue[Callable[[], None]]) -> None:
        while True:
            self._do(jobs.get())

    def _do(self, job: Callable[[], None]) -> None:
        # The job's future has its error.
        with suppress(BaseException):
            job()
        self._unfinished.discard(job)


def _start_thread(work: Callable[[T], None], argument: T) -> threading.Thread:
    thread = threading.Thread(target=work, args=(argument,), name="covenant", daemon=True)
    contextvars.Context().run(thread.start)
    return thread


_workers = _Workers()
