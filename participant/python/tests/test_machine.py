"""The rows of protocol.md, section 4, each by its name."""

from __future__ import annotations

from uuid import UUID

import pytest

from covenant_participant.consulting import ANSWER_SILENCE_MS, Question, Questions
from covenant_participant.effects import Alarm, Call, Effect, Heard, RaiseFloor, Say
from covenant_participant.machine import IN_DOUBT_ALARM_MS, RETRY_CAP_MS, Machine
from covenant_participant.values import (
    DUPLICATE_TRANSACTION,
    Branch,
    Decision,
    Floor,
    Incarnation,
    Kept,
    No,
    Operator,
    Recovered,
    Refusal,
    State,
    Vote,
    Xid,
)

COORDINATOR = UUID(int=7)
BY = Operator("nok", "the coordinator's disk is gone")


def xid(seq: int) -> Xid:
    return Xid(COORDINATOR, 1, 9, seq)


def prepare(seq: int, transaction_id: str = "T", operation: bytes = b"op") -> Heard:
    return Heard("prepare", xid(seq), transaction_id, operation)


class Bench:
    """A machine, its clock, and a resource whose calls complete at once."""

    def __init__(self, *kept: Kept, floor: Floor | None = None) -> None:
        floors = {COORDINATOR: floor} if floor else {}
        self.machine = Machine(Recovered(UUID(int=1), Incarnation(1, 1), floors, {}, list(kept)))
        self.now = 0
        self.vote: Vote | No = Vote.YES
        self.machine.welcomed(0, COORDINATOR)

    def take(self) -> list[Effect]:
        effects, self.machine.effects = self.machine.effects, []
        return effects

    def hear(self, *messages: Heard, floor: Floor | None = None) -> list[Effect]:
        self.machine.frame(self.now, messages, floor, 0)
        return self.take()

    def complete(self, call: Effect) -> list[Effect]:
        assert isinstance(call, Call)
        self.machine.completed(self.now, call, self.vote if call.method == "prepare" else None)
        return self.take()

    def run(self, *messages: Heard) -> list[Effect]:
        """Delivers the messages in order, completes every resulting call, and returns the other effects."""
        done: list[Effect] = []
        for message in messages:
            effects = self.hear(message)
            while effects:
                effect = effects.pop(0)
                if isinstance(effect, Call):
                    effects += self.complete(effect)
                else:
                    done.append(effect)
        return done


def kinds(effects: list[Effect]) -> list[str]:
    return [effect.kind if isinstance(effect, Say) else type(effect).__name__ for effect in effects]


def no_code(effects: list[Effect]) -> str:
    (say,) = effects
    assert isinstance(say, Say) and isinstance(say.value, No)
    return say.value.code


def test_p1_p8_below_the_low_water_mark_prepare_is_no_and_commit_is_acknowledged() -> None:
    bench = Bench(floor=Floor(1, 5))
    assert no_code(bench.hear(prepare(4))) == "BELOW_FLOOR"
    assert bench.hear(Heard("commit", xid(4))) == [Say("ack", xid(4))]


def test_p2_another_attempt_with_an_effect_makes_a_no() -> None:
    bench = Bench()
    bench.run(prepare(1), Heard("commit", xid(1)))
    assert no_code(bench.hear(prepare(2))) == DUPLICATE_TRANSACTION


@pytest.mark.parametrize(("decision", "answer"), [("abort", Vote.YES), ("commit", DUPLICATE_TRANSACTION)])
def test_p3_a_prepare_waits_until_another_attempt_has_ended(decision: str, answer: object) -> None:
    bench = Bench()
    bench.run(prepare(1))
    assert bench.hear(prepare(2)) == []
    said = [one for one in bench.run(Heard(decision, xid(1))) if isinstance(one, Say) and one.xid == xid(2)]
    assert [one.value.code if isinstance(one.value, No) else one.value for one in said] == [answer]


def test_p3_what_waits_is_dropped_by_abort_and_with_the_session() -> None:
    bench = Bench()
    bench.run(prepare(1), prepare(2), prepare(3))
    bench.hear(Heard("abort", xid(2)))
    assert bench.machine.state(xid(2)) is None and bench.machine.state(xid(3)) is State.WAITING
    bench.machine.session_ended()
    assert bench.machine.state(xid(3)) is None and bench.machine.state(xid(1)) is State.PREPARED


@pytest.mark.parametrize("vote", [No("SOLD_OUT"), Vote.READ_ONLY])
def test_p4_p5_no_and_read_only_leave_no_trace(vote: Vote | No) -> None:
    bench = Bench()
    bench.vote = vote
    assert bench.run(prepare(1)) == [Say("vote", xid(1), vote)]
    assert bench.machine.state(xid(1)) is None


