"""Lets a Django application take part in the transactions of its callers, under WSGI and ASGI."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from covenant_client.waiting import BLOCKING, block

from .._core.protocol.formats import CONTEXT_HEADER, RECEIPT_HEADER
from .._http.serving import Refusal, Served
from ._cursors import tell_caches
from ._settings import covenant

if TYPE_CHECKING:
    from django.http import HttpRequest, HttpResponseBase


class Middleware:
    """Runs each request that has a context inside its caller's transaction. Other requests pass untouched.

    A status of 2xx prepares the work, and any other status rolls it back. It is blocking on purpose: under ASGI, Django then
    runs the rest of the request's blocking code in this same thread.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self._get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        """Serves one request."""
        if (context := request.headers.get(CONTEXT_HEADER)) is None:
            return self._get_response(request)
        served = Served(covenant, context, BLOCKING)
        if refusal := block(served.begin()):
            return _refused(refusal)
        entry = served.transaction._make_current()
        try:
            tell_caches()
            response = self._get_response(request)
            result = block(served.respond(response.status_code, RECEIPT_HEADER in response))
        except BaseException as error:
            block(served.abandon(error))
            raise
        finally:
            entry.leave()
        del response[RECEIPT_HEADER]
        if isinstance(result, Refusal):
            return _refused(result)
        if result:
            response[RECEIPT_HEADER] = result
        return response


def _refused(refusal: Refusal) -> HttpResponseBase:
    # Importing it takes long, and a program without views has no need to.
    from django.http import HttpResponse

    return HttpResponse(refusal.body, status=refusal.status.value, content_type="text/plain")
