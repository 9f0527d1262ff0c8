"""Defines the transports of httpx that send the context and collect the receipt."""

from __future__ import annotations

import copy
from collections.abc import AsyncIterator, Iterator
from typing import TypeVar

import httpx

from covenant_client.waiting import ASYNCIO, BLOCKING, block

from .._core.protocol.formats import CONTEXT_HEADER, RECEIPT_HEADER
from .._versions import check
from ..errors import Aborted, Misuse
from ..transaction import BaseTransaction, Call, _of_block

check("httpx")

_REDIRECTED = "covenant_redirected"
_Self = TypeVar("_Self", bound="_Carrier")


class _Carrier:
    """Finds the transaction of a request."""

    _allow_outside = False
    _bound: BaseTransaction | None = None

    def bound_to(self: _Self, transaction: BaseTransaction) -> _Self:
        """A transport whose requests belong to `transaction` in any thread. It shares this one's connections.

        If it is made or used in the block of a nested transaction, its requests belong to that child.
        """
        bound = copy.copy(self)
        bound._bound = transaction._here()
        return bound

    def _transaction(self) -> BaseTransaction | None:
        transaction = self._bound or _of_block()
        if not transaction and not self._allow_outside:
            why = "the request was not sent, because no transaction is open in this thread or task"
            way_out = "use transport.bound_to(tx) in other threads, or give allow_outside=True to send it without one"
            raise Misuse("NO_TRANSACTION", f"{why}; {way_out}")
        return transaction


class Transport(_Carrier, httpx.BaseTransport):
    """Wraps `inner`, which is an `httpx.HTTPTransport()` by default. Settings for TLS and proxies belong there.

    A service's work joins the transaction when its successful response has been read to its end. After any other response
    or an error, the transaction can go on and repeat the call.

    A request without a transaction raises `Misuse`. With `allow_outside` it is sent untouched, and takes effect by itself.
    """

    def __init__(self, inner: httpx.BaseTransport | None = None, *, allow_outside: bool = False) -> None:
        self._allow_outside = allow_outside
        self._inner = inner or httpx.HTTPTransport()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Sends one request."""
        if not (transaction := self._transaction()):
            return self._inner.handle_request(request)
        _refuse_redirect(request)
        call = block(transaction._call(BLOCKING, request.url.host + request.url.path))
        try:
            return _watched(call, request, self._inner.handle_request(_with_context(request, call)))
        except BaseException:
            call.drop()
            raise

    def close(self) -> None:
        """Closes the inner transport, unless this one only shares it."""
        if not self._bound:
            self._inner.close()


class AsyncTransport(_Carrier, httpx.AsyncBaseTransport):
    """`Transport` for an `httpx.AsyncClient`."""

    def __init__(self, inner: httpx.AsyncBaseTransport | None = None, *, allow_outside: bool = False) -> None:
        self._allow_outside = allow_outside
        self._inner = inner or httpx.AsyncHTTPTransport()

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Sends one request."""
        if not (transaction := self._transaction()):
            return await self._inner.handle_async_request(request)
        _refuse_redirect(request)
        call = await transaction._call(ASYNCIO, request.url.host + request.url.path)
        try:
            return _watched(call, request, await self._inner.handle_async_request(_with_context(request, call)))
        except BaseException:
            call.drop()
            raise

    async def aclose(self) -> None:
        """Closes the inner transport, unless this one only shares it."""
        if not self._bound:
            await self._inner.aclose()


def _refuse_redirect(request: httpx.Request) -> None:
    # A client that follows a redirect copies the extensions of the first request into a new one.
    if request.extensions.get(_REDIRECTED, id(request)) != id(request):
        raise httpx.TooManyRedirects("a call in a transaction follows no redirect; call the final URL", request=request)


def _with_context(request: httpx.Request, call: Call) -> httpx.Request:
    """A copy, so that the application can send its request again, also outside the transaction."""
    headers = request.headers.copy()
    headers[CONTEXT_HEADER] = call.context
    return httpx.Request(request.method, request.url, headers=headers, stream=request.stream, extensions=request.extensions)


def _watched(call: Call, request: httpx.Request, response: httpx.Response) -> httpx.Response:
    if response.has_redirect_location:
        request.extensions = {**request.extensions, _REDIRECTED: id(request)}
    body = _Body(call, response)
    return httpx.Response(response.status_code, headers=response.headers, stream=body, extensions=response.extensions)


class _Body(httpx.SyncByteStream, httpx.AsyncByteStream):
    """Ends the call as the last thing that httpx does, so that a call that raises has never joined the transaction."""

    def __init__(self, call: Call, response: httpx.Response) -> None:
        self._call, self._stream, self._is_success = call, response.stream, response.is_success
        self._receipt, self._is_complete = response.headers.get(RECEIPT_HEADER), False

    def __iter__(self) -> Iterator[bytes]:
        assert isinstance(self._stream, httpx.SyncByteStream)
        try:
            yield from self._stream
        except GeneratorExit:
            # The application has stopped reading, which is no error that it would see.
            raise
        except BaseException:
            self._call.drop(self._receipt)
            raise
        self._is_complete = True

    async def __aiter__(self) -> AsyncIterator[bytes]:
        assert isinstance(self._stream, httpx.AsyncByteStream)
        try:
            async for chunk in self._stream:
                yield chunk
        except GeneratorExit:
            raise
        except BaseException:
            self._call.drop(self._receipt)
            raise
        self._is_complete = True

    def close(self) -> None:
        assert isinstance(self._stream, httpx.SyncByteStream)
        try:
            self._stream.close()
            self._end()
        finally:
            self._call.drop(self._receipt)

    async def aclose(self) -> None:
        assert isinstance(self._stream, httpx.AsyncByteStream)
        try:
            await self._stream.aclose()
            self._end()
        finally:
            self._call.drop(self._receipt)

    def _end(self) -> None:
        if self._is_complete and self._is_success:
            self._call.accept(self._receipt)
        elif self._is_success and not self._call._core.has_dropped(self._call._child):
            # The application has seen a success and no error, so it probably counts on the service's work.
            why = (
                "the body of a service's successful response was not read to its end, so its work is missing; read all of it"
            )
            self._call._core.state.fail(Aborted("RESPONSE_UNREAD", why))
