"""Gives the calls to blocking code and to asyncio."""

from __future__ import annotations

from covenant.v1.saga_pb2 import Saga, SagaDefinition
from covenant.v1.types_pb2 import TraceContext

from covenant_base.credentials import Credentials

from .calls import Calls
from .values import Outcome, Transaction
from .waiting import ASYNCIO, BLOCKING, block

TIMEOUT_S = 10.0
"""How long a call is repeated by default."""


class Client:
    """A client of the coordinator at http://HOST:PORT or https://HOST:PORT. Threads may share it.

    For a cluster, give its addresses separated by commas. Credentials default to the environment. Nothing is sent before the
    first call. Each call is repeated until it has an answer or its `timeout` in seconds ends. An argument that is out of
    bounds raises `ValueError`, and nothing is sent.
    """

    def __init__(self, coordinator: str, credentials: Credentials | None = None) -> None:
        self._calls = Calls(coordinator, credentials)

    def execute(self, transaction: Transaction, *, timeout: float = TIMEOUT_S) -> Outcome:
        """Runs the transaction. If its id is known, waits for that run or returns its outcome.

        A `CallError` means that no send of this call ran anything. An interrupt aborts nothing.
        """
        return block(self._calls.execute(BLOCKING, transaction, timeout))

    def get(self, id: str, *, created: int | None = None, timeout: float = TIMEOUT_S) -> Outcome:
        """Looks up an id without waiting for a decision. With `created`, `Expired` can be told from `NotFound`."""
        return block(self._calls.get(BLOCKING, id, created, timeout))

    def abort(self, id: str, *, created: int | None = None, timeout: float = TIMEOUT_S) -> Outcome:
        """Aborts an undecided transaction, and returns its outcome: `Committed` if the commit was decided first.

        With `created`, an id that never ran is fenced against a send that is still under way.
        """
        return block(self._calls.abort(BLOCKING, id, created, timeout))

    def start_saga(
        self,
        id: str,
        definition: SagaDefinition,
        *,
        created: int | None = None,
        trace: TraceContext | None = None,
        timeout: float = TIMEOUT_S,
    ) -> Saga:
        """Starts a saga, or returns its state if its id is known.

        `created` is when the id was first used, in milliseconds since the Unix epoch; the default is now. After
        `Unanswered` the saga may have started: call again with the same id, definition and `created`.
        """
        return block(self._calls.start_saga(BLOCKING, id, definition, created, trace, timeout))

    def get_saga(self, id: str, *, timeout: float = TIMEOUT_S) -> Saga:
        """Returns a saga's state. Raises `Refused` with the code NOT_FOUND if it never started or is no longer retained."""
        return block(self._calls.get_saga(BLOCKING, id, timeout))

    def wait_for_saga(self, id: str, *, timeout: float = TIMEOUT_S) -> Saga:
        """Returns a saga once it is COMPLETED, COMPENSATED or STUCK, or else in the state that it has after `timeout`."""
        return block(self._calls.wait_for_saga(BLOCKING, id, timeout))

    def cancel_saga(self, id: str, reason: str = "", *, timeout: float = TIMEOUT_S) -> Saga:
        """Makes a saga compensate. Raises `Refused` once its pivot may have taken effect."""
        return block(self._calls.cancel_saga(BLOCKING, id, reason, timeout))

    def close(self) -> None:
        """Closes the connection once its calls have ended. A later call makes a new one."""
        self._calls.link.close()


class AsyncClient:
    """`Client` for asyncio. Cancelling a call aborts nothing."""

    def __init__(self, coordinator: str, credentials: Credentials | None = None) -> None:
        self._calls = Calls(coordinator, credentials)

    async def execute(self, transaction: Transaction, *, timeout: float = TIMEOUT_S) -> Outcome:
        """As `Client.execute`."""
        return await self._calls.execute(ASYNCIO, transaction, timeout)

    async def get(self, id: str, *, created: int | None = None, timeout: float = TIMEOUT_S) -> Outcome:
        """As `Client.get`."""
        return await self._calls.get(ASYNCIO, id, created, timeout)

    async def abort(self, id: str, *, created: int | None = None, timeout: float = TIMEOUT_S) -> Outcome:
        """As `Client.abort`."""
        return await self._calls.abort(ASYNCIO, id, created, timeout)

    async def start_saga(
        self,
        id: str,
        definition: SagaDefinition,
        *,
        created: int | None = None,
        trace: TraceContext | None = None,
        timeout: float = TIMEOUT_S,
    ) -> Saga:
        """As `Client.start_saga`."""
        return await self._calls.start_saga(ASYNCIO, id, definition, created, trace, timeout)

    async def get_saga(self, id: str, *, timeout: float = TIMEOUT_S) -> Saga:
        """As `Client.get_saga`."""
        return await self._calls.get_saga(ASYNCIO, id, timeout)

    async def wait_for_saga(self, id: str, *, timeout: float = TIMEOUT_S) -> Saga:
        """As `Client.wait_for_saga`."""
        return await self._calls.wait_for_saga(ASYNCIO, id, timeout)

    async def cancel_saga(self, id: str, reason: str = "", *, timeout: float = TIMEOUT_S) -> Saga:
        """As `Client.cancel_saga`."""
        return await self._calls.cancel_saga(ASYNCIO, id, reason, timeout)

    def close(self) -> None:
        """As `Client.close`. It does not wait."""
        self._calls.link.close()