def test_p6_p9_yes_leaves_when_prepared_is_durable_and_not_before() -> None:
    bench = Bench()
    (call,) = bench.hear(prepare(1))
    assert call == Call("prepare", xid(1), (Branch(xid(1), "T", b"op"),))
    assert bench.complete(call) == [Say("vote", xid(1), Vote.YES)]


def test_a_callers_trace_comes_with_its_branch_also_after_a_wait() -> None:
    bench = Bench()
    assert bench.run(Heard("prepare", xid(1), "T", b"op", "first")) == [Say("vote", xid(1), Vote.YES)]
    assert bench.hear(Heard("prepare", xid(2), "T", b"op", "second")) == []
    (abort,) = bench.hear(Heard("abort", xid(1)))
    (call,) = bench.complete(abort)
    assert call == Call("prepare", xid(2), (Branch(xid(2), "T", b"op", traceparent="second"),))


def test_p7_p8_of_what_is_unknown_nothing_is_aborted_forget_is_acknowledged_and_commit_is_lost_state() -> None:
    bench = Bench()
    assert bench.hear(Heard("abort", xid(1))) == []
    assert bench.hear(Heard("forget", xid(1))) == [Say("forget_ack", xid(1))]
    assert kinds(bench.hear(Heard("commit", xid(1)))) == ["Alarm", "lost_state"]


def test_p10_abort_while_preparing_lets_no_vote_leave() -> None:
    bench = Bench()
    (call,) = bench.hear(prepare(1))
    assert bench.hear(Heard("abort", xid(1))) == []
    (abort,) = bench.complete(call)
    assert abort == Call("abort", xid(1), (xid(1),))
    assert bench.complete(abort) == [] and bench.machine.state(xid(1)) is None


def test_p11_p16_p17_what_comes_again_changes_nothing() -> None:
    bench = Bench()
    (call,) = bench.hear(prepare(1))
    assert bench.hear(prepare(1)) == []
    bench.complete(call)
    assert bench.hear(prepare(1)) == [Say("vote", xid(1), Vote.YES)]
    (commit,) = bench.hear(Heard("commit", xid(1)))
    assert bench.hear(Heard("commit", xid(1)), prepare(1)) == []
    assert bench.complete(commit) == [Say("ack", xid(1))]
    assert bench.hear(Heard("commit", xid(1)), prepare(1)) == [Say("ack", xid(1))] * 2


def test_p13_time_releases_nothing_but_asks_again_and_tells_people_once() -> None:
    bench = Bench()
    bench.run(prepare(1))
    effects: list[Effect] = []
    while (at := bench.machine.next_deadline()) is not None and at < 5 * IN_DOUBT_ALARM_MS:
        bench.now = at
        bench.machine.tick(at)
        effects += bench.take()
    assert bench.machine.state(xid(1)) is State.PREPARED
    alarms = [effect.code for effect in effects if isinstance(effect, Alarm)]
    assert alarms == ["IN_DOUBT_TOO_LONG"] and kinds(effects).count("inquiry") > 5
    assert bench.hear(Heard("pending", xid(1)), Heard("unknown", xid(1))) == []


@pytest.mark.parametrize("what", Decision)
def test_p14_p18_p19_p20_an_operators_decision_is_reported_until_it_is_forgotten(what: Decision) -> None:
    bench = Bench()
    bench.run(prepare(1))
    assert bench.machine.resolve(xid(1), what, BY) is None
    (call,) = bench.take()
    assert bench.hear(Heard("abort", xid(1)), Heard("commit", xid(1))) == []
    assert bench.complete(call) == [Say("report", xid(1), what)]
    again = [Heard("commit", xid(1)), Heard("abort", xid(1)), prepare(1)]
    assert bench.hear(*again) == [Say("report", xid(1), what)] * 3
    bench.hear(Heard("report_recorded", xid(1)))
    deadline = bench.machine.next_deadline()
    assert deadline is not None and deadline >= RETRY_CAP_MS * 3 // 4
    assert [branch.attempts for branch in bench.machine.open_branches(0)] == [0]
    assert bench.run(Heard("forget", xid(1))) == [Say("forget_ack", xid(1))]
    has_effect = what is Decision.COMMIT
    forgotten = Say("ack", xid(1)) if has_effect else Say("report", xid(1), what)
    assert bench.hear(*again) == [forgotten] and bench.hear(Heard("forget", xid(1))) == [Say("forget_ack", xid(1))]
    assert (bench.run(prepare(2)) == [Say("vote", xid(2), Vote.YES)]) is not has_effect


def test_p14_p21_only_a_prepared_branch_is_decided_by_hand_and_no_second_effect_is_made() -> None:
    bench = Bench(Kept(xid(1), "T", State.PREPARED, b"op"), Kept(xid(2), "T", State.PREPARED, b"op"))
    assert bench.machine.resolve(xid(3), Decision.ABORT, BY) is not None
    assert bench.machine.resolve(xid(1), Decision.COMMIT, BY) is not None
    assert bench.machine.resolve(xid(1), Decision.ABORT, BY) is None
    assert bench.machine.resolve(xid(1), Decision.ABORT, BY) is not None


