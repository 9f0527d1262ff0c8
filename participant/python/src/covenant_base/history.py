"""Answers the coordinator's questions about the ids that are remembered here (history.proto).

A coordinator whose log was lost or restored learns from the answers how far its sagas had come.
"""

from __future__ import annotations

import logging
import queue
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TypeAlias

import grpc
from covenant.v1 import history_pb2 as pb
from covenant.v1.history_pb2_grpc import HistoryServiceStub

from .callbacks import describe
from .limits import cut

MAX_QUESTIONS = 256
"""The maximum number of waiting questions. The coordinator has no more than this outstanding."""
MAX_ERROR_BYTES = 256
"""The maximum length of the reason why there is no answer."""
SEND_TIMEOUT_S = 10
"""How long the coordinator may take to accept an answer."""

LookUp: TypeAlias = Callable[[pb.HistoryQuestion], Iterable[pb.HistoryRecord]]

log = logging.getLogger(__name__)


class Answerer:
    """Answers on one session's channel, in its own thread, so that a slow look-up delays no other work."""

    def __init__(self, name: str, channel: grpc.Channel, look_up: LookUp) -> None:
        self._name, self._stub, self._look_up = name, HistoryServiceStub(channel), look_up
        self._questions: queue.SimpleQueue[pb.HistoryQuestion | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="covenant-history", daemon=True)
        self._closed = False

    def ask(self, questions: Iterable[pb.HistoryQuestion]) -> None:
        """Queues the questions of a frame. Those beyond the bound get no answer, which the coordinator reports."""
        for question in questions:
            if self._thread.ident is None:
                self._thread.start()
            if self._questions.qsize() < MAX_QUESTIONS:
                self._questions.put(question)

    def close(self) -> None:
        """Abandons the questions that still wait."""
        self._closed = True
        self._questions.put(None)

    def _run(self) -> None:
        while (question := self._questions.get()) is not None and not self._closed:
            answer = pb.AnswerHistoryRequest(participant=self._name, number=question.number)
            try:
                # A list first: part of the records would pass for all of them.
                answer.records.extend(list(self._look_up(question)))
            except BaseException as error:
                log.warning("cannot tell the coordinator which ids begin with %r: %s", question.prefix, describe(error))
                answer.error = cut(describe(error), MAX_ERROR_BYTES)
            # The coordinator asks again when it needs to. grpcio raises ValueError if the channel is closed.
            with suppress(grpc.RpcError, ValueError):
                self._stub.AnswerHistory(answer, timeout=SEND_TIMEOUT_S)
