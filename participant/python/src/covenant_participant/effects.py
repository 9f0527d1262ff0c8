"""What the participant's state machine hears, and what it asks its driver to do."""

from __future__ import annotations

from typing import NamedTuple
from uuid import UUID

from ._backoff import pause_ms as pause_ms
from .values import (
    Branch,
    Decision,
    Floor,
    No,
    Operator,
    Vote,
    Xid,
)


class Heard(NamedTuple):
    """A message from the coordinator; `kind` is its field in the .proto file."""

    kind: str
    xid: Xid
    transaction_id: str = ""
    operation: bytes = b""
    traceparent: str = ""


class Say(NamedTuple):
    """A message for the coordinator; `kind` is its field in the .proto file."""

    kind: str
    xid: Xid
    value: Vote | No | Decision | None = None


class Call(NamedTuple):
    """A call of the resource; its completion comes back through `Machine.completed`."""

    method: str
    xid: Xid
    arguments: tuple[Branch] | tuple[Xid] | tuple[Xid, Operator] | tuple[Xid, Decision, Operator]


class RaiseFloor(NamedTuple):
    """The low-water mark rose; the resource may delete the branches in `ended`."""

    lineage: UUID
    floor: Floor
    ended: tuple[Xid, ...]


class Alarm(NamedTuple):
    """A problem that an operator must look at; `code` is stable."""

    code: str
    xid: Xid | None
    detail: str


Effect = Say | Call | RaiseFloor | Alarm


class Seen(NamedTuple):
    """What Hello reports about one coordinator's log."""

    position: int = 0
    """The highest position seen of that log."""
    promised: Floor = Floor()
    """An attempt above every kept branch of that lineage, and not below its low-water mark."""
