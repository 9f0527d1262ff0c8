"""Keeps the settings of the application's connections apart, while they share the one connection of a branch.

Each has a `Seat`. When a statement comes from another seat than the last one did, the server is asked for its settings, and
those that differ are put right. One seat that sets nothing causes no statement.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Container
from dataclasses import dataclass, field, replace
from typing import Any

from .branch import Branch
from .postgres import QUERIES
from .scope import Scope
from .settings import Effect, Server, Settings, add_variables, difference, set_by
from .statements import first_word

_SAVEPOINT = re.compile(r"\s*(?:SAVEPOINT|(ROLLBACK)\s+(?:\w+\s+)?TO(?:\s+SAVEPOINT)?)\s+([^\s;]+)", re.IGNORECASE)


@dataclass(eq=False)
class _Change:
    effect: Effect
    scope: Scope | None
    """The root or the child whose abort undoes it."""
    is_committed: bool
    values: Settings = field(default_factory=dict)
    text: str = ""


class Seat:
    """What one connection of the application would have if it shared nothing."""

    def __init__(self, origin: Settings | None = None, carried: Settings | None = None) -> None:
        """`carried` takes the place of `origin` until the end of the transaction that it had begun before it joined."""
        self._later_origin, self.origin = origin, carried or origin
        """The settings that it came with. None stands for those of the branch's own connection."""
        self.changes: list[_Change] = []
        self.savepoints: dict[str, int] = {}
        self.has_called = False
        """It has run a function that may have changed a setting."""
        self.is_held = False
        """The application keeps its connection after a commit."""
        self.is_reset_refused = False
        self.has_worked = False
        """It has run a statement that sets nothing, since its last `commit()` or `rollback()`."""
        self.is_due = False
        """It has dropped changes that the server still has."""

    def begin_with(self, origin: Settings | None) -> None:
        """Gives it the origin that could not be known when it joined."""
        self._later_origin = self.origin = origin

    def chosen(self) -> Settings:
        """What its own statements have set."""
        return _merged(self.changes)

    def lasting(self, has_committed: bool = False) -> Settings:
        """What they have set beyond the end of the transaction."""
        return _merged([one for one in self.changes if one.effect is Effect.LASTING and (has_committed or one.is_committed)])

    def hidden(self) -> set[str]:
        """The settings that its functions have changed."""
        return {name for one in self.changes if one.effect is Effect.HIDDEN for name in one.values}

    def end(self, keep: bool, server: Server) -> None:
        """Follows its `commit()` or `rollback()`, which the server does not see."""
        kept = [one for one in self.changes if one.is_committed or (keep and not server.is_local(one.effect, one.text))]
        self.is_due |= len(kept) < len(self.changes) or self.origin is not self._later_origin
        self.origin = self._later_origin
        self.changes, self.savepoints, self.has_worked = kept, {}, False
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
    """The seats of one branch."""

    def __init__(self, branch: Branch, server: Server, has_hooks: bool) -> None:
        self._branch, self._server, self._has_hooks = branch, server, has_hooks
        self.handle = Seat()
        """That of `tx.connection()` and `tx.session()`. What it sets holds for all."""
        self.current: Seat | None = None
        self.base: Settings | None = None
        """The first reading."""
        self.is_base_changed = False
        """A function ran before it."""
        self._first: Seat | None = None
        self._first_call = ""
        self.has_first_left = self.is_exposed = False
        self.left = Seat()
        """What lasts on the connection that would have returned to the pool last."""
        self.spoiled: dict[Effect, set[str]] = defaultdict(set)
        """The settings that any seat has changed on the branch's connection."""
        self.is_shared = self.is_varied = False
        """Whether it has had a second seat, and whether any setting has changed."""
        self._actual: Settings = {}
        self._of_writer: Settings | None = None
        """What `sit` has overwritten since the last write."""
        self._pending: _Change | None = None
        """The last statement's change, whose values have not been read."""
        self._is_stale = self._has_handle_undone = False

    def seat_from_pool(self, origin: Settings | None = None, hooked: Container[str] = ()) -> Seat:
        """A seat that gets what the last one has left, as the next user of a connection does, unless a hook has set it."""
        seat = Seat(origin)
        for one in self.left.changes:
            values = {name: value for name, value in one.values.items() if name not in hooked}
            seat.changes.append(replace(one, values=values) if hooked else one)
        return seat

    def has_foreign_base(self) -> bool:
        """Whether a function may have put something into the first reading that the pool's next user would not get."""
        has_ended = self._server.is_local(Effect.HIDDEN, self._first_call) and not self.is_exposed
        return self.is_base_changed and (has_ended or not self.has_first_left)

    def leave(self, seat: Seat) -> None:
        """Its connection would be back in the pool. Its last change may not have been read yet."""
        self.left.changes, self.has_first_left = list(seat.changes), self.has_first_left or seat is self._first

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
        if self._has_handle_undone:
            # The driver's own savepoints have no name that could be followed.
            chosen = changed if pending else self.handle.chosen()
            self._add_change(self.handle, Effect.HIDDEN).values = {name: changed[name] for name in changed if name in chosen}
        elif changed and self.current and not self._is_stale:
            change = pending or self._add_change(self.current, Effect.HIDDEN)
            change.values, self.is_varied = changed, True
            self.spoiled[change.effect].update(changed)
        elif pending and self.current and self.current.changes and self.current.changes[-1] is pending:
            self.current.changes.pop()
        if self._is_stale and self.current:
            self.current.is_due = True
            # The rollback may have undone a function's change that is older than the first reading.
            self.base |= {name: changed[name] for name in set(changed).difference(*self.spoiled.values())}
        self._actual, self._is_stale, self._has_handle_undone = now, False, False

    async def read_late(self) -> None:
        """The first reading, when a second seat has come. Any statement of the first may have called a function."""
        await self.read()
        self.is_base_changed |= bool(self._server.setters) and self.current not in (None, self.handle)

    def at_commit(self) -> tuple[Server, Settings]:
        """As `Lease.at_commit`."""
        return self._server, self._of_writer or {}

    def has_failed(self) -> bool:
        """Whether the transaction refuses all statements."""
        return bool(self._branch.state.failure)

    def _wanted(self, seat: Seat) -> Settings:
        assert self.base is not None
        if seat is self.handle and self.current:
            return self._actual | seat.chosen()
        return self.base | self.handle.chosen() | difference(self.base, seat.origin or self.base) | seat.chosen()

    def is_ready_for(self, seat: Seat) -> bool:
        """Whether the connection is known to have the settings of a seat."""
        return self.current is seat and not (seat.is_due or self._is_stale)

    async def sit(self, seat: Seat, must_read: bool = False) -> None:
        """Gives the connection the settings of a seat."""
        is_other = self.current is not seat and bool(self.current or seat.origin or seat.changes)
        is_incomplete = self.base is not None and not self._server.is_complete(self._actual)
        if must_read or is_other or is_incomplete or seat.is_due or self._is_stale:
            await self.read()
            if wrong := difference(self._actual, self._wanted(seat)):
                self.spoiled[Effect.LASTING if self._server.is_mysql else Effect.LOCAL].update(wrong)
                await self._branch.write_settings(self._server, wrong)
                if self._of_writer is not None:
                    self._of_writer = {name: self._actual.get(name) for name in wrong} | self._of_writer
                self._actual, self.is_varied = self._actual | wrong, True
        self.is_shared |= is_other
        self.current, self._first, seat.is_due = seat, self._first or seat, False

    async def before(self, text: str, seat: Seat | None = None, values: Any = None, is_set_up: bool = False) -> None:
        """Comes before a statement. `is_set_up` says that a listener sends it, which no child's abort would run again."""
        seat, effect = seat or self.handle, self._server.learn(text, values)
        found = None if self._server.is_mysql else _SAVEPOINT.match(text)
        is_handle = seat is self.handle
        # The handle has no connection of its own to be true to, so it goes on with the settings that it finds.
        if is_handle and not (effect or seat.changes or (seat.origin and not self.current)):
            if not self.current:
                return
            seat = self.current
        if self._branch.can_ask() and not (self.current is seat and self._server.must_not_ask(text)):
            if not self._branch.has_snapshot and first_word(text) in QUERIES:
                self._branch.expect(text)
            seat.has_called, seat.has_worked = seat.has_called or effect is Effect.HIDDEN, seat.has_worked or not effect
            is_watched = self.base is not None or is_set_up or seat.is_held or (is_handle and self._has_hooks)
            is_early = effect and self.base is None and await self._branch.is_locking_early()
            if (
                (is_early or (effect is Effect.HIDDEN and not is_watched))
                and self.current in (None, seat)
                and not seat.origin
            ):
                self.is_base_changed, self._first_call, effect = not is_handle, self._first_call or text, Effect.NONE
            must_read = bool(effect and self.base is None) or bool(found and self.is_varied)
            await self.sit(seat, must_read or not self._can_put_off(text, effect))
            if not self._server.is_mysql and first_word(text) in ("INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "CALL"):
                self._of_writer = {}
            if effect:
                self._pending = self._pending or self._add_change(seat, effect, is_set_up)
                self._pending.text += f"{text};"
        if found and not found[1]:
            seat.savepoints[found[2].lower()] = len(seat.changes)
        elif found:
            del seat.changes[seat.savepoints.get(found[2].lower(), len(seat.changes)) :]
            self.undone()

    def _can_put_off(self, text: str, effect: Effect) -> bool:
        """A reading would take the snapshot, before which the application may want to choose a level or lock a table."""
        if not (pending := self._pending):
            return True
        is_alike = not effect or (effect is pending.effect and not pending.is_committed)
        return is_alike and not self._branch.has_snapshot and first_word(text) in ("SET", "SHOW", "LOCK")

    def has_unread(self) -> bool:
        """Whether `read` should follow the statement that has just run."""
        if not (self._pending and self._branch.can_ask()) or self._branch.driver.is_busy():
            return False
        return self._branch.has_snapshot or (self._pending.effect is Effect.LASTING and self._branch.reads_freely())

    async def settle(self) -> None:
        """Comes before a child's savepoint and before a rollback."""
        if self._pending and self._branch.can_ask():
            await self.read()

    def undone(self, is_by_handle: bool = False) -> None:
        """Follows a rollback to a savepoint, which also undoes what other seats and `sit` have set."""
        if self._pending:
            self._pending.text = ""
        if self.is_varied and not self._server.is_mysql:
            self._is_stale, self._has_handle_undone = True, is_by_handle and self.current is self.handle
