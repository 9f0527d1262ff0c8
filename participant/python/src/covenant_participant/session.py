"""One session with a coordinator: a connection, Hello and Welcome, then two streams of frames (section 8).

It has a thread of its own that dials and reads. What it says, it puts into a queue together with itself, so that the frames
of a session that was dropped can be told from those of the one that is up.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Iterator
from typing import Any

import grpc
from covenant.v1 import participant_pb2 as pb
from covenant.v1 import participant_pb2_grpc

from .wire import MAX_FRAME_BYTES

KEEP_ALIVE_MS = 2_000
"""How often a silent connection is asked for a sign of life."""
SLOW_KEEP_ALIVE_MS = 330_000
"""The interval after a server or proxy has complained of too many pings: gRPC's default permits one in five minutes."""
KEEP_ALIVE_TIMEOUT_MS = 3_000
"""How long that sign may take before the session is dead."""
MAX_WAITING_FRAMES = 1_024
"""The frames that may wait for a coordinator that takes none; past it the session is cut, and joined again."""

_OPTIONS = [
    ("grpc.keepalive_timeout_ms", KEEP_ALIVE_TIMEOUT_MS),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_receive_message_length", MAX_FRAME_BYTES),
    # A session is one connection: another one must not share it, nor outlive it.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_retries", 0),
]


def open_channel(target: str, keep_alive_ms: int) -> grpc.Channel:
    """A connection to HOST:PORT for one session."""
    return grpc.insecure_channel(target, options=[*_OPTIONS, ("grpc.keepalive_time_ms", keep_alive_ms)])


class Session:
    """A session that is dialled, up, or over."""

    def __init__(
        self,
        target: str,
        hello: pb.Hello,
        inputs: queue.Queue[tuple[Session | None, Any]],
        keep_alive_ms: int = KEEP_ALIVE_MS,
    ) -> None:
        """Begins to dial `target`, HOST:PORT; `inputs` gets frames, and at the end why it ended."""
        self._inputs = inputs
        self._channel = open_channel(target, keep_alive_ms)
        self._outgoing: queue.SimpleQueue[pb.JoinRequest | None] = queue.SimpleQueue()
        self._outgoing.put(pb.JoinRequest(hello=hello, confirms_aborts=True))
        self._thread = threading.Thread(target=self._run, name="covenant-session", daemon=True)
        self._thread.start()

    def send(self, frame: pb.JoinRequest) -> bool:
        """Hands over a frame; False if the coordinator takes none."""
        if self._outgoing.qsize() >= MAX_WAITING_FRAMES:
            return False
        self._outgoing.put(frame)
        return True

    def close(self, linger_s: float = 0.0) -> None:
        """Ends the session; what was handed over has so long to leave."""
        self._outgoing.put(None)
        if linger_s:
            self._thread.join(linger_s)
        self._channel.close()

    def _run(self) -> None:
        try:
            stub = participant_pb2_grpc.ParticipantServiceStub(self._channel)
            for frame in stub.Join(self._frames()):
                self._inputs.put((self, frame))
            why = "the coordinator ended the session"
        except grpc.RpcError as error:
            why = f"{error.code().name}: {error.details()}" if isinstance(error, grpc.Call) else str(error)
        except ValueError as error:
            # The channel was closed before it was used.
            why = str(error)
        self._inputs.put((self, why))

    def _frames(self) -> Iterator[pb.JoinRequest]:
        while (frame := self._outgoing.get()) is not None:
            yield frame
