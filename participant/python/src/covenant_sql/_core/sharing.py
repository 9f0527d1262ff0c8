"""Refuses work that would get other settings from a branch's one session than from the connection that it was sent on.

docs/internals/tenants.md has the steps, which have the same names in all libraries.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from .branch import Branch
from .scanning import ANY, Scan, Work
from .scope import tick
from .settings import Server, Settings, difference, other_settings, shown

_HAS_DEFERRED_TRIGGERS = (
    "SELECT 1 FROM pg_trigger JOIN pg_locks ON relation = tgrelid AND pid = pg_backend_pid() AND mode = 'RowExclusiveLock' "
    "WHERE tgdeferrable AND NOT tgisinternal AND tgenabled <> 'D' LIMIT 1"
)
Ask = Callable[[], Awaitable[Settings | None]] | None
"""It gives the settings of the seat's own connection, or of another one of the pool if that has room."""
_CALL = "()"
"""Ends the name under which the call of a function is recorded."""


@dataclass(eq=False)
class Change:
    """What one statement has done to one setting."""

    name: str
    seat: Seat
    text: str
    values: Any
    key: object
    """Changes with equal keys give equal values."""
    is_local: bool
    is_constant: bool
    is_set_up: bool
    """A hook or a listener has made it, so the application does not expect a child's abort to undo it."""
    earlier: Change | None
    """What its seat had before."""
    covered: Change | None = None
    """What the session had before."""
    time: int = field(default_factory=tick)
    has_ended: bool = False
    is_dropped: bool = False

    def is_opaque(self) -> bool:
        """Whether it may have changed any setting."""
        return self.name == ANY or self.name.endswith(_CALL)

    def is_lasting(self) -> bool:
        return self.seat.server.is_lasting(self.name[:-2]) if self.name.endswith(_CALL) else not self.is_local

    def can_repeat(self) -> bool:
        """Whether its statement may be sent again."""
        is_setter = self.name.endswith(_CALL) and self.seat.server.is_setter(self.name[:-2])
        return self.is_constant or (is_setter and (self.is_set_up or self.is_lasting()))


class Seat:
    """One connection of the application, with the settings that it would have without Covenant."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self._changes: dict[str, Change] = {}
        self.has_origin = False
        """Its own connection is not the branch's, and hooks that nobody has seen may have set it up."""
        self.is_closed = self.has_uncommitted = False

    def record(self, found: Scan, text: str, values: Any, is_set_up: bool = False) -> list[Change]:
        """Notes what a statement sets."""
        sets = ((found.function + _CALL, False),) if found.function else found.sets
        key = (text, repr(values)) if sets and (found.is_constant or found.function) else object()
        for name, is_local in sets:
            earlier = _kept(self._changes.get(name))
            self._changes[name] = Change(name, self, text, values, key, is_local, found.is_constant, is_set_up, earlier)
        return [self._changes[name] for name in dict(sets)]

    def wanted(self) -> dict[str, Change]:
        return {name: kept for name, last in self._changes.items() if (kept := _kept(last))}

    def end(self, keep: bool, since: int = 0) -> None:
        """Follows its `commit()` or `rollback()`, which the server may not see. MySQL's rollback undoes no setting."""
        for last in self._changes.values():
            change: Change | None = last
            while change and not change.has_ended and change.time > since:
                change.has_ended, change.is_dropped = True, change.is_dropped or not (keep or self.server.is_mysql)
                change = change.earlier
            if change and change.has_ended and not change.is_dropped and change.is_lasting():
                change.earlier = None

    def refused(self, found: Scan) -> None:
        """A failed block refuses the application's own reset too, so what that was meant to end is not repeated."""
        for name, is_local in found.sets:
            if not is_local:
                self._changes.pop(name, None)

    def lacking(self, in_force: dict[str, Change]) -> list[Change]:
        """Its changes that a session lacks and can get by their statements, oldest first."""
        found = (one for name, one in self.wanted().items() if _key(in_force, name) != one.key)
        able = {one.key: one for one in found if one.can_repeat()}
        return sorted(able.values(), key=lambda one: one.time)


def _kept(change: Change | None) -> Change | None:
    while change and (change.is_dropped or (change.has_ended and not change.is_lasting())):
        change = change.earlier
    return change


