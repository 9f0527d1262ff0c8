"""Implements each call of the caller's side once, for both `Client` and `AsyncClient`."""

from __future__ import annotations

import time
from contextlib import suppress

import grpc
from covenant.v1 import event_pb2, saga_pb2, types_pb2
from covenant.v1 import transaction_pb2 as pb

from covenant_base.credentials import Credentials

from .errors import CallError, NeverSent, Unanswered
from .link import Link, Open, backoff_s, check_timeout
from .values import Aborted, Committed, InProgress, Outcome, Transaction, Unknown, check_id, outcome_of, timestamp, unix_now
from .waiting import Waiter

LAST_LOOK_S = 0.5
"""How much of Execute's timeout is kept to ask for the outcome, if no send was answered."""
MAX_DEFINITION_BYTES = 32 << 10
"""The largest encoded definition of a saga."""

_EXECUTE = "TransactionService/Execute"
_SETTLED = (saga_pb2.SAGA_STATE_COMPLETED, saga_pb2.SAGA_STATE_COMPENSATED, saga_pb2.SAGA_STATE_STUCK)


class Calls:
    """The calls to one coordinator. `Client` documents them."""

    def __init__(self, coordinator: str, credentials: Credentials | None) -> None:
        self.link, self._has_feed = Link(coordinator, credentials), False

    async def execute(self, io: Waiter, transaction: Transaction, timeout: float) -> Outcome:
        """Raises only if no send can have run."""
        check_timeout(timeout)
        request, began = transaction.to_request(), time.monotonic()
        # An older coordinator would commit without the events, because protobuf ignores unknown fields.
        if request.events and not self._has_feed:
            try:
                await self.link.ask(
                    io, "EventService/GetFeed", event_pb2.GetFeedRequest(), event_pb2.GetFeedResponse, timeout
                )
            except Unanswered as error:
                raise NeverSent(f"{self.link} did not say whether it publishes events, so nothing was sent") from error
            self._has_feed = True
        if (left := timeout - (time.monotonic() - began)) <= 0:
            raise NeverSent(f"{self.link} answered too slowly, so nothing was sent")
        last_look = min(LAST_LOOK_S, left / 8)
        metadata = (("covenant-presumption", "commit"),) if transaction.presume_commit else ()
        ended = await self.link.persist(io, _EXECUTE, request, pb.ExecuteResponse, left - last_look, metadata)
        if not isinstance(ended, Open):
            return outcome_of(ended.transaction)
        # After ALREADY_EXISTS the id's outcome is that of other content.
        if not ended.refusal or ended.refusal.code is not grpc.StatusCode.ALREADY_EXISTS:
            with suppress(CallError):
                seen = await self.get(io, transaction.id, transaction.created, last_look / 2)
                if isinstance(seen, InProgress):
                    return seen
                if isinstance(seen, Committed | Aborted):
                    # A lookup does not compare the content, so only the request itself shows that this is its outcome.
                    request.wait = pb.WAIT_DECIDED
                    return _outcome(await self.link.persist(io, _EXECUTE, request, pb.ExecuteResponse, last_look / 2))
        return _outcome(ended)

    async def get(self, io: Waiter, id: str, created: int | None, timeout: float) -> Outcome:
        """Looks up an id."""
        check_id("the transaction id", id)
        request = pb.GetTransactionRequest(transaction_id=id, created=timestamp(created))
        try:
            answer = await self.link.ask(
                io, "TransactionService/GetTransaction", request, pb.GetTransactionResponse, timeout
            )
        except Unanswered as error:
            return Unknown(types_pb2.Transaction(), str(error))
        return outcome_of(answer.transaction)

    async def abort(self, io: Waiter, id: str, created: int | None, timeout: float) -> Outcome:
        """Aborts or fences an id."""
        check_id("the transaction id", id)
        method, request = (
            "TransactionService/AbortTransaction",
            pb.AbortTransactionRequest(transaction_id=id, created=timestamp(created)),
        )
        return _outcome(await self.link.persist(io, method, request, pb.AbortTransactionResponse, timeout))

    async def start_saga(
        self,
        io: Waiter,
        id: str,
        definition: saga_pb2.SagaDefinition,
        created: int | None,
        trace: types_pb2.TraceContext | None,
        timeout: float,
    ) -> saga_pb2.Saga:
        """Starts a saga."""
        check_id("the saga id", id)
        if definition.ByteSize() > MAX_DEFINITION_BYTES:
            raise ValueError(f"the definition has {definition.ByteSize()} bytes; give at most {MAX_DEFINITION_BYTES}")
        at = timestamp(unix_now() if created is None else created)
        request = saga_pb2.StartSagaRequest(saga_id=id, created=at, definition=definition, trace=trace)
        return (await self.link.order(io, "SagaService/StartSaga", request, saga_pb2.StartSagaResponse, timeout)).saga

    async def get_saga(self, io: Waiter, id: str, timeout: float) -> saga_pb2.Saga:
        """Looks up a saga."""
        check_id("the saga id", id)
        request = saga_pb2.GetSagaRequest(saga_id=id)
        return (await self.link.ask(io, "SagaService/GetSaga", request, saga_pb2.GetSagaResponse, timeout)).saga

    async def wait_for_saga(self, io: Waiter, id: str, timeout: float) -> saga_pb2.Saga:
        """Polls, because a watch would have to be opened again after every takeover."""
        until, polls = time.monotonic() + timeout, 1
        saga = await self.get_saga(io, id, timeout)
        while saga.state not in _SETTLED and (left := until - time.monotonic()) > 0:
            await io.sleep(min(left, backoff_s(polls)))
            saga, polls = await self.get_saga(io, id, max(LAST_LOOK_S, until - time.monotonic())), polls + 1
        return saga

    async def cancel_saga(self, io: Waiter, id: str, reason: str, timeout: float) -> saga_pb2.Saga:
        """Cancels a saga."""
        check_id("the saga id", id)
        request = saga_pb2.CancelSagaRequest(saga_id=id, reason=reason)
        return (await self.link.order(io, "SagaService/CancelSaga", request, saga_pb2.CancelSagaResponse, timeout)).saga


def _outcome(ended: pb.ExecuteResponse | pb.AbortTransactionResponse | Open) -> Outcome:
    return Unknown(types_pb2.Transaction(), ended.why) if isinstance(ended, Open) else outcome_of(ended.transaction)
