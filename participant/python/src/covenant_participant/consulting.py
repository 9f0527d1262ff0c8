"""Before a person decides a prepared branch, its coordinator is asked (P14): only UNKNOWN or silence leaves it to them.

The question is an ordinary inquiry, and an answered decision is carried out as always; whoever asked is told so.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from .machine import Heard, Machine
from .values import Decision, Operator, Refusal, Xid

MAX_QUESTIONS = 256
"""The most branches that operators ask about at the same time."""
ANSWER_SILENCE_MS = 5_000
"""How long the coordinator may take to answer; then it is silent."""

_TOLD = {
    "commit": Refusal(
        "COORDINATOR_SAYS_COMMIT", "the coordinator answers COMMIT, and the branch has just been committed by that answer"
    ),
    "abort": Refusal(
        "COORDINATOR_SAYS_ABORT", "the coordinator answers ABORT, and the branch has just been aborted by that answer"
    ),
    "pending": Refusal(
        "COORDINATOR_SAYS_PENDING",
        "the coordinator answers that it has not decided; wait for the deadline, or abort the transaction there",
    ),
}


class Question(NamedTuple):
    """An operator who waits for the coordinator's answer."""

    what: Decision
    by: Operator | None
    """None: the operator only wants to know whether it might be done."""
    answer: Callable[[Refusal | None], None]
    """Hears once what came of it; None: it is done, or may be."""


class Questions:
    """All that operators ask at the moment; it belongs to the loop that owns the machine."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._open: dict[Xid, tuple[int, Question]] = {}

    def ask(self, now: int, xid: Xid, question: Question) -> None:
        """Asks the coordinator, unless the branch is none that a person may decide."""
        refusal = self._machine.refusal(xid, question.what)
        if refusal is None and xid in self._open:
            refusal = Refusal("NOT_PREPARED", "somebody else decides the branch at this moment")
        if refusal is None and len(self._open) >= MAX_QUESTIONS:
            refusal = Refusal("BOUND_REACHED", f"MAX_QUESTIONS is {MAX_QUESTIONS}; try again in a moment")
        if refusal:
            return question.answer(refusal)
        self._open[xid] = now + ANSWER_SILENCE_MS, question
        return self._machine.inquire(xid)

    def heard(self, message: Heard) -> None:
        """A message of the coordinator, after the machine took it."""
        if message.kind in _TOLD or message.kind == "unknown":
            self._consulted(message.xid, _TOLD.get(message.kind))

    def tick(self, now: int) -> None:
        """Silence is an answer, too."""
        for xid in [xid for xid, (until, _) in self._open.items() if until <= now]:
            self._consulted(xid, None)

    def next_deadline(self) -> int | None:
        """When the next question becomes silence."""
        return min((until for until, _ in self._open.values()), default=None)

    def _consulted(self, xid: Xid, told: Refusal | None) -> None:
        if (found := self._open.pop(xid, None)) is None:
            return
        _, (what, by, answer) = found
        if told is None and by is not None:
            # Judged again: another attempt may have been prepared meanwhile.
            told = self._machine.resolve(xid, what, by)
        answer(told)
