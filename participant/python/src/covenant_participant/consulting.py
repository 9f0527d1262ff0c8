"""Asks the coordinator before an operator decides a prepared branch (P14).

The question is an ordinary inquiry. If the answer is a decision, the machine carries it out and the admin command is
refused. The command applies only after UNKNOWN, or if no answer comes in time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from .effects import Heard
from .machine import Machine
from .values import Decision, Operator, Refusal, Xid

MAX_QUESTIONS = 256
"""The maximum number of branches with an open question."""
ANSWER_SILENCE_MS = 5_000
"""How long to wait for the coordinator's answer before the admin command applies."""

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
    """An admin command that waits for the coordinator's answer."""

    what: Decision
    by: Operator | None
    """None for a dry run."""
    answer: Callable[[Refusal | None], None]
    """Called once, with the refusal, or with None if the command was accepted."""


class Questions:
    """The open questions. Only the loop that owns the machine may use it."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._open: dict[Xid, tuple[int, Question]] = {}

    def ask(self, now: int, xid: Xid, question: Question) -> None:
        """Asks the coordinator, unless the command is refused at once."""
        refusal = self._machine.refusal(xid, question.what)
        if refusal is None and xid in self._open:
            refusal = Refusal("NOT_PREPARED", "another admin command is deciding this branch")
        if refusal is None and len(self._open) >= MAX_QUESTIONS:
            refusal = Refusal(
                "BOUND_REACHED", f"{MAX_QUESTIONS} other admin commands are waiting (MAX_QUESTIONS); try again in a moment"
            )
        if refusal:
            return question.answer(refusal)
        self._open[xid] = now + ANSWER_SILENCE_MS, question
        return self._machine.inquire(xid)

    def heard(self, message: Heard) -> None:
        """Settles the question that this message answers, if any. Call it after the machine has handled the message."""
        if message.kind in _TOLD or message.kind == "unknown":
            self._consulted(message.xid, _TOLD.get(message.kind))

    def tick(self, now: int) -> None:
        """Settles the questions that the coordinator has not answered in time."""
        for xid in [xid for xid, (until, _) in self._open.items() if until <= now]:
            self._consulted(xid, None)

    def next_deadline(self) -> int | None:
        """When the next question times out, in milliseconds."""
        return min((until for until, _ in self._open.values()), default=None)

    def _consulted(self, xid: Xid, told: Refusal | None) -> None:
        if (found := self._open.pop(xid, None)) is None:
            return
        _, (what, by, answer) = found
        if told is None and by is not None:
            # `resolve` checks the command again: another attempt may have been prepared meanwhile.
            told = self._machine.resolve(xid, what, by)
        answer(told)
