"""Carries the current transaction to the services that an httpx client calls.

    services = httpx.Client(transport=covenant_sql.httpx.Transport())

Every request of that client is a call to a service that takes part in the transaction, so use another client for other
servers. A thread without a copy of the block's context needs a client with `transport.bound_to(tx)`.
"""

from ._core.protocol.formats import CONTEXT_HEADER, RECEIPT_HEADER
from ._http.httpx import AsyncTransport, Transport

__all__ = ["CONTEXT_HEADER", "RECEIPT_HEADER", "AsyncTransport", "Transport"]
