"""The plain values of the protocol (PROTOCOL.md, section 1). Nothing here knows the wire, the disk or the clock."""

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
    """One attempt of a transaction, never reused; it sorts in the order of minting within a lineage."""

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
        """Whether the attempt lies below the floor of its own lineage."""
        return (self.counter, self.seq) < floor

    def __str__(self) -> str:
        return f"{self.lineage}/{self.counter}.{self.bits:016x}/{self.seq}"


class Decision(enum.Enum):
    """What became of a transaction, or of one branch by hand."""

    COMMIT = "COMMIT"
    ABORT = "ABORT"


class Vote(enum.Enum):
    """The answers to PREPARE that promise something; the third one is `No`."""

    YES = "YES"
    READ_ONLY = "READ_ONLY"


class No(Exception):
    """The vote NO: raise it where an operation cannot be done. Nothing is held then."""

    def __init__(self, code: str, detail: str = "") -> None:
        """`code` is a stable word in upper snake case of at most 64 bytes, `detail` a sentence of at most 512."""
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
    """The caller's name for the transaction: the unit of "once"."""
    operation: bytes
    """What is to be done; its meaning is yours. At most 32 KiB."""
    position: int = 0
    """The coordinator's highest position seen; PREPARED stores it."""
    traceparent: str = ""
    """The place in its caller's trace (W3C Trace Context), for spans of your own in `hold`; empty: it has none."""


@dataclass(frozen=True, slots=True)
class Operator:
    """Who decided something by hand, and why."""

    who: str
    why: str


class Refusal(NamedTuple):
    """Why an operator may not decide a branch; `code` is stable (PROTOCOL.md, section 11)."""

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
    """How long it has been so in this start."""
    attempts: int
    """How often the coordinator was asked or told in this session."""


class State(enum.Enum):
    """Where a branch stands (PROTOCOL.md, section 4). Aborted ones are not kept."""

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
    """A branch as a resource has it on its disk."""

    xid: Xid
    transaction_id: str
    state: State
    """PREPARED, COMMITTED, HEURISTIC or FORGOTTEN."""
    operation: bytes = b""
    """As it came in PREPARE; of a prepared branch only."""
    by_hand: Decision | None = None
    """What was decided by hand, of a heuristic or forgotten one."""


@dataclass(frozen=True, slots=True)
class Recovered:
    """Everything that a participant knows after its start."""

    lineage: UUID
    incarnation: Incarnation
    """This start, already durable."""
    floors: dict[UUID, Floor]
    """Of each coordinator lineage."""
    positions: dict[UUID, int]
    """The highest seen of each coordinator lineage."""
    branches: list[Kept]

    @property
    def in_doubt(self) -> list[Kept]:
        """The branches that are prepared, with what they hold."""
        return [kept for kept in self.branches if kept.state is State.PREPARED]
