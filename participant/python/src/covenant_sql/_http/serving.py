"""Holds what the ASGI and the WSGI middleware share: a request's part of its caller's transaction."""

from __future__ import annotations

from contextlib import suppress
from http import HTTPStatus
from typing import NamedTuple

from covenant_client.waiting import Waiter

from .._core.branch.state import log
from ..errors import Aborted, Conflict, Deadlock, Error
from ..runner import AsyncCovenant, Covenant


class Refusal(NamedTuple):
    """The response that replaces the handler's. It has only the error's code, because the message may quote data."""

    status: HTTPStatus
    body: bytes

    def headers(self) -> list[tuple[str, str]]:
        return [("content-type", "text/plain"), ("content-length", str(len(self.body)))]


class Served:
    """One request with a context."""

    def __init__(self, covenant: Covenant | AsyncCovenant, context: str, io: Waiter) -> None:
        self.transaction, self._context, self._io = covenant.join(context), context, io
        self._core, self.has_ended = self.transaction._core, False

    async def begin(self) -> Refusal | None:
        try:
            await self._core.join(self._io, self._context)
        except Error as error:
            is_callers = error.code in ("BAD_CONTEXT", "OTHER_LOG", "DEADLINE_EXCEEDED")
            return _refusal(error, HTTPStatus.BAD_REQUEST if is_callers else HTTPStatus.SERVICE_UNAVAILABLE)
        return None

    async def respond(self, status: int, has_receipt: bool) -> str | Refusal | None:
        """Ends the work before the first byte of the response. It gives the receipt, or None if `status` is no success."""
        self.has_ended = True
        if has_receipt and 200 <= status < 300:
            # Replacing that receipt would drop its work without the caller knowing.
            twice = Aborted(
                "JOINED_TWICE", "the response has a receipt already; apply the middleware once, and forward no context"
            )
            await self._roll_back(twice)
            return _refusal(twice, HTTPStatus.INTERNAL_SERVER_ERROR)
        if not 200 <= status < 300:
            await self._roll_back(Aborted("HANDLER_FAILED", f"the handler answered {status}"))
            return None
        try:
            await self._core.end(self._io, None)
        except Exception as error:
            return _refusal(error, HTTPStatus.CONFLICT if isinstance(error, Conflict) else HTTPStatus.INTERNAL_SERVER_ERROR)
        return self.transaction.receipt

    async def _roll_back(self, why: Aborted) -> None:
        # The response is a failure already, and the caller asks the coordinator about a deadlock.
        with suppress(Deadlock):
            await self._core.end(self._io, why)

    async def abandon(self, error: BaseException | None) -> Refusal | None:
        """Rolls back, unless the response has begun. It gives a response if the handler's error was a conflict."""
        if not self.has_ended:
            self.has_ended = True
            try:
                await self._core.end(self._io, error or Aborted("HANDLER_FAILED", "the handler did not answer"))
            except Error as explained:
                error = explained
            if isinstance(error, Conflict):
                return _refusal(error, HTTPStatus.CONFLICT)
        return None


def _refusal(error: Exception, status: HTTPStatus) -> Refusal:
    log.warning("a request in a transaction is answered with %d: %s", status, error)
    return Refusal(status, f"covenant: {error.code if isinstance(error, Error) else 'HANDLER_FAILED'}\n".encode())
