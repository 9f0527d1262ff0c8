"""Keeps the settings of the application's connections apart, while they share the one connection of a branch.

docs/internals/tenants.md has the algorithm, which all libraries follow.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Container
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Any

from .branch import Branch
from .deferred import DeferredChecks
from .postgres import QUERIES
from .scope import Scope
from .settings import Effect, Server, Settings, add_variables, could_set, difference, set_by
from .statements import first_word, is_repeatable

_SAVEPOINT = re.compile(r"\s*(?:SAVEPOINT|(ROLLBACK)\s+(?:\w+\s+)?TO(?:\s+SAVEPOINT)?)\s+([^\s;]+)", re.IGNORECASE)
_WRITES = ("INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "CALL")


@dataclass(eq=False)
class _Change:
    effect: Effect
    scope: Scope | None
    """The root or the child whose abort undoes the change. It is None if no abort does."""
    is_committed: bool
    values: Settings = field(default_factory=dict)
    text: str = ""


@dataclass
class Unseen:
    """Something that may have changed the settings before their first reading, which would then include the change."""

    seat: Seat
    call: str | None
    """The statement that sets something. It is empty if that is only possible, and None for direct use of the driver."""
    has_left: bool = False


class _Rollback(Enum):
    """What has made the last reading stale."""

    NAMED, OF_DRIVER = range(2)
    """The driver's own savepoints have no name that could be followed."""


class Seat:
    """One connection of the application that shares a branch's session, with the settings that it would have alone."""

    def __init__(self, origin: Settings | None = None, carried: Settings | None = None) -> None:
        """`carried` takes the place of `origin` until the end of the transaction that it had begun before it joined."""
        self._later_origin, self.origin = origin, carried or origin
        """The settings that the seat came with. None stands for those of the branch's own connection."""
        self.changes: list[_Change] = []
        self.savepoints: dict[str, int] = {}
        self.has_called = False
        """The seat has run a function that may have changed a setting."""
        self.turn = object()
        """Identifies the transaction that the application takes the seat to be in. It is replaced at every `end`."""
        self.is_reset_refused = False
        self.has_worked = False
        """The seat has run a statement that sets nothing, since its last `commit()` or `rollback()`."""
        self.is_due = False
        """The session may have other settings than the seat wants, so they must be compared before its next statement."""

    def begin_with(self, origin: Settings | None) -> None:
        """Sets the settings that the seat came with, if they could not be known when it joined."""
        self._later_origin = self.origin = origin

    def chosen(self) -> Settings:
        """The settings that the seat's own statements have set, apart from those of aborted children."""
        return _merged(self.changes)

    def lasting(self, has_committed: bool = False) -> Settings:
        """The settings that the seat's statements have set beyond the end of the transaction."""
        return _merged([one for one in self.changes if one.effect is Effect.LASTING and (has_committed or one.is_committed)])

    def hidden(self) -> set[str]:
        """The names of the settings that the seat has changed by calling functions."""
        return {name for one in self.changes if one.effect is Effect.HIDDEN for name in one.values}

    def end(self, keep: bool, server: Server) -> None:
        """Drops the changes that the seat's `commit()` or `rollback()` would end. The server sees neither call."""
        kept = [one for one in self.changes if one.is_committed or (keep and not server.is_local(one.effect, one.text))]
        self.is_due |= len(kept) < len(self.changes) or self.origin is not self._later_origin
        self.origin = self._later_origin
        self.changes, self.savepoints, self.has_worked, self.turn = kept, {}, False, object()
        later: set[tuple[object, ...]] = set()
        for change in reversed(kept[:]):
            # A long block may set the same names any number of times.
            if change.values and (kind := (change.effect, change.scope, *change.values)) in later:
                kept.remove(change)
            elif change.values:
                later.add(kind)
            change.is_committed = True


def _merged(changes: list[_Change]) -> Settings:
    kept = (one for one in changes if not (one.scope and one.scope.is_dropped()))
    return {name: value for one in kept for name, value in one.values.items()}


