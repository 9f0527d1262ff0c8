"""Takes part in Covenant's two-phase commits.

Subclass `SqliteResource` (or `Resource`, for another store) and pass it to `Participant`. The README has an example.
"""

from covenant.v1.types_pb2 import Event

from covenant_base.credentials import Credentials, SecurityError
from covenant_base.dialer import Dialer

from .participant import Participant, Refused
from .resource import Blocked, Busy, Resource
from .sqlite import SqliteResource, StoreError
from .values import (
    DUPLICATE_TRANSACTION,
    Branch,
    Decision,
    Floor,
    Incarnation,
    Kept,
    No,
    OpenBranch,
    Operator,
    Recovered,
    State,
    Vote,
    Xid,
)

__all__ = [
    "DUPLICATE_TRANSACTION",
    "Blocked",
    "Branch",
    "Busy",
    "Credentials",
    "Decision",
    "Dialer",
    "Event",
    "Floor",
    "Incarnation",
    "Kept",
    "No",
    "OpenBranch",
    "Operator",
    "Participant",
    "Recovered",
    "Refused",
    "Resource",
    "SecurityError",
    "SqliteResource",
    "State",
    "StoreError",
    "Vote",
    "Xid",
]
