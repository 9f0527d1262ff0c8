"""Lets a WSGI application take part in the transactions of its callers."""

from ._http.wsgi import Middleware

__all__ = ["Middleware"]
