"""One session with a coordinator: a connection, Hello and Welcome, then two streams of frames (section 8).

A session has its own thread, which connects and reads. It tags all that it puts into the input queue with the session,
so that the loop can ignore the frames of a dropped one.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import grpc
from covenant.v1 import participant_pb2 as pb
from covenant.v1 import participant_pb2_grpc

from covenant_base.dialer import KEEP_ALIVE_MS, Dialer
from covenant_base.history import Answerer, LookUp

MAX_WAITING_FRAMES = 1_024
"""The maximum number of unsent frames. Beyond it the participant drops the session and joins again."""


class Session:
    """One session, from connecting until it ends."""

    def __init__(
        self,
        dialer: Dialer,
        hello: pb.Hello,
        inputs: queue.Queue[tuple[Session | None, Any]],
        look_up: LookUp,
        keep_alive_ms: int = KEEP_ALIVE_MS,
    ) -> None:
        """Begins to connect. `inputs` gets each frame, and finally a string that says why the session ended."""
        self._inputs, self._name, self._look_up = inputs, hello.name, look_up
        self._channel: grpc.Channel | None = None
        self._closed = False
        self._outgoing: queue.SimpleQueue[pb.JoinRequest | None] = queue.SimpleQueue()
        self._outgoing.put(pb.JoinRequest(hello=hello, confirms_aborts=True))
        self._thread = threading.Thread(target=self._run, args=(dialer, keep_alive_ms), name="covenant-session", daemon=True)
        self._thread.start()

    @property
    def channel(self) -> grpc.Channel | None:
        """The connection, once it is made."""
        return self._channel

    def send(self, frame: pb.JoinRequest) -> bool:
        """Queues a frame; False if the queue is full because the coordinator is not reading."""
        if self._outgoing.qsize() >= MAX_WAITING_FRAMES:
            return False
        self._outgoing.put(frame)
        return True

    def close(self, linger_s: float = 0.0) -> None:
        """Ends the session, after waiting up to `linger_s` for the queued frames to be sent."""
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
                self._read(self._channel)
            why = "the coordinator ended the session"
        except grpc.RpcError as error:
            why = f"{error.code().name}: {error.details()}" if isinstance(error, grpc.Call) else str(error)
        except (ValueError, OSError) as error:
            # Connecting failed, or the channel was closed before it was used.
            why = str(error)
        self._inputs.put((self, why))

    def _read(self, channel: grpc.Channel) -> None:
        with closing(Answerer(self._name, channel, self._look_up)) as answerer:
            for frame in participant_pb2_grpc.ParticipantServiceStub(channel).Join(self._frames()):
                self._inputs.put((self, frame))
                answerer.ask(frame.questions)

    def _frames(self) -> Iterator[pb.JoinRequest]:
        while (frame := self._outgoing.get()) is not None:
            yield frame
