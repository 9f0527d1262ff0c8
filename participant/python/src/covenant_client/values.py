"""Defines the transaction that a caller sends, and the outcomes that it is told."""

from __future__ import annotations

import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field

from covenant.v1 import transaction_pb2 as pb
from covenant.v1 import types_pb2 as types
from google.protobuf.timestamp_pb2 import Timestamp

from covenant_base import events as event_bounds

MAX_ID_BYTES = 128
MAX_BRANCHES = 128
MAX_OPERATION_BYTES = 32 << 10
MAX_EXECUTE_BYTES = 1 << 20
MAX_VOTE_TIMEOUT_S = 60


def unix_now() -> int:
    """The wall clock, in milliseconds since the Unix epoch."""
    return time.time_ns() // 1_000_000


def timestamp(millis: int | None) -> Timestamp | None:
    """Converts milliseconds since the Unix epoch."""
    return None if millis is None else Timestamp(seconds=millis // 1000, nanos=millis % 1000 * 1_000_000)


def check_id(what: str, text: str) -> None:
    """Raises `ValueError` unless `text` can be an id or a name."""
    if not isinstance(text, str) or not re.fullmatch(f"[ -~]{{1,{MAX_ID_BYTES}}}", text):
        raise ValueError(f"{what} is {text!r:.140}; give 1 to {MAX_ID_BYTES} printable ASCII characters")


def check_operation(participant: str, operation: bytes) -> None:
    """Raises `ValueError` unless this can be a branch."""
    check_id("a participant's name", participant)
    if not isinstance(operation, bytes):
        raise ValueError(f"the operation for {participant} is a {type(operation).__name__}; give bytes")
    if len(operation) > MAX_OPERATION_BYTES:
        raise ValueError(f"the operation for {participant} has {len(operation)} bytes; give at most {MAX_OPERATION_BYTES}")


@dataclass(frozen=True)
class Transaction:
    """A transaction to run. To try again after an unknown outcome, send this same object."""

    id: str
    """The caller's name for it, and its idempotency key."""
    branches: Mapping[str, bytes]
    """The operation for each participant."""
    events: Sequence[types.Event] = ()
    """Published if, and only if, it commits."""
    _: KW_ONLY
    created: int = field(default_factory=unix_now)
    """When the id was first used, in milliseconds since the Unix epoch. Store it with the id, to repeat after a restart."""
    vote_timeout: float | None = None
    """How long votes may take, in seconds; None: the coordinator's default."""
    wait_until_completed: bool = False
    """Answer when every branch is resolved, instead of when the decision is durable."""
    trace: types.TraceContext | None = None
    """The caller's W3C Trace Context."""
    presume_commit: bool = False
    """Ask for presumed commit. The outcome's `view.presumption` says whether it was used."""

    def to_request(self) -> pb.ExecuteRequest:
        """Raises `ValueError` for a size out of bounds, which the coordinator might drop without an answer."""
        check_id("the transaction id", self.id)
        if not 1 <= len(self.branches) <= MAX_BRANCHES:
            raise ValueError(f"the transaction has {len(self.branches)} branches; give 1 to {MAX_BRANCHES}")
        for participant, operation in self.branches.items():
            check_operation(participant, operation)
        if (size := sum(map(len, self.branches.values()))) > MAX_EXECUTE_BYTES:
            raise ValueError(f"the operations have {size} bytes together; give at most {MAX_EXECUTE_BYTES}")
        event_bounds.check(self.events)
        request = pb.ExecuteRequest(
            transaction_id=self.id,
            created=timestamp(self.created),
            branches=[pb.Branch(participant=name, operation=operation) for name, operation in self.branches.items()],
            wait=pb.WAIT_COMPLETED if self.wait_until_completed else pb.WAIT_DECIDED,
            trace=self.trace,
            events=self.events,
        )
        if self.vote_timeout is not None:
            if not 0.001 <= self.vote_timeout <= MAX_VOTE_TIMEOUT_S:
                raise ValueError(f"the vote timeout is {self.vote_timeout} s; give 0.001 to {MAX_VOTE_TIMEOUT_S}")
            request.timeout.FromMilliseconds(round(self.vote_timeout * 1000))
        return request


@dataclass(frozen=True)
class Outcome:
    """What a caller is told. Match on its subclasses; only `Committed` and `Aborted` are final."""

    view: types.Transaction
    """The transaction as the coordinator shows it; empty if it did not answer."""

    @property
    def is_heuristic(self) -> bool:
        """Whether a branch was decided manually or lost, so that it may differ from the outcome."""
        return self.view.heuristic not in (types.HEURISTIC_NONE, types.HEURISTIC_UNSPECIFIED)

    def __bool__(self) -> bool:
        raise TypeError("an outcome is neither true nor false, because it may be unknown; use isinstance or match")


class Committed(Outcome):
    """COMMIT is durable."""

    @property
    def pending(self) -> tuple[str, ...]:
        """The participants that have not acknowledged the commit yet."""
        done = (types.BRANCH_STATE_COMMITTED, types.BRANCH_STATE_READ_ONLY)
        return tuple(branch.participant for branch in self.view.branches if branch.state not in done)


class Aborted(Outcome):
    """ABORT is durable."""

    @property
    def reason(self) -> types.AbortReason:
        """Its code, the participant that caused it, and an explanation."""
        return self.view.reason


class InProgress(Outcome):
    """The transaction is not decided, or the decision is not durable yet."""


class NotFound(Outcome):
    """The id has not committed at this coordinator so far. A send that is still under way may yet run."""


class Expired(Outcome):
    """The id is older than the coordinator's retention. It may have committed or aborted."""


@dataclass(frozen=True)
class Unknown(Outcome):
    """This is neither success nor failure. Ask again or send the same transaction again, and do not use a new id."""

    why: str


_KINDS: dict[int, type[Outcome]] = {
    types.OUTCOME_COMMITTED: Committed,
    types.OUTCOME_ABORTED: Aborted,
    types.OUTCOME_IN_PROGRESS: InProgress,
    types.OUTCOME_NOT_FOUND: NotFound,
    types.OUTCOME_EXPIRED: Expired,
}


def outcome_of(view: types.Transaction) -> Outcome:
    """Converts an answer. A missing or unrecognised outcome is unknown."""
    if view.outcome == types.OUTCOME_UNKNOWN:
        return Unknown(view, f"the coordinator says UNKNOWN: {view.detail or view.reason.detail or view.reason.code}")
    if kind := _KINDS.get(view.outcome):
        return kind(view)
    return Unknown(view, "the answer has an outcome that this client does not know")