@pytest.mark.parametrize(
    ("told", "code", "state"),
    [
        ("pending", "COORDINATOR_SAYS_PENDING", State.PREPARED),
        ("commit", "COORDINATOR_SAYS_COMMIT", State.COMMITTED),
        ("abort", "COORDINATOR_SAYS_ABORT", None),
        ("unknown", None, State.HEURISTIC),
        ("silence", None, State.HEURISTIC),
    ],
)
def test_p14_an_operator_decides_only_what_the_coordinator_cannot(told: str, code: str | None, state: State | None) -> None:
    bench = Bench()
    answers: list[Refusal | None] = []
    bench.run(prepare(1))
    questions = Questions(bench.machine)
    questions.ask(0, xid(1), Question(Decision.ABORT, BY, answers.append))
    assert bench.take() == [Say("inquiry", xid(1))]
    questions.tick(ANSWER_SILENCE_MS - 1)
    assert answers == []
    if told == "silence":
        assert questions.next_deadline() == ANSWER_SILENCE_MS
        questions.tick(ANSWER_SILENCE_MS)
    else:
        bench.run(Heard(told, xid(1)))
        questions.heard(Heard(told, xid(1)))
    for call in bench.take():
        bench.complete(call)
    assert [refusal and refusal.code for refusal in answers] == [code]
    assert bench.machine.state(xid(1)) is state


def test_p14_whoever_only_asks_changes_nothing_and_one_asks_at_a_time() -> None:
    bench = Bench(Kept(xid(1), "T", State.PREPARED, b"op"))
    answers: list[Refusal | None] = []
    questions = Questions(bench.machine)
    for _ in range(2):
        questions.ask(0, xid(1), Question(Decision.ABORT, None, answers.append))
    assert [refusal and refusal.code for refusal in answers] == ["NOT_PREPARED"]
    questions.heard(Heard("unknown", xid(1)))
    assert answers[1:] == [None] and bench.machine.state(xid(1)) is State.PREPARED


def test_p21_what_fits_no_row_is_an_alarm_and_changes_nothing() -> None:
    bench = Bench()
    bench.run(prepare(1))
    assert kinds(bench.hear(prepare(1, operation=b"other"), prepare(1, "U"), Heard("forget", xid(1)))) == ["Alarm"] * 3
    assert bench.machine.state(xid(1)) is State.PREPARED
    bench.run(Heard("commit", xid(1)))
    assert kinds(bench.hear(Heard("abort", xid(1)))) == ["Alarm"]
    assert bench.machine.state(xid(1)) is State.COMMITTED


def test_a_low_water_mark_drops_tombstones_and_nothing_that_is_in_doubt() -> None:
    bench = Bench()
    bench.run(*(prepare(seq, f"T{seq}") for seq in (1, 2, 3)))
    bench.run(Heard("commit", xid(1)), Heard("commit", xid(3)))
    assert bench.hear(floor=Floor(1, 3)) == [RaiseFloor(COORDINATOR, Floor(1, 3), (xid(1),))]
    states = [bench.machine.state(xid(seq)) for seq in (1, 2, 3)]
    assert states == [None, State.PREPARED, State.COMMITTED]
    assert bench.hear(floor=Floor(1, 2)) == []


def test_p19_an_operator_forgets_only_where_another_coordinator_has_taken_the_place_of_a_lost_one() -> None:
    kept = Kept(xid(1), "T", State.HEURISTIC, by_hand=Decision.COMMIT)
    machine = Bench(kept).machine

    def code() -> str:
        refusal = machine.forget_refusal(xid(1))
        return refusal.code if refusal else ""

    assert code() == "COORDINATOR_KNOWS"
    machine.session_ended()
    assert code() == "COORDINATOR_AWAY"
    machine.welcomed(0, UUID(int=8))
    machine.effects.clear()
    assert code() == "" and machine.forget(xid(1), BY) is None
    [call] = machine.effects
    assert call == Call("forget", xid(1), (xid(1), BY))
    machine.effects.clear()
    machine.completed(0, call)
    assert machine.effects == [] and code() == "NOT_BY_HAND"


def test_on_joining_every_doubt_is_asked_about_and_every_heuristic_reported() -> None:
    kept = [Kept(xid(1), "T1", State.PREPARED, b"op"), Kept(xid(2), "T2", State.HEURISTIC, by_hand=Decision.ABORT)]
    bench = Bench(*kept, Kept(xid(3), "T3", State.COMMITTED))
    assert bench.take() == [Say("inquiry", xid(1)), Say("report", xid(2), Decision.ABORT)]
    bench.machine.session_ended()
    assert bench.hear(Heard("commit", xid(1))) == [], "a frame without a session is of a replaced one"
    bench.machine.welcomed(5, COORDINATOR)
    assert kinds(bench.take()) == ["inquiry", "report"]
