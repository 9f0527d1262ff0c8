"""Joins a resource to a coordinator: the one loop that owns the machine.

Each round takes the inputs (frames, the end of a session, requests from other threads, the time), steps the machine, and
makes the resulting resource calls in one batch. The machine gets their results only when the batch is durable, and its
messages are then sent together. While one batch is forced, the inputs for the next one queue up.
"""

from __future__ import annotations

import logging
import queue
import re
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, TimeoutError
from contextlib import suppress
from typing import Any, TypeVar

from covenant.v1 import participant_pb2 as pb
from covenant.v1.history_pb2 import HistoryQuestion, HistoryRecord

from covenant_base.callbacks import require_synchronous
from covenant_base.credentials import Credentials
from covenant_base.dialer import KEEP_ALIVE_MS, SLOW_KEEP_ALIVE_MS, Dialer

from . import history, wire
from ._backoff import pause_ms
from .calls import Calls
from .consulting import Question, Questions
from .effects import Heard
from .machine import Machine
from .resource import Resource
from .session import Session
from .values import Decision, OpenBranch, Operator, Refusal, State, Xid
from .waits import Waits

MAX_INPUTS = 256
"""The maximum number of inputs (frames, requests) that one round takes before it calls the resource."""
DIAL_BASE_MS = 50
"""The first pause between two attempts to connect."""
DIAL_CAP_MS = 1_000
"""The maximum pause between two attempts to connect. A session that lasted this long resets the backoff."""
WELCOME_TIMEOUT_MS = 5_000
"""How long connecting and joining may take together."""
READ_TIMEOUT_S = 5.0
"""How long a read-only request waits for the loop before it raises `RuntimeError`."""
LINGER_S = 0.5
"""How long a stopping participant waits for its queued frames to be sent."""

_HOLDS_NOTHING = (None, State.HEURISTIC, State.FORGETTING, State.FORGOTTEN)

log = logging.getLogger(__name__)
T = TypeVar("T")


