"""Keeps a connection to the coordinator, or to the owner of a cluster, and repeats calls.

A failed try is of one of three kinds: it was never sent; Covenant refused it and ran nothing; or it may have run. grpcio
reports UNAVAILABLE both before and after a request has left, so no status counts as "never sent". Only a try that was not
handed to grpcio does, because there was no established connection. The dialer turns grpcio's own retries off.
"""

from __future__ import annotations

import _thread
import itertools
import random
import sys
import threading
import time
import weakref
from concurrent.futures import Future
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

import grpc
from google.protobuf.message import Message

from covenant_base import process
from covenant_base.credentials import Credentials, SecurityError
from covenant_base.dialer import KEEP_ALIVE_MS, SLOW_KEEP_ALIVE_MS, Dialer

from .errors import NeverSent, Refused, Unanswered, WrongServer, refusal_in
from .waiting import BLOCKING, Waiter, block

CONNECT_TIMEOUT_S = 1.0
"""How long a server may take to accept a connection."""
RETRY_BASE_S, RETRY_CAP_S = 0.025, 1.0
"""The first and the longest pause between two tries."""
ANSWER_MARGIN_S = 0.3
"""No further try starts this close to the end, because it would turn a clear refusal into an unknown outcome."""
MAX_TIMEOUT_S = 7 * 86_400
"""The longest timeout of a call."""
GEVENT_WAIT_S = 0.1
"""How long a fork under gevent waits for grpcio's thread, after its channel was closed."""

_inherited: list[object] = []
"""The connections of the parent process. A child must not close them, also not by dropping them."""

_State = grpc.ChannelConnectivity
_STATES = {state.value[0]: state for state in _State}
_Code = grpc.StatusCode
M = TypeVar("M", bound=Message)
Metadata = tuple[tuple[str, str], ...]
Header = dict[str, str | bytes]
"""A call that is given one puts the header of its answer into it."""


class Open(NamedTuple):
    """A send may have run, and no definite answer came."""

    why: str
    refusal: Refused | None = None
    """The refusal of the last send, which says nothing about the earlier ones."""
    is_wrong_server: bool = False
    sends: int = 1


class _Connection:
    """A channel for as long as its first connection lasts. It closes when it is retired and its last call has ended."""

    def __init__(self, dialer: Dialer, keep_alive_ms: int) -> None:
        self._stack, self._lock, self._calls, self._must_close = ExitStack(), threading.Lock(), 0, False
        connecting = dialer._connect(keep_alive_ms, is_busy=lambda: self._calls > 0, retire=self.retire)
        self.channel = self._stack.enter_context(connecting)
        process.wait_while(lambda: self._state(connect=True) in (_State.IDLE, _State.CONNECTING), CONNECT_TIMEOUT_S)
        if self._is_retired:
            self.retire()
            raise ConnectionError("it accepts no gRPC connection")

    def _state(self, connect: bool = False) -> grpc.ChannelConnectivity:
        # The public `subscribe` keeps a thread inside grpcio, which rules out a fork. Tracing may have wrapped the channel.
        inner: Any = self.channel
        while not hasattr(inner, "check_connectivity_state"):
            inner = inner._channel
        try:
            return _STATES[inner.check_connectivity_state(connect)]
        except ValueError:
            return _State.SHUTDOWN

    @property
    def _is_retired(self) -> bool:
        return self._must_close or self._state() is not _State.READY

    def enter(self) -> bool:
        if self._is_retired:
            self.retire()
        return self._count()

    def _count(self) -> bool:
        with self._lock:
            self._calls += not self._must_close
            return not self._must_close

    def leave(self) -> None:
        with self._lock:
            self._calls -= 1
            is_last = self._must_close and not self._calls
        if is_last:
            with closing(process.Call()):
                self._stack.close()

    def retire(self) -> None:
        if self._count():
            self._must_close = True
            self.leave()


