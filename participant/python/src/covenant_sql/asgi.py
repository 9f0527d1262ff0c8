"""Lets an ASGI application take part in the transactions of its callers."""

from ._http.asgi import Middleware

__all__ = ["Middleware"]