def _is_covered(own: Change, foreign: list[Change]) -> bool:
    """Whether a later statement may have replaced a seat's change without naming the same setting."""
    return any(one.text and one.time > own.time and (own.is_opaque() or one.is_opaque()) for one in foreign)


def _key(changes: dict[str, Change], name: str) -> object:
    return changes[name].key if name in changes else None


class Sharing:
    """The seats of one branch. It sends nothing until a setting has changed after some work."""

    def __init__(self, branch: Branch, lender: Seat, in_force: dict[str, Change]) -> None:
        """`lender` is the seat whose connection the branch has, and `in_force` what that has come with."""
        self._branch, self._server, self._lender, self.in_force = branch, lender.server, lender, in_force
        self.handle = Seat(self._server)
        """The seat of `tx.connection()` and `tx.session()`. What it sets holds for all seats."""
        self.current: Seat | None = None
        self.has_handed_over = self.is_alone = False
        """`is_alone` says that no hand-over is expected, so that no reading is made to prepare for one."""
        self._is_exposed = False
        """The current seat has got the driver's connection, whose statements nobody sees."""
        self._opened_at = self._turn = self._last = tick()
        self._worker = 0
        """The first turn that has worked."""
        self._is_contested = False
        """A later turn has changed a setting, so all further work must have `_worked`."""
        self._worked: Settings | None = None
        """The settings of the work so far, as of the last reading."""
        self._is_unread = False
        """The session still has the settings of the last work."""
        self._ended: list[Settings] = []
        """The settings with which turns have left uncommitted work."""
        self._has_unread_end = self._is_due = False
        self._checked: dict[Seat, dict[str, Change]] = {}
        """What each seat wanted when it last worked. For those names, it is enough that the session has `_worked`."""
        self._free: set[str] = set()
        """The names that only the handle has set."""
        self._savepoints: dict[object, int] = {}
        self._last_call, self._variables = "", self._server.variables

    async def before(
        self,
        seat: Seat,
        text: str,
        values: Any,
        ask: Ask,
        is_set_up: bool = False,
    ) -> None:
        """Comes before each statement."""
        found, self._last = self._server.scan(text, values), tick()
        if found.savepoint and found.rolls_back:
            self.undo(self._savepoints.get(found.savepoint, self._last), lambda change: change.seat is seat)
        elif found.savepoint:
            self._savepoints[found.savepoint] = self._last
        if not ((found.sets or found.work is not Work.NONE) and self._branch.can_ask()):
            return
        self._hand_over(seat)
        await self._learn_variables()
        last_call, self._last_call = self._last_call, ""
        if last_call and self.has_handed_over and await self._is_setter(last_call + _CALL):
            # No reading preceded it, so the settings of the work before it are not known.
            self._worked, self._worker, self._is_unread, self._checked = None, 0, False, {}
        if found.function and not (self.has_handed_over or self._server.is_setter(found.function)):
            # The catalog is not read for a single connection, so the call counts both as work and as a setting.
            await self._work(seat, ask)
            self._put_in_force(seat.record(found, text, values, is_set_up))
            self._last_call = found.function
        elif found.sets or (found.function and await self._is_setter(found.function + _CALL)):
            await self._set(seat, found, text, values, ask, is_set_up)
        else:
            await self._work(seat, ask)

    async def _learn_variables(self) -> None:
        """Completes earlier readings with the variables that were not known then, and so have not been set since."""
        if self._variables is not self._server.variables:
            self._variables, self._is_due = self._server.variables, True
            self._checked = {seat: wanted for seat, wanted in self._checked.items() if not seat.has_origin}
            if readings := [one for one in (self._worked, *self._ended) if one and not self._variables <= one.keys()]:
                now = await self._branch.read_settings(self._server)
                for one in readings:
                    one.update((name, now[name]) for name in now.keys() & self._server.variables - one.keys())

    def _hand_over(self, seat: Seat) -> None:
        if self.current not in (None, seat):
            self._end_turn()
        self._is_due |= self.current is not seat
        self.current = seat

    def expose(self, seat: Seat) -> None:
        """The application has got the driver's connection."""
        self._hand_over(seat)
        self._is_exposed = True

    def _end_turn(self) -> None:
        self._has_unread_end |= bool(self.current and self.current.has_uncommitted)
        self._turn, self.has_handed_over, self._is_due = tick(), True, True
        if self._is_exposed:
            self._put_in_force(Seat(self._server).record(Scan(sets=((ANY, True),)), "", None))
            self._is_exposed, self._checked = False, {}

    def end(self, seat: Seat, keep: bool, since: int = 0) -> None:
        """Follows a seat's own `commit()` or `rollback()`. It ends the changes that were made after `since`."""
        if seat is not self.handle:
            seat.end(keep, since)
            if seat is self.current:
                self._end_turn()
            seat.has_uncommitted = False

    async def _set(self, seat: Seat, found: Scan, text: str, values: Any, ask: Ask, is_set_up: bool) -> None:
        if found.work is Work.BEFORE:
            # What has followed the same statement in an earlier turn is no reason to refuse it, as it may be set up next.
            same = [one.time for one in self.in_force.values() if one.key == (text, repr(values))]
            await self._check_own(seat, ask, min(same, default=self._last))
        changes = seat.record(found, text, values, is_set_up)
        if not all(map(self._is_repeat, changes)):
            await self._note()
            self._is_contested |= self._worker not in (0, self._turn)
        self._put_in_force(changes)
        seat.has_uncommitted |= found.work is not Work.NONE
        if found.work is Work.AFTER:
            await self._check_own(seat, ask, tick())

    def _is_repeat(self, change: Change) -> bool:
        old = self.in_force.get(change.name)
        later = (one for one in self.in_force.values() if old and one.time > old.time and one.key != old.key)
        return bool(old and old.key == change.key) and not any(change.is_opaque() or one.is_opaque() for one in later)

    def _put_in_force(self, changes: list[Change]) -> None:
        for change in changes:
            is_free = change.seat is self.handle and (change.name in self._free or change.name not in self.in_force)
            (self._free.add if is_free else self._free.discard)(change.name)
            change.covered, self.in_force[change.name] = self.in_force.get(change.name), change
        self._is_due = True

    def repeated(self, change: Change) -> None:
        """The only seat has sent a statement again, because something that it does not know of had undone that."""
        changes = [one for one in change.seat.wanted().values() if one.key == change.key]
        for one in changes:
            one.time, one.is_set_up = tick(), True
        self._put_in_force(changes)

    async def _note(self) -> None:
        """Reads the settings of the work so far, because they are about to change."""
        if (self._is_unread or self._has_unread_end) and (self.has_handed_over or not self.is_alone):
            now = await self._branch.read_settings(self._server)
            self._worked = now if self._is_unread else self._worked
            if self._has_unread_end and now not in self._ended:
                self._ended.append(now)
            self._is_unread = self._has_unread_end = False

    async def _work(self, seat: Seat, ask: Ask) -> None:
        self._worker = self._worker or self._turn
        if not self._is_unread and self._is_contested and self._worked is not None:
            self._compare(self._worked, await self._branch.read_settings(self._server), "earlier work had")
        elif not self._is_unread:
            self._checked = {}
        self._is_unread = seat.has_uncommitted = True
        if self._is_due:
            await self._check_own(seat, ask, tick())
            self._checked[seat], self._is_due = self._wanted(seat), False

    async def count_as_work(self) -> None:
        """Keeps the settings of the current seat, if hooks that nobody has seen may have made them."""
        if self.current and not (self._worker or self.current.is_closed):
            await self._work(self.current, None)

    def _wanted(self, seat: Seat) -> dict[str, Change]:
        return self.handle.wanted() | seat.wanted()

    async def _is_setter(self, name: str) -> bool:
        if name.endswith(_CALL):
            await self._branch.read_catalog(self._server)
        return not name.endswith(_CALL) or self._server.is_setter(name[:-2])

    async def _check_own(self, seat: Seat, ask: Ask, until: int) -> None:
        """Refuses work if the session has something from before `until` that the seat would not have by itself."""
        checked = self._checked.get(seat) if self._is_unread else None
        doubtful = [name for name in self._doubtful(seat, checked, until) if await self._is_setter(name)]
        # Only the catalog has told which calls last.
        doubtful = [name for name in self._doubtful(seat, checked, until) if name in doubtful]
        is_new, wanted = seat.has_origin and checked is None, self._wanted(seat)
        if not (doubtful or is_new):
            return
        now = await self._branch.read_settings(self._server)
        foreign = [self.in_force[name] for name in doubtful if name in self.in_force]
        for name, own in wanted.items():
            is_checked = checked is not None and _key(checked, name) == own.key
            if name in doubtful or (not is_checked and _is_covered(own, foreign) and await self._is_setter(name)):
                what = "a setting has changed" if own.is_opaque() else f"{name} is {shown(now.get(name))}"
                raise self._refusal(f"{what}, but its connection has run {own.text:.200} {own.values or ''!s:.200}".strip())
        is_all = is_new or any(one.is_opaque() for one in foreign)
        chosen = [name for name in self._server.chosen(now) if name not in wanted and (is_all or name in doubtful)]
        if not (seat.has_origin or chosen) and all(one.is_opaque() for one in foreign):
            return
        if (origin := await ask() if ask else None) is None:
            name = min(chosen or doubtful)
            raise self._refusal(f"{name} is {shown(now.get(name))} from earlier work, but its connection has not set it")
        names = [name for name in difference(now, origin) if name not in wanted and (is_all or name in doubtful)]
        self._compare(origin, now, "its connection has", names)

    def _doubtful(self, seat: Seat, checked: dict[str, Change] | None, until: int) -> Iterator[str]:
        wanted = self._wanted(seat)
        for name in wanted if seat is self.handle else self.in_force | wanted:
            is_excused = name in self.in_force and self.in_force[name].time >= until
            is_checked = checked is not None and _key(checked, name) == _key(wanted, name)
            if _key(self.in_force, name) != _key(wanted, name) and not (is_excused or is_checked):
                yield name

    def _compare(self, right: Settings, now: Settings, whose: str, names: list[str] | None = None) -> None:
        for name in sorted(difference(now, right).keys() - self._free if names is None else names):
            raise self._refusal(f"{name} is {shown(now.get(name))}, but {whose} {shown(right.get(name))}")

    def _refusal(self, why: str) -> Exception:
        return self._branch.state.fail(other_settings(self._branch.name, why))

    def undo(self, time: int, is_expected: Callable[[Change], bool]) -> None:
        """Follows a rollback to a savepoint. A seat still wants a change unless it `is_expected` to be undone."""
        if not self._server.is_mysql:
            self._take_back(max(time, self._opened_at), is_expected)

    def failed(self) -> None:
        """The last statement has failed, and so has set nothing."""
        self._take_back(self._last, lambda _: True)

    def _take_back(self, time: int, is_expected: Callable[[Change], bool]) -> None:
        for name, last in list(self.in_force.items()):
            change: Change | None = last
            while change and change.time > time:
                change.is_dropped, change, self._is_due = change.is_dropped or is_expected(change), change.covered, True
            self.in_force.update({name: change}) if change else self.in_force.pop(name)
            if _key(self.in_force, name) != last.key and (not name.endswith(_CALL) or self._server.may_have_setters()):
                self._is_unread, self._has_unread_end, self._checked = False, False, {}

    def has_checks(self) -> bool:
        """Whether `before_commit` has anything to do."""
        return bool(self._ended) and not self._server.is_mysql and self._branch.can_ask()

    async def before_commit(self) -> None:
        """Refuses the commit if it would give deferred triggers other settings than their own connection's commit."""
        now = await self._branch.read_settings(self._server)
        other = next((one for one in self._ended if difference(now, one).keys() - self._free), None)
        if other and (await self._branch.ask_about_settings(_HAS_DEFERRED_TRIGGERS)).rows:
            self._compare(other, now, "the deferred triggers of earlier work need")

    def is_spoiled(self, has_failed: bool) -> bool:
        """Whether the connection keeps a setting that the application will not reset on it, so that it must be closed."""
        own = self._lender.wanted()
        for name, last in self.in_force.items():
            change: Change | None = last
            while change and not change.is_lasting():
                change = change.covered
            if not change or change.time < self._opened_at or change.seat is self.handle:
                continue
            if not self._lender.is_closed:
                is_verified = self._is_unread and self._lender in self._checked
                if name not in own and change.seat is not self._lender and not is_verified:
                    return True
            elif not change.is_set_up and (change.is_dropped or has_failed or not change.seat.is_closed):
                return True
        return False
