"""The participant's rules: P1 to P21 of protocol.md, section 4, and its part of sections 5, 6 and 8.

A pure state machine: no clock, no socket, no disk. Inputs come through its public methods, and it appends what the driver
must do to `effects`, in order. A resource call completes only when it is durable, so YES cannot be sent before PREPARED is
durable, nor ACK before COMMITTED. At most one call per branch is under way.

Without a session, messages are dropped: both sides repeat whatever is due when the participant joins again.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable
from uuid import UUID

from ._backoff import SLOWEST, pause_ms
from ._entries import Coordinator, Entry
from .effects import Alarm, Call, Effect, Heard, RaiseFloor, Say, Seen
from .values import (
    DUPLICATE_TRANSACTION,
    Branch,
    Decision,
    Floor,
    Kept,
    No,
    OpenBranch,
    Operator,
    Recovered,
    Refusal,
    State,
    Vote,
    Xid,
)

RETRY_BASE_MS = 200
"""The first pause before an inquiry or a report is repeated."""
RETRY_CAP_MS = 10_000
"""The maximum pause before an inquiry or a report is repeated."""
IN_DOUBT_ALARM_MS = 10_000
"""How long a branch may be in doubt before an alarm is raised (P13)."""
MAX_BRANCHES = 100_000
"""The maximum number of branches kept, tombstones included."""
MAX_WAITING = 10_000
"""The maximum number of PREPAREs that wait for another attempt of their transaction (P3)."""
MAX_LINEAGES = 64
"""The maximum number of coordinator lineages whose low-water mark and position are kept."""

_HOLDS = {State.PREPARING, State.PREPARED, State.ABORTING, State.RESOLVING}
_SPEAKS = {State.PREPARED, State.HEURISTIC}


class Machine:
    """All branches of one participant."""

    def __init__(self, recovered: Recovered) -> None:
        """Starts from the resource's recovered state: the holds are restored, and the new incarnation is durable."""
        self.effects: list[Effect] = []
        self.session: UUID | None = None
        self._branches: dict[Xid, Entry] = {}
        self._attempts: dict[str, set[Xid]] = {}
        self._waiting: set[Xid] = set()
        self._timers: list[tuple[int, Xid, str]] = []
        self._known: dict[UUID, Coordinator] = {}
        for lineage, mark in recovered.floors.items():
            self._coordinator(lineage).low_water_mark = mark
        for lineage, position in recovered.positions.items():
            self._coordinator(lineage).position = position
        for kept in recovered.branches:
            self._insert(kept)
            self._entered(0, self._branches[kept.xid])

    @property
    def seen(self) -> dict[UUID, Seen]:
        """The position and the promised attempt of each coordinator lineage, for Hello."""
        seen = {lineage: Seen(known.position, known.low_water_mark) for lineage, known in self._known.items()}
        for xid in self._branches:
            position, promised = seen.get(xid.lineage, Seen())
            seen[xid.lineage] = Seen(position, max(promised, Floor(xid.counter, xid.seq + 1)))
        return {lineage: said for lineage, said in seen.items() if said != Seen()}

    def in_doubt(self) -> list[tuple[Xid, str]]:
        """The branches that voted YES and do not know the decision, with their transaction ids."""
        return [(entry.xid, entry.transaction_id) for entry in self._branches.values() if entry.state is State.PREPARED]

    def open_branches(self, now: int) -> list[OpenBranch]:
        """The branches that wait for a decision, or for FORGET; in the order of their xids."""
        return [
            OpenBranch(entry.xid, entry.transaction_id, name, now - entry.since, entry.deliveries)
            for entry in sorted(self._branches.values(), key=lambda entry: entry.xid)
            if (name := entry.open_name)
        ]

    def state(self, xid: Xid) -> State | None:
        """The state of a branch; None if it is not known here."""
        entry = self._branches.get(xid)
        return entry.state if entry else None

    def is_aborted(self, xid: Xid) -> bool:
        """Whether ABORT came while this branch was being prepared (P10)."""
        return self._branches[xid].aborted

    def prepared_operation(self, xid: Xid) -> bytes | None:
        """The operation of a branch in doubt; None in any other state."""
        return self._branches[xid].operation if self.state(xid) is State.PREPARED else None

    def transaction_id(self, xid: Xid) -> str:
        """The caller's id of a branch; empty if it is not known here."""
        entry = self._branches.get(xid)
        return entry.transaction_id if entry else ""

    def next_deadline(self) -> int | None:
        """When `tick` is due next, in milliseconds."""
        while self._timers:
            at, xid, what = self._timers[0]
            if xid in self._branches and self._branches[xid].is_armed(at, what):
                return at
            heapq.heappop(self._timers)
        return None

    # Inputs: sessions and time.

    def welcomed(self, now: int, lineage: UUID) -> None:
        """Starts a session, and sends the inquiries (P13) and reports (P18) at once."""
        self.session = lineage
        if lineage not in self._known and len(self._known) >= MAX_LINEAGES:
            self._alarm("TOO_MANY_LINEAGES", None, "the low-water mark and position of this coordinator are not kept")
        else:
            self._coordinator(lineage)
        speaking = [entry for entry in self._branches.values() if entry.state in _SPEAKS]
        for entry in sorted(speaking, key=lambda entry: entry.xid):
            entry.deliveries, entry.is_recorded = 0, False
            self._speak(now, entry)

    def session_ended(self) -> None:
        """Drops the waiting PREPAREs (P3); the coordinator sends them again in the next session."""
        self.session = None
        for entry in self._branches.values():
            entry.ask_at = -1
        for xid in list(self._waiting):
            self._remove(xid)

    def frame(self, now: int, messages: Iterable[Heard], floor: Floor | None, position: int) -> None:
        """Handles a frame of the current session; low-water mark and position apply after the messages."""
        if self.session is None:
            return
        rows: dict[str, Callable[[int, Heard], None]] = {
            "prepare": self._on_prepare,
            "commit": self._on_commit,
            "abort": self._on_abort,
            "forget": self._on_forget,
            "report_recorded": self._on_report_recorded,
        }
        for message in messages:
            # PENDING and UNKNOWN (section 5): everything stays held, and the backoff asks again.
            if row := rows.get(message.kind):
                row(now, message)
        known = self._known.get(self.session)
        if known is None:
            return
        known.position = max(known.position, position)
        if floor is not None and floor > known.low_water_mark:
            known.low_water_mark = floor
            ended = []
            while known.tombstones and known.tombstones[0][:2] < floor:
                ended.append(heapq.heappop(known.tombstones)[2])
                self._remove(ended[-1])
            self.effects.append(RaiseFloor(self.session, floor, tuple(ended)))

    def tick(self, now: int) -> None:
        """Repeats the inquiries and reports that are due, and raises alarms. A timeout never releases holds (P13)."""
        while (at := self.next_deadline()) is not None and at <= now:
            _, xid, what = heapq.heappop(self._timers)
            entry = self._branches[xid]
            if what == "ask":
                self._speak(now, entry)
            else:
                self._alarm("IN_DOUBT_TOO_LONG", xid, "the decision has not come; the branch keeps its holds")

    def inquire(self, xid: Xid) -> None:
        """Sends one more inquiry, for an operator who wants to decide the branch."""
        self._say("inquiry", xid)

    def refusal(self, xid: Xid, what: Decision) -> Refusal | None:
        """Why an operator may not give the branch this decision (P14, P21); None if that is allowed."""
        if (entry := self._branches.get(xid)) is None:
            return Refusal("BRANCH_UNKNOWN", "no such branch is known here")
        if entry.state is not State.PREPARED:
            why = f"the branch {entry.state.value}; only a prepared branch can be decided manually"
            return Refusal("NOT_PREPARED", why)
        if what is Decision.COMMIT:
            for other in self._other_attempts(entry):
                if other.state in _HOLDS or other.has_effect:
                    why = f"attempt {other.xid} of its transaction {other.state.value}; only ABORT is possible"
                    return Refusal("OTHER_ATTEMPT", why)
        return None

    def resolve(self, xid: Xid, what: Decision, by: Operator) -> Refusal | None:
        """Decides a prepared branch manually (P14), after its coordinator was asked. Returns the refusal, if any."""
        if refusal := self.refusal(xid, what):
            return refusal
        entry = self._branches[xid]
        entry.leave_doubt(State.RESOLVING)
        entry.by_hand = what
        self.effects.append(Call("resolve", xid, (xid, what, by)))
        return None

    def forget_refusal(self, xid: Xid) -> Refusal | None:
        """Why an operator may not forget this branch; None if its coordinator was replaced and so cannot send FORGET."""
        if (entry := self._branches.get(xid)) is None:
            return Refusal("BRANCH_UNKNOWN", "no such branch is known to this participant")
        if entry.state is not State.HEURISTIC:
            return Refusal("NOT_BY_HAND", f"the branch {entry.state.value}; there is nothing to forget")
        if self.session is None:
            why = "no coordinator is connected, and the one that decided may come back; start it or its replacement"
            return Refusal("COORDINATOR_AWAY", why)
        if self.session == xid.lineage:
            return Refusal("COORDINATOR_KNOWS", "the connected coordinator knows this branch; forget it there")
        return None

    def forget(self, xid: Xid, by: Operator) -> Refusal | None:
        """Forgets a branch that was decided manually, on an admin command (P19). Returns the refusal, if any."""
        if refusal := self.forget_refusal(xid):
            return refusal
        self._branches[xid].leave_doubt(State.FORGETTING)
        self.effects.append(Call("forget", xid, (xid, by)))
        return None

    # Inputs: resource calls that have completed, and so are durable.

    def completed(self, now: int, call: Call, vote: Vote | No | None = None) -> None:
        """Handles a completed resource call; `vote` is the result of `prepare`."""
        entry = self._branches[call.xid]
        if call.method == "prepare":
            assert vote is not None and entry.state is State.PREPARING, entry
            self._prepared(now, entry, vote)
        elif call.method == "commit":
            self._entered(now, entry, State.COMMITTED)
            self._say("ack", entry.xid)
        elif call.method == "abort":
            self._remove(entry.xid)
            self._wake(entry.transaction_id)
        elif call.method == "resolve":
            self._entered(now, entry, State.HEURISTIC)
            self._say("report", entry.xid, entry.by_hand)
            self._wake(entry.transaction_id)
        else:
            self._entered(now, entry, State.FORGOTTEN)
            if len(call.arguments) == 1:
                self._say("forget_ack", entry.xid)

    def _prepared(self, now: int, entry: Entry, vote: Vote | No) -> None:
        """Sends the vote (P4, P5, P9). If ABORT came meanwhile, aborts the branch and sends no vote (P10)."""
        if vote is not Vote.YES:
            self._remove(entry.xid)
            if not entry.aborted:
                self._say("vote", entry.xid, vote)
            self._wake(entry.transaction_id)
        elif entry.aborted:
            entry.state = State.ABORTING
            self.effects.append(Call("abort", entry.xid, (entry.xid,)))
        else:
            self._entered(now, entry, State.PREPARED)
            self._say("vote", entry.xid, vote)

    # Messages from the coordinator.

    def _on_prepare(self, now: int, message: Heard) -> None:
        entry = self._branches.get(message.xid)
        if entry is None:
            return self._prepare_unknown(message)
        state = entry.state
        looks_at_content = state in (State.WAITING, State.PREPARING, State.PREPARED) and not entry.aborted
        if entry.transaction_id != message.transaction_id or (looks_at_content and entry.operation != message.operation):
            self._alarm("OPERATION_DIFFERS", message.xid, "PREPARE again, with other content")
        elif entry.aborted or state is State.ABORTING:
            self._alarm("UNEXPECTED_MESSAGE", message.xid, "PREPARE after ABORT of the same attempt")
        elif state is State.PREPARED:
            self._say("vote", message.xid, Vote.YES)
        elif state is State.COMMITTED:
            self._say("ack", message.xid)
        elif state is State.HEURISTIC:
            self._speak(now, entry)
        return None

    def _prepare_unknown(self, message: Heard) -> None:
        """Answers PREPARE of an unknown branch: votes NO, waits for another attempt, or calls the resource (P1 to P6)."""
        _, xid, transaction_id, operation, traceparent = message
        known = self._known.get(xid.lineage, Coordinator())
        attempts = [self._branches[other] for other in sorted(self._attempts.get(transaction_id, ()))]
        effect = next((other for other in attempts if other.has_effect), None)
        waits = any(other.state in _HOLDS for other in attempts)
        if xid.is_below(known.low_water_mark):
            no = No("BELOW_FLOOR", f"the low-water mark is {known.low_water_mark.counter}/{known.low_water_mark.seq}")
        elif effect:
            no = No(DUPLICATE_TRANSACTION, f"attempt {effect.xid} has already taken effect here")
        elif len(self._branches) >= MAX_BRANCHES:
            no = No("RESOURCE_EXHAUSTED", f"MAX_BRANCHES is {MAX_BRANCHES}; try again later")
        elif waits and len(self._waiting) >= MAX_WAITING:
            no = No("RESOURCE_EXHAUSTED", f"another attempt is held here and MAX_WAITING is {MAX_WAITING}")
        else:
            state = State.WAITING if waits else State.PREPARING
            self._insert(Kept(xid, transaction_id, state, operation))
            if waits:
                self._waiting.add(xid)
                self._branches[xid].traceparent = traceparent
            else:
                branch = Branch(xid, transaction_id, operation, known.position, traceparent)
                self.effects.append(Call("prepare", xid, (branch,)))
            return
        self._say("vote", xid, no)

    def _on_commit(self, now: int, message: Heard) -> None:
        entry = self._branches.get(message.xid)
        if entry is None or entry.state is State.WAITING:
            self._commit_unknown(message.xid)
        elif entry.state is State.PREPARED:
            entry.leave_doubt(State.COMMITTING)
            self.effects.append(Call("commit", entry.xid, (entry.xid,)))
            self._wake(entry.transaction_id)
        elif entry.aborted or entry.state is State.ABORTING:
            self._alarm("CONTRARY_DECISION", entry.xid, "COMMIT after ABORT of the same attempt")
            self._say("lost_state", entry.xid)
        elif entry.state is State.COMMITTED:
            self._say("ack", entry.xid)
        elif entry.state is State.HEURISTIC:
            self._speak(now, entry)
        elif entry.state is State.FORGOTTEN:
            self._commit_forgotten(entry)

    def _commit_forgotten(self, entry: Entry) -> None:
        """P20: COMMIT for a forgotten branch means that the coordinator lost its HEURISTIC and FORGET records."""
        if entry.by_hand is Decision.COMMIT:
            self._say("ack", entry.xid)
        else:
            self._say("report", entry.xid, Decision.ABORT)

    def _commit_unknown(self, xid: Xid) -> None:
        """Answers COMMIT of an unknown branch: ACK below the low-water mark, and otherwise a report of lost state (P8)."""
        if xid.is_below(self._known.get(xid.lineage, Coordinator()).low_water_mark):
            self._say("ack", xid)
        else:
            self._alarm("LOST_STATE", xid, "COMMIT for a branch that is not known here")
            self._say("lost_state", xid)

    def _on_abort(self, now: int, message: Heard) -> None:
        entry = self._branches.get(message.xid)
        if entry is None:
            return
        if entry.state is State.WAITING:
            self._remove(entry.xid)
        elif entry.state is State.PREPARING:
            entry.aborted = True
        elif entry.state is State.PREPARED:
            entry.leave_doubt(State.ABORTING)
            self.effects.append(Call("abort", entry.xid, (entry.xid,)))
        elif entry.state in (State.COMMITTING, State.COMMITTED):
            self._alarm("CONTRARY_DECISION", entry.xid, "ABORT after COMMIT of the same attempt")
        elif entry.state is State.HEURISTIC:
            self._speak(now, entry)

    def _on_forget(self, now: int, message: Heard) -> None:
        entry = self._branches.get(message.xid)
        if entry is None or entry.state in (State.WAITING, State.ABORTING, State.FORGOTTEN):
            self._say("forget_ack", message.xid)
        elif entry.state is State.HEURISTIC:
            entry.leave_doubt(State.FORGETTING)
            self.effects.append(Call("forget", entry.xid, (entry.xid,)))
        elif entry.state is not State.FORGETTING:
            self._alarm("UNEXPECTED_MESSAGE", entry.xid, "FORGET for a branch without a heuristic")

    def _on_report_recorded(self, now: int, message: Heard) -> None:
        """P18: the coordinator has recorded the report, so repeat it only at the slowest pace, until FORGET."""
        entry = self._branches.get(message.xid)
        if entry and entry.state is State.HEURISTIC:
            entry.deliveries, entry.is_recorded = 0, True
            self._ask_later(now, entry)

    # Helpers for the rules above.

    def _coordinator(self, lineage: UUID) -> Coordinator:
        return self._known.setdefault(lineage, Coordinator())

    def _insert(self, kept: Kept) -> None:
        assert kept.xid not in self._branches, f"a branch is inserted while it is unknown: {kept.xid}"
        self._branches[kept.xid] = Entry(kept.xid, kept.transaction_id, kept.state, kept.operation, by_hand=kept.by_hand)
        self._attempts.setdefault(kept.transaction_id, set()).add(kept.xid)

    def _remove(self, xid: Xid) -> Entry:
        entry = self._branches.pop(xid)
        self._waiting.discard(xid)
        attempts = self._attempts[entry.transaction_id]
        attempts.discard(xid)
        if not attempts:
            del self._attempts[entry.transaction_id]
        return entry

    def _other_attempts(self, entry: Entry) -> list[Entry]:
        return [self._branches[xid] for xid in sorted(self._attempts[entry.transaction_id]) if xid != entry.xid]

    def _wake(self, transaction_id: str) -> None:
        """P3: retries the waiting attempts of this transaction, in the order of their xids."""
        for xid in sorted(self._waiting & self._attempts.get(transaction_id, set())):
            entry = self._remove(xid)
            self._prepare_unknown(Heard("prepare", xid, transaction_id, entry.operation, entry.traceparent))

    def _entered(self, now: int, entry: Entry, state: State | None = None) -> None:
        """Enters a state, and schedules the in-doubt alarm, the next inquiry or report, or the tombstone's removal."""
        entry.state, entry.since = state or entry.state, now
        if entry.state is State.PREPARED:
            heapq.heappush(self._timers, (now + IN_DOUBT_ALARM_MS, entry.xid, "alarm"))
        if entry.state in _SPEAKS:
            self._ask_later(now, entry)
            return
        entry.operation = b""
        known = self._coordinator(entry.xid.lineage)
        if entry.xid.is_below(known.low_water_mark):
            self._remove(entry.xid)
        else:
            heapq.heappush(known.tombstones, (entry.xid.counter, entry.xid.seq, entry.xid))

    def _speak(self, now: int, entry: Entry) -> None:
        """Sends the inquiry or the report of a branch, and schedules the next one."""
        if entry.state is State.HEURISTIC:
            self._say("report", entry.xid, entry.by_hand)
        else:
            self._say("inquiry", entry.xid)
        self._ask_later(now, entry)

    def _ask_later(self, now: int, entry: Entry) -> None:
        if self.session is not None:
            failures = SLOWEST if entry.is_recorded else entry.deliveries
            entry.ask_at = now + pause_ms(entry.xid.to_bytes(), failures, RETRY_BASE_MS, RETRY_CAP_MS)
            entry.deliveries += not entry.is_recorded
            heapq.heappush(self._timers, (entry.ask_at, entry.xid, "ask"))

    def _say(self, kind: str, xid: Xid, value: Vote | No | Decision | None = None) -> None:
        if self.session is not None:
            self.effects.append(Say(kind, xid, value))

    def _alarm(self, code: str, xid: Xid | None, detail: str) -> None:
        self.effects.append(Alarm(code, xid, detail))
