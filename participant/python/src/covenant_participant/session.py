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

from .dialer import KEEP_ALIVE_MS, Dialer

MAX_WAITING_FRAMES = 1_024
"""The frames that may wait for a coordinator that takes none; past it the session is cut, and joined again."""


class Session:
    """A session that is dialled, up, or over."""

    def __init__(
        self,
        dialer: Dialer,
        hello: pb.Hello,
        inputs: queue.Queue[tuple[Session | None, Any]],
        keep_alive_ms: int = KEEP_ALIVE_MS,
    ) -> None:
        """Begins to dial; `inputs` gets frames, and at the end why it ended."""
        self._inputs = inputs
        self._channel: grpc.Channel | None = None
        self._closed = False
        self._outgoing: queue.SimpleQueue[pb.JoinRequest | None] = queue.SimpleQueue()
        self._outgoing.put(pb.JoinRequest(hello=hello, confirms_aborts=True))
        self._thread = threading.Thread(target=self._run, args=(dialer, keep_alive_ms), name="covenant-session", daemon=True)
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
        self._closed = True
        if self._channel:
            self._channel.close()

    def _run(self, dialer: Dialer, keep_alive_ms: int) -> None:
        try:
            with dialer.connect(keep_alive_ms) as self._channel:
                if self._closed:
                    return
                for frame in participant_pb2_grpc.ParticipantServiceStub(self._channel).Join(self._frames()):
                    self._inputs.put((self, frame))
            why = "the coordinator ended the session"
        except grpc.RpcError as error:
            why = f"{error.code().name}: {error.details()}" if isinstance(error, grpc.Call) else str(error)
        except (ValueError, OSError) as error:
            # The dial failed, or the channel was closed before it was used.
            why = str(error)
        self._inputs.put((self, why))

    def _frames(self) -> Iterator[pb.JoinRequest]:
        while (frame := self._outgoing.get()) is not None:
            yield frame
