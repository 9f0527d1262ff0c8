"""Lets an ASGI application take part in the transactions of its callers."""

from ._core.protocol.formats import CONTEXT_HEADER, RECEIPT_HEADER
from ._http.asgi import Middleware

__all__ = ["CONTEXT_HEADER", "RECEIPT_HEADER", "Middleware"]
