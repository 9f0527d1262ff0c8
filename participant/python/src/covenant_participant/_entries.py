"""Holds what the participant's state machine remembers about each branch and each coordinator's log."""

from __future__ import annotations

from dataclasses import dataclass, field

from .values import Decision, Floor, State, Xid

_BY_HAND = {State.HEURISTIC, State.FORGETTING, State.FORGOTTEN}


@dataclass(slots=True)
class Entry:
    xid: Xid
    transaction_id: str
    state: State
    operation: bytes = b""
    traceparent: str = ""
    aborted: bool = False
    """ABORT came while it was being prepared (P10)."""
    by_hand: Decision | None = None
    since: int = 0
    ask_at: int = -1
    deliveries: int = 0
    is_recorded: bool = False
    """The coordinator has recorded the report, so it is repeated only at the slowest pace (P18)."""

    @property
    def open_name(self) -> str:
        """The state's name for operators, if the branch waits for a decision or for FORGET; otherwise empty."""
        if self.state in (State.HEURISTIC, State.FORGETTING) and self.by_hand:
            return f"HEURISTIC_{self.by_hand.name}"
        return self.state.name if self.state in (State.PREPARED, State.RESOLVING) else ""

    @property
    def has_effect(self) -> bool:
        """Whether the branch has taken effect (P2). COMMITTING counts, because the decision is already durable."""
        by_hand = self.state in _BY_HAND and self.by_hand is Decision.COMMIT
        return by_hand or self.state in (State.COMMITTING, State.COMMITTED)

    def leave_doubt(self, state: State) -> None:
        self.state, self.ask_at, self.deliveries, self.is_recorded = state, -1, 0, False

    def is_armed(self, at: int, what: str) -> bool:
        """Whether a timer of this branch still applies. Stale timers stay in the heap until they reach its top."""
        return self.ask_at == at if what == "ask" else self.state is State.PREPARED


@dataclass(slots=True)
class Coordinator:
    low_water_mark: Floor = field(default_factory=Floor)
    position: int = 0
    tombstones: list[tuple[int, int, Xid]] = field(default_factory=list)
    """A heap by (counter, seq), the order in which a low-water mark drops them."""
