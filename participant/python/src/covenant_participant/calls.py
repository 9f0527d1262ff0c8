"""Carries out the machine's effects: it calls the resource in batches, and repeats the calls that have failed."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from covenant.v1.types_pb2 import Event

from covenant_base.callbacks import describe
from covenant_base.events import check

from ._backoff import pause_ms
from .effects import Alarm, Call, RaiseFloor, Say
from .machine import Machine
from .resource import Blocked, Busy, Resource
from .values import No, Vote, Xid
from .waits import Waits

BUSY_PAUSE_MS = 200
"""The minimum pause before a call is retried on a busy store."""
ORDERED_FAILURES = 3
"""A prepare waits for a commit, abort or resolve that has failed at most this often, which takes about two seconds."""
MAX_ALARM_LINES = 20
"""The maximum number of log lines per alarm code and minute."""

_ENDINGS = ("commit", "abort", "resolve")

log = logging.getLogger(__name__)


class Calls:
    """The calls of one resource. Only the participant's loop uses it."""

    def __init__(
        self, resource: Resource, machine: Machine, waits: Waits, now: Callable[[], int], passing: Callable[[str, str], None]
    ) -> None:
        self._resource, self._machine, self._waits, self._now, self._passing = resource, machine, waits, now, passing
        self.takes_events = False
        """The coordinator publishes the events of a vote."""
        self.again: list[tuple[int, int, Call]] = []
        """Each call that waits for a retry, after its time and the number of its failures."""
        self._alarms: Counter[tuple[str, int]] = Counter()
        self._mark_failures = 0

    def perform(self, now: int) -> tuple[list[Say], dict[Xid, list[Event]]]:
        """Carries out the effects and the retries that are due, until none is left. Returns what to send."""
        calls = [call for at, _, call in self.again if at <= now]
        failures = {call: count for at, count, call in self.again if at <= now}
        self.again = [waiting for waiting in self.again if waiting[0] > now]
        said: list[Say] = []
        events: dict[Xid, list[Event]] = {}
        while calls or self._machine.effects or self._waits.is_due(now):
            effects, self._machine.effects = self._machine.effects, []
            for effect in effects:
                if isinstance(effect, Say):
                    said += self._vote_yes(effect, events) if effect.value is Vote.YES else [effect]
                elif isinstance(effect, Call):
                    calls.append(effect)
                elif isinstance(effect, RaiseFloor):
                    self._raise_low_water_mark(effect)
                else:
                    self._alarm(now, effect)
            if calls := self._with_waiters(now, calls):
                try:
                    with self._batch():
                        answers = [(call, self._call(now, call, failures.get(call, 0))) for call in calls]
                except Busy as busy:
                    self._alarm(now, Alarm(code="STORE_BUSY", xid=None, detail=f"{busy}; {len(calls)} calls wait for it"))
                    # The batch may have failed at its end, after some of its calls were queued for a retry.
                    undone = set(calls)
                    self.again = [waiting for waiting in self.again if waiting[2] not in undone]
                    self.again += [(now + BUSY_PAUSE_MS, failures.get(call, 0), call) for call in calls]
                    break
                # The results are durable only now.
                for call, answer in answers:
                    if isinstance(answer, Blocked):
                        answer = self._waits.blocked(now, call, answer) or answer
                    if not isinstance(answer, Exception) or isinstance(answer, No):
                        self._pass_forced(call, answer)
                        self._waits.voted(call.xid)
                        self._machine.completed(self._now(), call, answer)
                calls = []
        return said, events

    def _with_waiters(self, now: int, calls: list[Call]) -> list[Call]:
        """Adds the waiting branches behind the calls that free locks, and before the new branches."""
        is_due = self._waits.is_due(now) or any(call.method in _ENDINGS for call in calls)
        if not is_due or not (waiters := self._waits.look(now)):
            return calls
        new = [call for call in calls if call.method == "prepare"]
        return [*(call for call in calls if call.method != "prepare"), *waiters, *new]

    @contextmanager
    def _batch(self) -> Iterator[None]:
        """The resource's batch. Any error at its end stops the participant, because nobody knows what is durable then."""
        with ExitStack() as stack:
            try:
                stack.enter_context(self._resource.batch())
            except Exception:
                raise
            except BaseException as error:
                raise Busy(f"batch() was interrupted by {describe(error)}") from error
            yield

    def _raise_low_water_mark(self, raised: RaiseFloor) -> None:
        try:
            self._resource.floor(*raised)
        except BaseException:
            # Old tombstones only take space. Log the 1st, 2nd, 4th, 8th, ... failure.
            self._mark_failures += 1
            if self._mark_failures.bit_count() == 1:
                log.exception("floor() failed; its tombstones may stay until the next start")

    def _vote_yes(self, yes: Say, events: dict[Xid, list[Event]]) -> list[Say]:
        """Adds the branch's events to `events`. If they cannot be sent, votes NO; the branch stays prepared until ABORT."""
        operation = self._machine.prepared_operation(yes.xid)
        if operation is None:
            # The branch was decided in the same round, and a YES must not be sent without its events.
            return []
        try:
            added = list(self._resource.vote_events(yes.xid, operation))
            check(added)
            if added and not self.takes_events:
                raise ValueError("the coordinator is too old to publish events; upgrade it")
        except BaseException as error:
            return [Say("vote", yes.xid, No("INVALID_EVENTS", describe(error))), Say("inquiry", yes.xid)]
        events[yes.xid] = added
        return [yes]

    def _call(self, now: int, call: Call, failures: int) -> Vote | No | Exception | None:
        if call.method == "prepare":
            # RC8: a commit or abort that waits for its retry may supply what this branch needs, so it goes first.
            due = [at for at, failed, other in self.again if other.method in _ENDINGS and failed <= ORDERED_FAILURES]
            if due:
                self.again.append((max(due), failures, call))
                return Busy("an earlier call waits for its retry")
        try:
            answer: Vote | None = getattr(self._resource, call.method)(*call.arguments)
            if call.method == "prepare" and not isinstance(answer, Vote | No):
                raise TypeError(f"prepare returned {answer!r:.100}; return a Vote, or raise No")
            return answer if call.method == "prepare" else None
        except BaseException as error:
            if isinstance(error, No | Blocked) and call.method == "prepare":
                return error
            # The result is unknown, so retry and send nothing. Log the 1st, 2nd, 4th, 8th, ... failure.
            if (failures + 1) & failures == 0:
                log.exception("the result of %s for %s is unknown; retrying", call.method, call.xid)
            pause = pause_ms(call.xid.to_bytes(), failures, 200, 10_000)
            self.again.append((now + pause, failures + 1, call))
            # Only a prepare can be refused. A `No` from any other call must not count as its completion.
            return RuntimeError(describe(error))

    def _alarm(self, now: int, alarm: Alarm) -> None:
        minute = now // 60_000
        if any(key[1] != minute for key in self._alarms):
            self._alarms.clear()
        self._alarms[alarm.code, minute] += 1
        if self._alarms[alarm.code, minute] <= MAX_ALARM_LINES:
            log.error("%s %s: %s", alarm.code, alarm.xid or "", alarm.detail)

    def _pass_forced(self, call: Call, answer: Vote | No | None) -> None:
        if call.method == "commit" or answer is Vote.YES:
            point = "p.committed.forced" if call.method == "commit" else "p.prepared.forced"
            self._passing(point, self._machine.transaction_id(call.xid))
