"""Commits your own SQL in several databases, operations at other participants, and events, all or nothing.

    covenant = Covenant(address, {"orders": orders_pool, "stock": stock_pool}, keys_in="orders")
    with covenant.transaction(key="order-17") as tx:
        tx.connection("orders").execute("INSERT INTO orders (item) VALUES ('pen')")
        tx.connection("stock").execute("UPDATE stock SET n = n - 1 WHERE item = 'pen'")

The modules `asgi`, `wsgi` and `httpx` carry a transaction across services, and `testing` runs an application's tests.
"""

from . import _integrations  # noqa: F401
from ._core.branch.current import outside
from ._core.branch.guard import Connection
from ._core.protocol.formats import CONTEXT_HEADER, RECEIPT_HEADER
from .errors import (
    Aborted,
    AlreadyDone,
    Conflict,
    Deadlock,
    Error,
    Heuristic,
    Misuse,
    SetupError,
    Unknown,
    effect_of,
    reason_of,
)
from .runner import AsyncCovenant, Covenant, Done
from .transaction import AsyncTransaction, Call, Transaction

__all__ = [
    "CONTEXT_HEADER",
    "RECEIPT_HEADER",
    "Aborted",
    "AlreadyDone",
    "AsyncCovenant",
    "AsyncTransaction",
    "Call",
    "Conflict",
    "Connection",
    "Covenant",
    "Deadlock",
    "Done",
    "Error",
    "Heuristic",
    "Misuse",
    "SetupError",
    "Transaction",
    "Unknown",
    "effect_of",
    "outside",
    "reason_of",
]
