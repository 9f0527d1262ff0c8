"""Keeps the branches that wait for a lock, and reports them to the coordinator (protocol.md, section 16).

One thread makes all calls of the resource. A `prepare` that slept would therefore hold up the commit or abort that frees
its lock. So it raises `Blocked` instead, and the branch waits here. To look at the locks is to call `prepare` again.
"""

from __future__ import annotations

import logging
import queue
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

import grpc
from covenant.v1 import lock_pb2 as pb
from covenant.v1.lock_pb2_grpc import LockServiceStub

from covenant_base.limits import cut

from .effects import Call
from .machine import Machine
from .resource import Blocked
from .values import No, Xid

MAX_WAITS = 512
"""The maximum number of waiting branches, which is also the most that one report may have. A further one votes NO."""
MAX_BLOCKERS = 32
"""The maximum number of blockers that are reported for one wait."""
MAX_ID_BYTES = 128
"""The maximum length of a reported transaction id."""
MAX_TABLE_BYTES = 256
"""The maximum length of a reported table."""
LOOK_PAUSE_MS = 100
"""How often waiting branches are tried again while no branch ends, because other code may free a lock too."""
STREAM_PAUSE_MS = 1_000
"""The minimum time between two attempts to open the stream of reports."""

log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Wait:
    call: Call
    id: str
    since: int
    blocked: Blocked
    cancel: pb.CancelWait | None = None
    is_idle: bool = True
    """False from the start of a retry until it is blocked again. Its result may be unknown then, so it must not vote NO."""


class Waits:
    """The waiting branches, in the order of their arrival. Only the loop that owns the machine may use it."""

    def __init__(self, name: str, machine: Machine, post: Callable[[Callable[[], None]], None]) -> None:
        """`post` lets another thread run a function in the loop."""
        self._name, self._machine, self._post = name, machine, post
        self._waits: dict[Xid, _Wait] = {}
        self._count = 0
        self._look_at = self._open_at = 0
        self._stream: _Stream | None = None
        self._asked_round = self._looked_round = 0
        self._sent: pb.ReportWaitsRequest | None = None

    def blocked(self, now: int, call: Call, blocked: Blocked) -> No | None:
        """Lets a branch wait, or go on waiting. Returns its vote if it may not."""
        if wait := self._waits.get(call.xid):
            wait.blocked, wait.is_idle = blocked, True
        elif len(self._waits) >= MAX_WAITS:
            return No("CONFLICT", f"{MAX_WAITS} other branches are waiting for locks (MAX_WAITS); try again later")
        else:
            if not self._waits:
                self._look_at = now + LOOK_PAUSE_MS
            self._count += 1
            self._waits[call.xid] = _Wait(call, str(self._count), now, blocked)
        return None

    def voted(self, xid: Xid) -> None:
        """Ends the wait of a branch, if it had one."""
        self._waits.pop(xid, None)

    def tick(self, now: int) -> None:
        """Votes NO for the victims of deadlocks, and for the branches that have waited too long or were aborted."""
        for wait in self._idle():
            if cancel := wait.cancel:
                no = No(cancel.code, f"DEADLOCK: {cancel.description}")
            elif now - wait.since >= wait.blocked.timeout_s * 1000 or self._machine.is_aborted(wait.call.xid):
                no = No("CONFLICT", f"it waited {now - wait.since} ms for a lock: {wait.blocked}")
            else:
                continue
            self.voted(wait.call.xid)
            self._machine.completed(now, wait.call, no)

    def is_due(self, now: int) -> bool:
        """Whether it is time for a look, or the coordinator has asked for one."""
        return (bool(self._waits) and now >= self._look_at) or self._asked_round > self._looked_round

    def look(self, now: int) -> list[Call]:
        """Begins a look, and returns the calls to try again."""
        self._look_at, self._looked_round = now + LOOK_PAUSE_MS, self._asked_round
        waits = self._idle()
        for wait in waits:
            wait.is_idle = False
        return [wait.call for wait in waits]

    def next_deadline(self) -> int | None:
        """When `look` is due next, in milliseconds."""
        return self._look_at if self._waits else None

    def report(self, now: int, channel: grpc.Channel | None) -> None:
        """Sends the waits if there is news. `channel` is the session's. No stream is opened before the first wait."""
        if self._stream and (self._stream.channel is not channel or self._stream.has_failed):
            self.close()
        if self._stream is None:
            if channel is None or not self._waits or now < self._open_at:
                return
            self._stream, self._open_at = _Stream(channel, self._heard), now + STREAM_PAUSE_MS
        waits = self._idle()
        timeless = pb.ReportWaitsRequest(participant=self._name, round=self._looked_round, waits=map(self._shown, waits))
        if timeless != self._sent:
            self._sent, report = timeless, pb.ReportWaitsRequest()
            report.CopyFrom(timeless)
            for shown, wait in zip(report.waits, waits, strict=True):
                shown.waited.FromMilliseconds(now - wait.since)
            self._stream.send(report)

    def close(self) -> None:
        """Ends the stream, which withdraws the waits. The branches go on waiting."""
        if self._stream:
            self._stream.send(None)
        self._stream = self._sent = None
        self._asked_round = self._looked_round = 0

    def _idle(self) -> list[_Wait]:
        return [wait for wait in self._waits.values() if wait.is_idle]

    def _shown(self, wait: _Wait) -> pb.LockWait:
        holders = wait.blocked.by[:MAX_BLOCKERS]
        return pb.LockWait(
            id=wait.id,
            waiter=pb.LockOwner(transaction_id=self._machine.transaction_id(wait.call.xid)),
            blockers=[pb.LockOwner(transaction_id=cut(id, MAX_ID_BYTES), prepared=True) for id in holders],
            table=cut(wait.blocked.table, MAX_TABLE_BYTES),
            cancellable=True,
        )

    def _heard(self, stream: _Stream, frame: pb.ReportWaitsResponse) -> None:
        """Called in the stream's thread."""

        def take() -> None:
            if stream is self._stream:
                self._asked_round = max(self._asked_round, frame.round)
                cancels = {cancel.id: cancel for cancel in frame.cancel}
                for wait in self._waits.values():
                    wait.cancel = cancels.get(wait.id, wait.cancel)

        self._post(take)


class _Stream:
    """One call of ReportWaits, with a thread that reads it."""

    def __init__(self, channel: grpc.Channel, heard: Callable[[_Stream, pb.ReportWaitsResponse], None]) -> None:
        self.channel, self.has_failed = channel, False
        self._outgoing: queue.SimpleQueue[pb.ReportWaitsRequest | None] = queue.SimpleQueue()
        threading.Thread(target=self._run, args=(heard,), name="covenant-waits", daemon=True).start()

    def send(self, report: pb.ReportWaitsRequest | None) -> None:
        """Replaces the report that has not been sent yet. None ends the stream."""
        with suppress(queue.Empty):
            self._outgoing.get_nowait()
        self._outgoing.put(report)

    def _run(self, heard: Callable[[_Stream, pb.ReportWaitsResponse], None]) -> None:
        try:
            for frame in LockServiceStub(self.channel).ReportWaits(self._reports()):
                heard(self, frame)
        except (grpc.RpcError, ValueError) as error:
            # grpcio raises ValueError if the channel is closed.
            log.debug("the reports of lock waits are interrupted: %s", error)
        self.has_failed = True

    def _reports(self) -> Iterator[pb.ReportWaitsRequest]:
        while (report := self._outgoing.get()) is not None:
            yield report
