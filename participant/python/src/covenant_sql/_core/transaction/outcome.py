"""Says what the coordinator's answer means for the application."""

from __future__ import annotations

from covenant.v1 import types_pb2 as types

import covenant_client as client

from ...errors import Aborted, Heuristic, Unknown, marked
from ..branch.state import State
from ..protocol.formats import hex_of


def judge(outcome: client.Outcome, state: State, named_log: str | None) -> tuple[str, ...]:
    """Returns what is pending after a commit, and raises for any other outcome."""
    view = outcome.view
    if outcome.is_heuristic:
        why = "a branch was decided manually or lost, so only a part may have taken effect"
        raise state.own(Heuristic("HEURISTIC", f"{why}; `covenant tx show {state.id}` shows it"))
    if named_log in (None, hex_of(view.xid.lineage_high, view.xid.lineage_low)):
        if isinstance(outcome, client.Committed):
            return outcome.pending
        if isinstance(outcome, client.Aborted):
            parts = filter(None, ["the transaction was aborted", view.reason.participant, view.reason.detail])
            raise Aborted(view.reason.code, ": ".join(parts))
    why = outcome.why if isinstance(outcome, client.Unknown) else f"the answer was {types.Outcome.Name(view.outcome)}"
    if isinstance(outcome, client.Committed | client.Aborted):
        why = "the answer came from another log than the one that the branches name"
    raise Unknown("UNKNOWN", f"the transaction may have committed, or may still commit: {why}; {how_to_ask(state.id)}")


def how_to_ask(id: str) -> str:
    """The advice after an unknown outcome of Execute."""
    return f"`covenant tx get {id}` tells the outcome, once it is decided"


def half_done(aborted: Aborted) -> Heuristic | Unknown | None:
    """The error for a run that is rolled back, if its code says that a part of the work may remain."""
    if aborted.code == "BRANCH_NOT_PREPARED":
        why = "a branch was finished manually before the vote, and may have committed"
        return marked(Heuristic(aborted.code, f"{why}; {aborted.message}"), "HEURISTIC", "partial")
    if aborted.code == "KEY_UNCONFIRMED":
        return Unknown("KEY_IN_USE", f"{aborted.code}: {aborted.message}")
    if aborted.code == "KEY_LOST":
        why = "an earlier run with this key may be half done, so do not repeat it yet"
        return Heuristic(aborted.code, f"{why}; {aborted.message}")
    return None