class Link:
    """An address with a connection that is made when it is needed. Threads and event loops may share it."""

    def __init__(self, coordinator: str, credentials: Credentials | None) -> None:
        self._dialer, self._keep_alive_ms = Dialer(coordinator, credentials), KEEP_ALIVE_MS
        self._lock = threading.Lock()
        self._current: list[Future[_Connection]] = []
        weakref.finalize(self, process.from_any_thread(partial(_retire_later, self._current))).atexit = False
        process.at_fork(self, Link._in_child, before=Link._before_fork)

    def _before_fork(self) -> None:
        # With gevent, grpcio has a waiting thread while any channel is open. A child would wait for it at its exit.
        if self._current and process.has_gevent():
            self.close()
            process.wait_while(sys.modules["gevent"].get_hub().threadpool.__len__, GEVENT_WAIT_S)

    def _in_child(self) -> None:
        _inherited.extend(self._current)
        self._current.clear()
        self._lock = threading.Lock()

    def __str__(self) -> str:
        return str(self._dialer)

    def close(self) -> None:
        """Closes the connection once its calls have ended. A later call makes a new one."""
        with self._lock:
            current, self._current[:] = self._current[:], []
        _retire(current)

    async def connects(self, io: Waiter, timeout: float) -> bool:
        """Whether there is a connection, or one attempt makes it."""
        try:
            (await self._connect(io, time.monotonic() + timeout)).leave()
        except (OSError, SecurityError, NeverSent):
            return False
        return True

    async def ask(
        self, io: Waiter, method: str, request: Message, answer: type[M], timeout: float, header: Header | None = None
    ) -> M:
        """Makes a call that changes nothing, so that an earlier try without an answer does not matter."""
        ended = await self.persist(io, method, request, answer, timeout, header=header)
        if isinstance(ended, Open):
            raise ended.refusal or self._unanswered(ended, ended.is_wrong_server)
        return ended

    async def order(self, io: Waiter, method: str, request: Message, answer: type[M], timeout: float) -> M:
        """Makes a call that changes something and is safe to repeat."""
        ended = await self.persist(io, method, request, answer, timeout)
        if isinstance(ended, Open):
            raise self._unanswered(ended, ended.is_wrong_server and ended.sends == 1)
        return ended

    async def tell(
        self, io: Waiter, method: str, request: Message, answer: type[Message], timeout: float, metadata: Metadata = ()
    ) -> None:
        """Makes a call that may be lost. It is tried once, and neither the caller nor other calls learn how it ended."""
        until = time.monotonic() + timeout
        with suppress(OSError, SecurityError, NeverSent, grpc.RpcError, ValueError):
            connection = await self._connect(io, until)
            try:
                await _send(io, connection.channel, method, request, answer, until, metadata)
            finally:
                connection.leave()

    def _unanswered(self, ended: Open, is_wrong_server: bool) -> WrongServer | Unanswered:
        if is_wrong_server:
            kind = "it is another kind of server or an older version"
            return WrongServer(f"{self} does not have this call, so {kind}; correct the address, or upgrade the server")
        return Unanswered(f"{self}: {ended.why}; ask again. If the call changes something, that may have been done")

    async def persist(
        self,
        io: Waiter,
        method: str,
        request: Message,
        answer: type[M],
        timeout: float,
        metadata: Metadata = (),
        header: Header | None = None,
    ) -> M | Open:
        """Repeats a call until there is an answer, a final refusal, or `timeout` ends.

        It raises `NeverSent` or `Refused` only if no send can have run.
        """
        check_timeout(timeout)
        until, may_have_run, sends = time.monotonic() + timeout, False, 0
        for attempt in itertools.count(1):
            refusal, is_wrong_server, why = None, False, ""
            try:
                connection = await self._connect(io, until)
            except SecurityError as error:
                refusal = Refused(_Code.UNAUTHENTICATED, error.code, error.why)
            except OSError as error:
                why = str(error)
            else:
                sends += 1
                try:
                    return await _send(io, connection.channel, method, request, answer, until, metadata, header)
                except grpc.RpcError as error:
                    refusal, why = self._failed(connection, error), f"{error.code().name}: {error.details()}"
                    is_wrong_server = refusal is None and error.code() is _Code.UNIMPLEMENTED
                except ValueError as error:
                    # The dialer has closed the channel, because the server is no longer trusted or has a successor.
                    connection.retire()
                    why = str(error)
                finally:
                    connection.leave()
                may_have_run |= refusal is None
            transient = (_Code.UNAVAILABLE, _Code.RESOURCE_EXHAUSTED) if may_have_run else (_Code.UNAVAILABLE,)
            pause = self._dialer.pause_s(backoff_s(attempt))
            is_late = time.monotonic() + pause + min(ANSWER_MARGIN_S, timeout / 8) >= until
            if is_late or is_wrong_server or (refusal and refusal.code not in transient):
                break
            await io.sleep(pause)
        if not may_have_run:
            way_out = "nothing was sent; start the server, or correct the address"
            raise refusal or NeverSent(f"{self} was not reached in {attempt} tries: {why}; {way_out}")
        if refusal:
            return Open(f"an earlier send got no answer, and a later one was refused ({refusal})", refusal, sends=sends)
        return Open(f"no answer to {sends} send(s); the last try failed with {why}", None, is_wrong_server, sends)

    def _failed(self, connection: _Connection, error: grpc.RpcError) -> Refused | None:
        self._dialer.failed(error)
        refusal = refusal_in(error)
        if "too many pings" in (error.details() or "").lower().replace("_", " "):
            self._keep_alive_ms = SLOW_KEEP_ALIVE_MS
        # A new connection looks for the owner, and reads the credentials again.
        if error.code() in (_Code.UNAVAILABLE, _Code.UNAUTHENTICATED):
            connection.retire()
        return refusal

    async def _connect(self, io: Waiter, until: float) -> _Connection:
        """An established connection, which the caller must leave. Concurrent calls share one attempt to connect."""
        if not process.is_usable():
            why = "grpcio is not usable after the fork of this process, which came during a call or without its support"
            raise NeverSent(f"{why}; make the first call after the fork, or start processes with spawn")
        with closing(await _begin_call(io)):
            ended = [one for one in self._current[:] if one.done()]
            if ended and not ended[0].exception() and ended[0].result().enter():
                return ended[0].result()
            # `Thread.start` would wait under the lock, which stops all greenlets if it is older than gevent's patches.
            with self._lock:
                if self._current in ([], ended):
                    self._current[:] = [self._start_dialing()]
                attempt = self._current[0]
        await io.wait([attempt], until - time.monotonic())
        if not attempt.done() or time.monotonic() >= until:
            raise ConnectionError("no connection was made in time")
        with closing(await _begin_call(io)):
            if not attempt.result().enter():
                raise ConnectionError("the server closed the connection")
        return attempt.result()

    def _start_dialing(self) -> Future[_Connection]:
        attempt: Future[_Connection] = Future()
        _thread.start_new_thread(self._dial, (attempt,))
        return attempt

    def _dial(self, attempt: Future[_Connection]) -> None:
        try:
            with closing(block(_begin_call(BLOCKING))):
                attempt.set_result(_Connection(self._dialer, self._keep_alive_ms))
        except Exception as error:
            attempt.set_exception(error if isinstance(error, SecurityError) else ConnectionError(str(error)))