class Refused(Exception):
    """An admin command was refused; nothing was decided manually."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.why)
        self.code = refusal.code
        """The stable code (protocol.md, section 11)."""


class Participant:
    """Joins a resource to a coordinator, from construction until `stop`. Also a context manager."""

    def __init__(
        self,
        name: str,
        coordinator: str,
        resource: Resource,
        passing: Callable[[str, str], None] | None = None,
        *,
        credentials: Credentials | None = None,
    ) -> None:
        """Starts the resource and begins to connect. Returns without waiting for a session.

        `name` stays the same while the resource's data exists, `coordinator` and `credentials` are as for `Dialer`.
        For tests, `passing` is called with the name of each crash point (protocol.md, section 9) and the transaction id.
        """
        if not re.fullmatch(r"[!-.0-~]{1,128}", name):
            raise ValueError(f"the name {name!r} is not 1 to 128 printable ASCII characters without space and '/'")
        for method in (*Resource.__abstractmethods__, "batch", "vote_events"):
            require_synchronous(method, getattr(resource, method))
        self.name = name
        """The name under which it joins."""
        self._dialer = Dialer(coordinator, credentials)
        self._started_ns = time.monotonic_ns()
        self._resource = resource
        self._passing = passing or (lambda _point, _transaction_id: None)
        self.recovered = resource.start(name)
        """The state that the resource recovered at its start."""
        self._machine = Machine(self.recovered)
        self._questions = Questions(self._machine)
        self._inputs: queue.Queue[tuple[Session | None, Any]] = queue.Queue(MAX_INPUTS)
        self._waits = Waits(name, self._machine, lambda task: self._inputs.put((None, task)))
        self._calls = Calls(resource, self._machine, self._waits, self._now, self._passing)
        self._session: Session | None = None
        self._longest_frame = 0
        self._keep_alive_ms = KEEP_ALIVE_MS
        self._session_since = self._connect_at = 0
        self._connection = self._failures = 0
        self._answers: list[tuple[Future[Any], Any]] = []
        self._unconfirmed_aborts: set[Xid] = set()
        self._joined = threading.Event()
        self._why_disconnected = "not connected yet"
        self._stopping = False
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="covenant-participant", daemon=True)
        self._thread.start()

    def __enter__(self) -> Participant:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def wait_joined(self, timeout_s: float | None = None) -> str | None:
        """Waits for a session. Returns None once there is one, or after the timeout the reason why there is none."""
        return None if self._joined.wait(timeout_s) else self._why_disconnected

    @property
    def is_running(self) -> bool:
        """Whether the loop is running; False after `stop`, or after an error ended it."""
        return self._thread.is_alive()

    def wait(self) -> None:
        """Blocks until `stop`. Raises `RuntimeError` if an error ended the participant; the process should then exit."""
        self._thread.join()
        if self._error is not None:
            raise RuntimeError("the participant stopped unexpectedly; start it again") from self._error

    def stop(self) -> None:
        """Finishes the current round and disconnects; prepared branches stay prepared. May be called more than once."""
        if self._thread.is_alive():
            self._inputs.put((None, self._stop))
            self._thread.join()

    def in_doubt(self) -> list[tuple[Xid, str]]:
        """The branches that voted YES and do not know the decision, with their transaction ids."""
        return self._read(self._machine.in_doubt)

    def branches(self) -> list[OpenBranch]:
        """The branches that wait for a decision, or for FORGET; in the order of their xids."""
        return self._read(lambda: self._machine.open_branches(self._now()))

    @property
    def away(self) -> str:
        """Why there is no session now; empty if one is up."""
        return "" if self._joined.is_set() else self._why_disconnected or "the session ended"

    def resolve(self, xid: Xid, what: Decision, by: Operator) -> None:
        """Decides a branch in doubt manually; durable when it returns. Raises `Refused`.

        The coordinator is asked first, and its decision is carried out instead. The operator's decision applies only if the
        coordinator answers UNKNOWN, or does not answer within 5 s.
        """
        self._decide(xid, what, by)

    def may_resolve(self, xid: Xid, what: Decision) -> None:
        """A dry run of `resolve`: raises `Refused` if it would be refused now. The coordinator is still asked."""
        self._decide(xid, what, None)

    def forget(self, xid: Xid, by: Operator) -> None:
        """Forgets a branch decided manually whose coordinator was replaced; durable when it returns. Raises `Refused`."""
        if refusal := self._ask(lambda: self._machine.forget(xid, by)):
            raise Refused(refusal)

    def may_forget(self, xid: Xid) -> None:
        """A dry run of `forget`: raises `Refused` if it would be refused now."""
        if refusal := self._read(lambda: self._machine.forget_refusal(xid)):
            raise Refused(refusal)

    def _history(self, question: HistoryQuestion) -> list[HistoryRecord]:
        # `in_doubt` returns only when earlier calls are durable, so it also waits for a commit that is being retried.
        return history.transactions(question, [id for _, id in self.in_doubt()], self._resource)

    def _decide(self, xid: Xid, what: Decision, by: Operator | None) -> None:
        answer: Future[Refusal | None] = Future()
        question = Question(what, by, lambda refusal: self._answers.append((answer, refusal)))
        self._inputs.put((None, lambda: self._questions.ask(self._now(), xid, question)))
        if refusal := self._answer(answer):
            raise Refused(refusal)

    def _ask(self, question: Callable[[], T]) -> T:
        """Runs `question` in the loop, and returns its result once the calls that it caused are durable."""
        answer: Future[T] = Future()
        self._inputs.put((None, (question, answer)))
        return self._answer(answer)

    def _read(self, question: Callable[[], T]) -> T:
        """Like `_ask`, with a timeout. Only for reads: after a timeout the caller cannot know whether `question` ran."""
        answer: Future[T] = Future()
        until = time.monotonic() + READ_TIMEOUT_S
        if self.is_running:
            with suppress(queue.Full, TimeoutError):
                self._inputs.put((None, (question, answer)), timeout=READ_TIMEOUT_S)
                return answer.result(max(0, until - time.monotonic()))
        answer.cancel()
        if not self.is_running:
            raise RuntimeError("the participant has stopped")
        raise RuntimeError(
            f"no answer within {READ_TIMEOUT_S:g} s: the store is busy or failing; see the log, and ask again"
        )

    def _answer(self, answer: Future[T]) -> T:
        while self._thread.is_alive():
            with suppress(TimeoutError):
                return answer.result(1.0)
        raise RuntimeError("the participant has stopped")

    # The loop. Everything below runs in its thread.

    def _run(self) -> None:
        try:
            while not self._stopping:
                self._round()
        except BaseException as error:
            log.exception("the participant is stopping after an error")
            self._error = error
        finally:
            self._joined.clear()
            self._waits.close()
            if self._session:
                self._session.close(LINGER_S)

    def _round(self) -> None:
        for source, what in self._take():
            if source is None and callable(what):
                what()
            elif source is None:
                question, answer = what
                self._answers.append((answer, question()))
            elif source is self._session:
                self._from_session(what)
            # Otherwise the input comes from a dropped session, and is ignored (section 8).
        now = self._now()
        if self._session is None and now >= self._connect_at and not self._stopping:
            self._connect(now)
        elif self._session and not self._joined.is_set() and now >= self._session_since + WELCOME_TIMEOUT_MS:
            self._lost(f"the coordinator sent no Welcome within {WELCOME_TIMEOUT_MS} ms")
        self._machine.tick(now)
        self._questions.tick(now)
        self._waits.tick(now)
        self._perform(now)
        self._waits.report(now, self._session.channel if self._session and self._joined.is_set() else None)
        self._answers = [(answer, value) for answer, value in self._answers if not answer.cancelled()]
        if not self._calls.again:
            # No call waits for a retry, so all that the requests caused is durable.
            for answer, value in self._answers:
                if answer.set_running_or_notify_cancel():
                    answer.set_result(value)
            self._answers.clear()

    def _take(self) -> list[tuple[Session | None, Any]]:
        """Waits until an input arrives or a timer is due, and returns the queued inputs."""
        due = [self._machine.next_deadline(), self._questions.next_deadline(), self._waits.next_deadline()]
        due += (at for at, _, _ in self._calls.again)
        if self._session is None:
            due.append(self._connect_at)
        elif not self._joined.is_set():
            due.append(self._session_since + WELCOME_TIMEOUT_MS)
        times = [at for at in due if at is not None]
        inputs = []
        try:
            inputs.append(self._inputs.get(timeout=max(0, min(times) - self._now()) / 1000 if times else None))
            while len(inputs) < MAX_INPUTS:
                inputs.append(self._inputs.get_nowait())
        except queue.Empty:
            pass
        return inputs

    def _now(self) -> int:
        """The machine's clock: milliseconds since the start. Recovered branches have the time 0."""
        return (time.monotonic_ns() - self._started_ns) // 1_000_000

    def _stop(self) -> None:
        self._stopping = True

    def _connect(self, now: int) -> None:
        self._connection += 1
        recovered = self.recovered
        hello = wire.hello(self.name, recovered.lineage, recovered.incarnation, self._connection, self._machine.seen)
        self._session_since = now
        self._session = Session(self._dialer, hello, self._inputs, self._history, self._keep_alive_ms)

    def _from_session(self, what: pb.JoinResponse | str) -> None:
        now = self._now()
        if isinstance(what, str):
            return self._lost(what)
        try:
            if not self._joined.is_set():
                lineage, self._longest_frame = wire.from_welcome(what)
                self._calls.takes_events = what.welcome.takes_events
                log.info("joined the coordinator %s", lineage)
                self._session_since, self._why_disconnected = now, ""
                self._joined.set()
                self._machine.welcomed(now, lineage)
            messages, low_water_mark, position = wire.from_frame(what)
        except wire.ProtocolError as error:
            return self._lost(str(error))
        for message in messages:
            self._pass_received(message)
        self._machine.frame(now, messages, low_water_mark, position)
        for message in messages:
            self._questions.heard(message)
            if message.kind == "abort":
                self._unconfirmed_aborts.add(message.xid)
        return None

    def _lost(self, why: str) -> None:
        """Drops the session and schedules the next attempt to connect, with jitter."""
        assert self._session is not None
        self._session.close()
        now = self._now()
        if self._joined.is_set() and now - self._session_since >= DIAL_CAP_MS:
            self._failures = 0
        about = self.name.encode() + self.recovered.incarnation.bits.to_bytes(8, "big")
        usual_ms = pause_ms(about, self._failures, DIAL_BASE_MS, DIAL_CAP_MS)
        self._connect_at = now + round(1000 * self._dialer.pause_s(usual_ms / 1000))
        self._failures += 1
        self._session = None
        self._joined.clear()
        self._machine.session_ended()
        self._unconfirmed_aborts.clear()
        if re.search("too.many.pings", why, re.IGNORECASE):
            self._keep_alive_ms = SLOW_KEEP_ALIVE_MS
            log.warning(
                "the server or a proxy refuses frequent pings; pinging every %d s from now on, "
                "so a dead connection is found later",
                SLOW_KEEP_ALIVE_MS // 1000,
            )
        # Log only a new reason, so that an hour of refusals is one line.
        if why != self._why_disconnected:
            log.warning("disconnected from the coordinator; reconnecting: %s", why)
            self._why_disconnected = why

    def _perform(self, now: int) -> None:
        """Carries out the machine's effects, and then sends the messages."""
        said, events = self._calls.perform(now)
        released = [xid for xid in self._unconfirmed_aborts if self._machine.state(xid) in _HOLDS_NOTHING]
        self._unconfirmed_aborts.difference_update(released)
        if self._session:
            frames = wire.frames(said, self._longest_frame, events)
            for frame in (*frames, *wire.confirmations(released, self._longest_frame)):
                if not self._session.send(frame):
                    return self._lost("the session was closed because the coordinator stopped reading messages")
        return None

    def _pass_received(self, message: Heard) -> None:
        if message.kind == "prepare":
            self._passing("p.prepare.received", message.transaction_id)
        elif message.kind in ("commit", "abort"):
            self._passing("p.decision.received", self._machine.transaction_id(message.xid))
