"""The protocol's value types (protocol.md, section 1), independent of the wire format, the disk and the clock."""

from __future__ import annotations

import enum
import struct
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID


class Floor(NamedTuple):
    """The lowest attempt for which a participant may still get a PREPARE, or a COMMIT that it has not acknowledged."""

    counter: int = 0
    seq: int = 0


class Incarnation(NamedTuple):
    """One start of a process: a counter that rises from 1, and 64 random bits."""

    counter: int
    bits: int


class Xid(NamedTuple):
    """One attempt of a transaction, never reused. Within a lineage, xids sort in the order of their creation."""

    lineage: UUID
    counter: int
    bits: int
    seq: int

    def to_bytes(self) -> bytes:
        """Forty bytes that sort like the xid."""
        return self.lineage.bytes + struct.pack(">QQQ", self.counter, self.bits, self.seq)

    @classmethod
    def from_bytes(cls, data: bytes) -> Xid:
        """The inverse of `to_bytes`."""
        return cls(UUID(bytes=data[:16]), *struct.unpack(">QQQ", data[16:]))

    def is_below(self, floor: Floor) -> bool:
        """Whether the attempt lies below the low-water mark of its own lineage."""
        return (self.counter, self.seq) < floor

    def __str__(self) -> str:
        return f"{self.lineage}/{self.counter}.{self.bits:016x}/{self.seq}"


class Decision(enum.Enum):
    """The decision for a transaction, or for one branch that is decided manually."""

    COMMIT = "COMMIT"
    ABORT = "ABORT"


class Vote(enum.Enum):
    """The positive answers to PREPARE. To vote NO, raise `No`."""

    YES = "YES"
    READ_ONLY = "READ_ONLY"


class No(Exception):
    """The vote NO: raise it where an operation cannot be done. Nothing is held then."""

    def __init__(self, code: str, detail: str = "") -> None:
        """`code` is stable, in upper snake case, and at most 64 bytes. `detail` is a sentence of at most 512 bytes."""
        super().__init__(code, detail)
        self.code = code
        self.detail = detail


DUPLICATE_TRANSACTION = "DUPLICATE_TRANSACTION"
"""Another attempt of the transaction took effect here (P2)."""


@dataclass(frozen=True, slots=True)
class Branch:
    """The part of a transaction that this participant is asked to prepare."""

    xid: Xid
    transaction_id: str
    """The caller's id for the transaction. At most one attempt with this id may take effect."""
    operation: bytes
    """The opaque payload, which your resource interprets. At most 32 KiB."""
    position: int = 0
    """The coordinator's highest position seen; PREPARED stores it."""
    traceparent: str = ""
    """The branch's W3C `traceparent`, for your own spans in `hold`; empty if it has none."""


@dataclass(frozen=True, slots=True)
class Operator:
    """Who decided something manually, and why."""

    who: str
    why: str


class Refusal(NamedTuple):
    """Why an operator may not decide a branch; `code` is stable (protocol.md, section 11)."""

    code: str
    why: str


@dataclass(frozen=True, slots=True)
class OpenBranch:
    """A branch that waits for a decision, or for FORGET, as operators see it."""

    xid: Xid
    transaction_id: str
    state: str
    """PREPARED, RESOLVING, HEURISTIC_COMMIT or HEURISTIC_ABORT."""
    age_ms: int
    """How long the branch has been in this state, counted from the participant's start at the earliest."""
    attempts: int
    """How often the branch's vote, inquiry or report was sent in this session; 0 once its report is recorded."""


class State(enum.Enum):
    """The state of a branch (protocol.md, section 4). Aborted branches are not kept."""

    WAITING = "waits for another attempt of its transaction (P3)"
    PREPARING = "is being prepared"
    PREPARED = "voted YES and is in doubt"
    ABORTING = "is being aborted"
    COMMITTING = "is being committed"
    COMMITTED = "committed"
    RESOLVING = "is being decided by hand"
    HEURISTIC = "was decided by hand"
    FORGETTING = "is being forgotten"
    FORGOTTEN = "was decided by hand and is forgotten"


@dataclass(frozen=True, slots=True)
class Kept:
    """A branch as a resource stores it."""

    xid: Xid
    transaction_id: str
    state: State
    """PREPARED, COMMITTED, HEURISTIC or FORGOTTEN."""
    operation: bytes = b""
    """The operation from PREPARE; only for a prepared branch."""
    by_hand: Decision | None = None
    """The decision made manually; only for a HEURISTIC or FORGOTTEN branch."""


@dataclass(frozen=True, slots=True)
class Recovered:
    """Everything that a participant knows after its start."""

    lineage: UUID
    incarnation: Incarnation
    """The new incarnation, already durable."""
    floors: dict[UUID, Floor]
    """The low-water mark for each coordinator lineage."""
    positions: dict[UUID, int]
    """The highest position seen of each coordinator lineage."""
    branches: list[Kept]

    @property
    def in_doubt(self) -> list[Kept]:
        """The branches that are prepared, with what they hold."""
        return [kept for kept in self.branches if kept.state is State.PREPARED]
