"""Defines the WSGI middleware."""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from covenant_client.waiting import BLOCKING, block

from .._core.protocol.formats import RECEIPT_HEADER
from ..runner import Covenant
from .serving import Refusal, Served

_Headers = list[tuple[str, str]]
_Write = Callable[[bytes], object]
_App = Callable[[dict[str, Any], Any], Iterable[bytes]]


class Middleware:
    """Runs each request that has a context inside its caller's transaction. Other requests pass untouched.

    The handler gets the transaction from `covenant.current()`. A status of 2xx prepares the work before the first byte of
    the response, and any other status or an exception rolls it back.
    """

    def __init__(self, app: _App, covenant: Covenant) -> None:
        self.app, self._covenant = app, covenant

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., _Write]) -> Iterable[bytes]:
        """Serves one request."""
        if (context := environ.get("HTTP_COVENANT_CONTEXT")) is None:
            return self.app(environ, start_response)
        return _Response(Served(self._covenant, context, BLOCKING), start_response).run(self.app, environ)


class _Response:
    """Holds the status and the headers back until the first byte, because an application may work until then."""

    def __init__(self, served: Served, start_response: Callable[..., _Write]) -> None:
        self._served, self._start_response = served, start_response
        # The server's thread goes on to other requests, so the transaction is current only in a copy of its context.
        self._context = contextvars.copy_context()
        self._context.run(served.transaction._make_current)
        self._head: tuple[str, _Headers] | None = None
        self._server_write: _Write | None = None
        self._refusal: Refusal | None = None
        self._body: Iterable[bytes] = ()
        self._chunks: Iterator[bytes] = iter(())
        self._first = b""

    def run(self, app: _App, environ: dict[str, Any]) -> Iterable[bytes]:
        self._refusal = block(self._served.begin())
        try:
            if not self._refusal:
                self._context.run(self._run_to_first_byte, app, environ)
        except BaseException as error:
            try:
                self._refusal = block(self._served.abandon(error))
            finally:
                self.close()
            if not self._refusal:
                raise
        if not self._refusal:
            return self
        self.close()
        self._start_response(f"{self._refusal.status.value} {self._refusal.status.phrase}", self._refusal.headers())
        return [self._refusal.body]

    def _run_to_first_byte(self, app: _App, environ: dict[str, Any]) -> None:
        self._body = app(environ, self._start)
        self._chunks = iter(self._body)
        self._first = next(filter(None, self._chunks), b"")
        self._send_head()

    def _start(self, status: str, headers: _Headers, exc_info: Any = None) -> _Write:
        if self._served.has_ended and exc_info:
            # The receipt may have left, so the response must break off.
            raise exc_info[1].with_traceback(exc_info[2])
        self._head = status, headers
        return self._write

    def _write(self, data: bytes) -> None:
        self._send_head()
        if self._server_write:
            self._server_write(data)

    def _send_head(self) -> None:
        if self._served.has_ended:
            return
        if not self._head:
            raise RuntimeError("the application did not call start_response")
        status, given = self._head
        headers = [header for header in given if header[0].lower() != RECEIPT_HEADER]
        result = block(self._served.respond(int(status[:3]), has_receipt=len(headers) != len(given)))
        if isinstance(result, Refusal):
            self._refusal = result
        else:
            self._server_write = self._start_response(status, [*headers, (RECEIPT_HEADER, result)] if result else headers)

    def __iter__(self) -> Iterator[bytes]:
        yield self._first
        while (chunk := self._context.run(next, self._chunks, None)) is not None:
            yield chunk

    def close(self) -> None:
        body, self._body = self._body, ()
        if hasattr(body, "close"):
            self._context.run(body.close)