async def _begin_call(io: Waiter) -> process.Call:
    while not (call := process.begin_call()):
        await io.sleep(process.POLL_S)
    return call


async def _send(
    io: Waiter,
    channel: grpc.Channel,
    method: str,
    request: Message,
    answer: type[M],
    until: float,
    metadata: Metadata,
    header: Header | None = None,
) -> M:
    call: grpc.UnaryUnaryMultiCallable[Any, M] = channel.unary_unary(
        f"/covenant.v1.{method}", type(request).SerializeToString, answer.FromString
    )
    with closing(await _begin_call(io)):
        if not io.is_async:
            if header is None:
                return call(request, timeout=until - time.monotonic(), metadata=metadata or None)
            result, ended = call.with_call(request, timeout=until - time.monotonic(), metadata=metadata or None)
            header.update(ended.initial_metadata() or ())
            return result
        future = call.future(request, timeout=until - time.monotonic(), metadata=metadata or None)
        # The event loop does not run while it forks.
        future.add_done_callback(process.Call().close)
    try:
        # The call ends by its own deadline.
        await io.wait([future], MAX_TIMEOUT_S + CONNECT_TIMEOUT_S)
        result = future.result()
        if header is not None:
            header.update(future.initial_metadata() or ())
        return result
    finally:
        future.cancel()


def _retire(current: list[Future[_Connection]]) -> None:
    while current and process.is_usable():
        current.pop().add_done_callback(lambda done: None if done.exception() else done.result().retire())


def _retire_later(current: list[Future[_Connection]]) -> None:
    """The garbage collector calls this at any place, perhaps under a lock that closing needs."""
    if current:
        # No thread can start while the interpreter exits.
        with suppress(RuntimeError):
            _thread.start_new_thread(_retire, (current,))


def backoff_s(attempt: int) -> float:
    """The pause after a failed attempt, with jitter. Attempts count from 1."""
    return min(RETRY_CAP_S, RETRY_BASE_S * 2.0 ** min(attempt - 1, 16)) * random.uniform(0.5, 1)


def check_timeout(seconds: float) -> None:
    """Raises `ValueError` for a timeout that is out of bounds."""
    if not 0 < seconds <= MAX_TIMEOUT_S:
        raise ValueError(f"the timeout is {seconds} s; give more than 0 and at most {MAX_TIMEOUT_S}")
