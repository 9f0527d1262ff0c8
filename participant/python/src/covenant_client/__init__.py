"""Runs transactions and sagas at a Covenant coordinator, from blocking code or from asyncio.

For transactions over your own SQL, use `covenant_sql`, which is built on this package.
"""

from covenant.v1.saga_pb2 import Saga, SagaDefinition
from covenant.v1.types_pb2 import Event, TraceContext

from covenant_base.credentials import Credentials

from .client import AsyncClient, Client
from .errors import CallError, NeverSent, Refused, Unanswered, WrongServer
from .values import Aborted, Committed, Expired, InProgress, NotFound, Outcome, Transaction, Unknown, unix_now

__all__ = [
    "Aborted",
    "AsyncClient",
    "CallError",
    "Client",
    "Committed",
    "Credentials",
    "Event",
    "Expired",
    "InProgress",
    "NeverSent",
    "NotFound",
    "Outcome",
    "Refused",
    "Saga",
    "SagaDefinition",
    "TraceContext",
    "Transaction",
    "Unanswered",
    "Unknown",
    "WrongServer",
    "unix_now",
]
