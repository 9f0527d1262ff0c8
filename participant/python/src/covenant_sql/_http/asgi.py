"""Defines the ASGI middleware."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from covenant_client.waiting import ASYNCIO

from .._core.branch.current import without_leftover
from .._core.protocol.formats import CONTEXT_HEADER, RECEIPT_HEADER
from ..runner import AsyncCovenant, Covenant
from .serving import Refusal, Served

_Message = MutableMapping[str, Any]
_Receive = Callable[[], Awaitable[_Message]]
_Send = Callable[[_Message], Awaitable[None]]
_CONTEXT, _RECEIPT = CONTEXT_HEADER.encode(), RECEIPT_HEADER.encode()


class Middleware:
    """Runs each request that has a context inside its caller's transaction. Other requests pass untouched.

    The handler gets the transaction from `covenant.current()`. Give an `AsyncCovenant` for coroutine handlers, and a
    `Covenant` for blocking handlers that the framework runs in threads. A status of 2xx prepares the work before the first
    byte of the response, and any other status or an exception rolls it back.
    """

    def __init__(self, app: Callable[[Any, _Receive, _Send], Awaitable[None]], covenant: Covenant | AsyncCovenant) -> None:
        self.app, self._covenant = app, covenant

    async def __call__(self, scope: _Message, receive: _Receive, send: _Send) -> None:
        """Serves one request."""
        contexts = [value for name, value in scope["headers"] if name.lower() == _CONTEXT] if scope["type"] == "http" else []
        if not contexts:
            with without_leftover():
                await self.app(scope, receive, send)
            return
        served, is_replaced = Served(self._covenant, b",".join(contexts).decode("latin-1"), ASYNCIO), False
        if refusal := await served.begin():
            await _refuse(send, refusal)
            return

        async def send_after_prepare(message: _Message) -> None:
            nonlocal is_replaced
            if message["type"] == "http.response.start" and not served.has_ended:
                given = list(message.get("headers", ()))
                headers = [header for header in given if header[0].lower() != _RECEIPT]
                result = await served.respond(message["status"], has_receipt=len(headers) != len(given))
                if isinstance(result, Refusal):
                    is_replaced = True
                    await _refuse(send, result)
                    return
                message = {**message, "headers": [*headers, (_RECEIPT, result.encode())] if result else headers}
            if not is_replaced:
                await send(message)

        entry = served.transaction._make_current()
        try:
            await self.app(scope, receive, send_after_prepare)
        except BaseException as error:
            if not (refusal := await served.abandon(error)):
                raise
            await _refuse(send, refusal)
        else:
            await served.abandon(None)
        finally:
            entry.leave()


async def _refuse(send: _Send, refusal: Refusal) -> None:
    headers = [(name.encode(), value.encode()) for name, value in refusal.headers()]
    await send({"type": "http.response.start", "status": refusal.status.value, "headers": headers})
    await send({"type": "http.response.body", "body": refusal.body})