class Sharing:
    """The seats of one branch. Before each statement, the session gets the settings of the seat that sends it."""

    def __init__(self, branch: Branch, server: Server) -> None:
        self._branch, self._server, self._checks = branch, server, DeferredChecks(branch, server)
        self.handle = Seat()
        """The seat of `tx.connection()` and `tx.session()`. What it sets holds for all seats."""
        self.current: Seat | None = None
        self._turn: object = None
        self.base: Settings | None = None
        """The session's settings at their first reading. It is None until a reading has been necessary."""
        self.unseen: Unseen | None = None
        self._actual: Settings = {}
        self._pending: _Change | None = None
        """The last statement's change, whose values have not been read."""
        self._stale: _Rollback | None = None
        self.left = Seat()
        """Holds the changes of the seat that left last, which the pool's next user would find without Covenant."""
        self.changed_names: dict[Effect, set[str]] = defaultdict(set)
        """The names of the settings that were changed on the branch's connection, by how long the change lasts."""
        self.is_shared = False
        """The branch has had a second seat."""

    def is_varied(self) -> bool:
        """Whether any setting has changed."""
        return any(self.changed_names.values())

    def seat_from_pool(self, origin: Settings | None = None, hooked: Container[str] = ()) -> Seat:
        """A new seat with the changes of the last one that left, apart from the settings that a pool's hook has set."""
        seat = Seat(origin)
        for one in self.left.changes:
            values = {name: value for name, value in one.values.items() if name not in hooked}
            seat.changes.append(replace(one, values=values) if hooked else one)
        return seat

    def leave(self, seat: Seat) -> None:
        """Notes that the seat's connection would be back in its pool. Its last change may not have been read yet."""
        self.left.changes = list(seat.changes)
        if self.unseen and self.unseen.seat is seat:
            self.unseen.has_left = True

    def ran_unseen(self, seat: Seat, call: str | None) -> None:
        """Notes that a seat may have changed settings before the first reading. What the handle sets belongs in that."""
        if self.base is None and seat is not self.handle and not (self.unseen and self.unseen.call != ""):
            self.unseen = Unseen(seat, call)

    def has_foreign_base(self) -> bool:
        """Whether the first reading may have something that the pool's next user would not get."""
        if not (unseen := self.unseen) or (unseen.call == "" and not self._server.setters):
            return False
        return not unseen.has_left or (unseen.call is not None and self._server.is_local(Effect.HIDDEN, unseen.call))

    def _add_change(self, seat: Seat, effect: Effect, is_set_up: bool = False) -> _Change:
        # MySQL's rollback undoes no setting.
        is_final = self._server.is_mysql
        scope = None if is_final or is_set_up else self._branch.state.innermost
        seat.changes.append(_Change(Effect.LASTING if is_final else effect, scope, is_final))
        return seat.changes[-1]

    async def read(self) -> None:
        """Asks the server, and gives what has changed to the seat that ran last."""
        now = await self._branch.read_settings(self._server)
        if self.base is None:
            self.base, self._actual = dict(now), now
        add_variables(self.base, now)
        changed, pending, self._pending = difference(self._actual, now), self._pending, None
        changed |= set_by(pending.text, now) if pending else {}
        if self._stale is _Rollback.OF_DRIVER:
            chosen = changed if pending else self.handle.chosen()
            self._add_change(self.handle, Effect.HIDDEN).values = {name: changed[name] for name in changed if name in chosen}
        elif changed and self.current and not self._stale:
            change = pending or self._add_change(self.current, Effect.HIDDEN)
            change.values = changed
            self.changed_names[change.effect].update(changed)
        elif pending and self.current and self.current.changes and self.current.changes[-1] is pending:
            self.current.changes.pop()
        if self._stale and self.current:
            self.current.is_due = True
            # The rollback may have undone a function's change that is older than the first reading.
            self.base |= {name: changed[name] for name in set(changed).difference(*self.changed_names.values())}
        self._actual, self._stale = now, None

    def _common(self) -> Settings:
        assert self.base is not None
        return self.base | self.handle.chosen()

    def _own(self) -> Settings:
        return difference(self.base or {}, self._actual)

    def has_checks(self) -> bool:
        return self._checks.is_due()

    async def before_commit(self) -> None:
        await self.read()
        await self._checks.before_commit(self._common(), self._actual, self._own())

    def has_failed(self) -> bool:
        """Whether the transaction refuses all statements."""
        return bool(self._branch.state.failure)

    def _wanted(self, seat: Seat) -> Settings:
        assert self.base is not None
        if seat is self.handle and self.current:
            return self._actual | seat.chosen()
        return self._common() | difference(self.base, seat.origin or self.base) | seat.chosen()

    def is_ready_for(self, seat: Seat) -> bool:
        """Whether the connection is known to have the settings of a seat."""
        return self.current is seat and not (seat.is_due or self._stale)

    def _must_read(self, seat: Seat, effect: Effect) -> bool:
        if self.base is None:
            return bool(effect or seat.origin or (self.unseen and self.current is not seat))
        return not (self.is_ready_for(seat) and self._server.is_complete(self._actual))

    async def _sit(self, seat: Seat, effect: Effect, is_early: bool, must_read: bool) -> None:
        """Gives the session a seat's settings. That takes the snapshot, so `is_early` puts it off unless roles differ."""
        wrong: Settings = {}
        await self._checks.catch_up()
        if must_read or self._must_read(seat, effect):
            await self.read()
            wrong = difference(self._actual, self._wanted(seat))
        self.is_shared |= self.current is not seat and bool(self.current or seat.origin or seat.changes)
        # Only the role decides whether a SET works.
        self.current, seat.is_due = seat, bool(wrong) and is_early and "role" not in wrong
        if seat is not self.handle or self._turn is None:
            self._turn = seat.turn
        if wrong or (effect and seat is not self.handle):
            await self._checks.before_change(seat.turn, self._own())
        if wrong and not seat.is_due:
            self.changed_names[Effect.LASTING if self._server.is_mysql else Effect.LOCAL].update(wrong)
            await self._branch.write_settings(self._server, wrong)
            self._checks.overwritten({name: self._actual.get(name) for name in wrong})
            self._actual = self._actual | wrong

    async def before(self, text: str, seat: Seat | None, values: Any, is_watched: bool, is_set_up: bool = False) -> None:
        """Comes before a statement. `is_set_up` says that a listener sends it, which no child's abort would run again.

        Unless it `is_watched`, what a function of the first seat sets is read only when a second seat comes.
        """
        seat, effect, word = seat or self.handle, self._server.learn(text, values), first_word(text)
        found = None if self._server.is_mysql else _SAVEPOINT.match(text)
        # The handle has no connection of its own to be true to, so it goes on with the settings that it finds.
        if seat is self.handle and not (effect or seat.changes or (seat.origin and not self.current)):
            if not self.current:
                return
            seat = self.current
        is_early = not self._branch.has_snapshot and word == "SET" and is_repeatable(text.replace("%", ""))
        is_skipped = (is_early and not effect) or (self.current is seat and self._server.must_not_ask(text))
        if self._branch.can_ask() and not is_skipped:
            if not self._branch.has_snapshot and word in QUERIES:
                self._branch.expect(text)
            seat.has_called, seat.has_worked = seat.has_called or effect is Effect.HIDDEN, seat.has_worked or not effect
            must_read = bool(found and self.is_varied()) or not self._can_put_off(word, effect)
            if self.base is None and (self.is_shared or self.current not in (None, seat) or seat.origin):
                must_read |= could_set(text)
            elif self.base is None:
                is_late = effect is Effect.HIDDEN and not (is_watched or is_set_up)
                if is_late or (effect and await self._branch.is_locking_early()):
                    self.current, effect = seat, Effect.NONE
                    self.ran_unseen(seat, text)
                elif not (effect or self.unseen) and could_set(text):
                    self.current = seat
                    self.ran_unseen(seat, "")
            await self._sit(seat, effect, is_early, must_read)
            self._checks.ran(self._turn, word in _WRITES)
            if effect:
                self._pending = self._pending or self._add_change(seat, effect, is_set_up)
                self._pending.text += f"{text};"
        if found and not found[1]:
            seat.savepoints[found[2].lower()] = len(seat.changes)
        elif found:
            del seat.changes[seat.savepoints.get(found[2].lower(), len(seat.changes)) :]
            self.undone()

    def _can_put_off(self, word: str, effect: Effect) -> bool:
        """Whether a reading can wait. It takes the snapshot, before which the application may choose a level or lock."""
        if not (pending := self._pending):
            return True
        is_alike = not effect or (effect is pending.effect and not pending.is_committed)
        return is_alike and not self._branch.has_snapshot and word in ("SET", "SHOW", "LOCK")

    def has_unread(self) -> bool:
        """Whether `read` should follow the statement that has just run."""
        if not (self._pending and self._branch.can_ask()) or self._branch.driver.is_busy():
            return False
        return self._branch.has_snapshot or (self._pending.effect is Effect.LASTING and self._branch.reads_freely())

    async def settle(self) -> None:
        """Reads a pending change. It must run before a child's savepoint and before a rollback."""
        if self._pending and self._branch.can_ask():
            await self.read()

    def undone(self, is_by_handle: bool = False) -> None:
        """Follows a rollback to a savepoint, which also undoes what other seats and the library have set."""
        if self._pending:
            self._pending.text = ""
        if self.is_varied() and not self._server.is_mysql:
            self._stale = _Rollback.OF_DRIVER if is_by_handle and self.current is self.handle else _Rollback.NAMED
            self._checks.undone()
