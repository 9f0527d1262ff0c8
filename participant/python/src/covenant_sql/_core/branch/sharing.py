"""Refuses work that would get other settings from a branch's one session than from the connection that it was sent on.

docs/internals/tenants.md has the steps, which have the same names in all libraries.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container
from dataclasses import dataclass, field, replace
from typing import Any

from ..settings.scanning import Scan
from ..settings.server import Server, Settings, difference, other_settings, shown
from .base import Branch
from .scope import tick

_HAS_DEFERRED_TRIGGERS = (
    "SELECT 1 FROM pg_trigger JOIN pg_locks ON relation = tgrelid AND pid = pg_backend_pid() AND mode = 'RowExclusiveLock' "
    "WHERE tgdeferrable AND NOT tgisinternal AND tgenabled <> 'D' LIMIT 1"
)
Times = dict[tuple[str, object], int]
"""When changes were made, by their names and keys."""


@dataclass(eq=False)
class Change:
    """What one statement has done to one setting. The call of a function has a name that ends with ()."""

    name: str
    seat: Seat
    text: str
    values: Any
    key: object
    """Changes with equal keys give equal values."""
    is_local: bool
    is_set_up: bool
    """A hook or a listener has made it, so the application does not expect a child's abort to undo it."""
    covered: Change | None = None
    """What the session had before."""
    time: int = field(default_factory=tick)
    has_ended: bool = False
    is_hooked: bool = False

    def is_real(self) -> bool:
        """It is False for the call of a function that is not known to set anything."""
        return not self.name.endswith("()") or self.seat.server.is_setter(self.name[:-2])

    def may_overlap(self, other: Change) -> bool:
        """Whether the order of two changes matters, although they have different names."""
        is_opaque = any(one.name == "all" or one.name.endswith("()") for one in (self, other))
        return is_opaque and self.is_real() and other.is_real()

    def is_lasting(self) -> bool:
        return self.seat.server.is_lasting(self.name[:-2]) if self.name.endswith("()") else not self.is_local


class Seat:
    """One connection of the application, with the changes that it would have without Covenant."""

    def __init__(self, server: Server, repeat: Callable[[Change], Awaitable[None]] | None = None) -> None:
        """`repeat` sends the statement of a change on the branch."""
        self.server, self.repeat, self.is_closed = server, repeat, False
        self.uncommitted_at = 0
        """The time of its first work since its last commit, or 0."""
        self.is_unique = False
        """The application holds its connection, for which the pool's hooks might set up no equal."""
        self.changes: dict[str, list[Change]] = {}
        self.is_first = False
        """The pool's hooks ran for it, unseen, when they set up the branch's connection."""
        self.origin: Callable[[], Awaitable[Settings]] | None = None
        """It reads what the seat would begin with, if statements that nobody has seen may have changed that."""

    def record(self, found: Scan, text: str, values: Any, is_set_up: bool = False) -> list[Change]:
        """Notes what a statement sets."""
        sets = {**found.sets, f"{found.function}()": False} if found.function else found.sets
        key = object() if found.works and found.sets else (text, repr(values or None))
        for name, is_local in sets.items():
            self.changes.setdefault(name, []).append(Change(name, self, text, values, key, is_local, is_set_up))
        return [self.changes[name][-1] for name in sets]

    def wanted(self) -> dict[str, Change]:
        kept = ((one for one in reversed(made) if one.is_lasting() or not one.has_ended) for made in self.changes.values())
        return {last.name: last for ones in kept if (last := next(ones, None))}

    def end(self, keep: bool, since: int = 0) -> None:
        """Follows its `commit()` or `rollback()`, which ends its changes after a time. MySQL's rollback undoes none."""
        for name, made in self.changes.items():
            kept = [one for one in made if keep or self.server.is_mysql or one.has_ended or one.time < since]
            for one in kept:
                one.has_ended |= one.time > since
            self.changes[name] = sorted({(one.is_local, one.has_ended): one for one in kept}.values(), key=_time)

    def refused(self, found: Scan) -> None:
        """A failed block refuses the application's own reset too, so what that was meant to end is not repeated."""
        for name in found.sets:
            self.changes.pop(name, None)

    def lacking(self, in_force: dict[str, Change]) -> list[Change]:
        """Its changes that a session lacks and can get by their statements, oldest first."""
        found = (one for name, one in self.wanted().items() if name not in in_force or in_force[name].key != one.key)
        able = (one for one in found if isinstance(one.key, tuple) and one.is_real())
        return sorted((one for one in able if not one.name.endswith("()") or one.is_set_up or one.is_lasting()), key=_time)


def _times(in_force: dict[str, Change]) -> Times:
    return {(name, one.key): one.time for name, one in in_force.items()}


def _has(times: Times, change: Change, wanted: dict[str, Change]) -> bool:
    """Whether a wanted change is among others, and follows those that preceded it and may have set the same."""
    time = times.get((change.name, change.key), 0)
    earlier = (one for one in wanted.values() if one.time < change.time and one.may_overlap(change))
    return bool(time) and all(times.get((one.name, one.key), 0) < time for one in earlier)


def _time(change: Change) -> int:
    return change.time


class Sharing:
    """The seats of one branch. It sends nothing until a setting has changed after some work."""

    def __init__(self, branch: Branch, lender: Seat, in_force: dict[str, Change]) -> None:
        """`lender` is the seat whose connection the branch has, and `in_force` what that has come with."""
        self._branch, self._server, self._lender, self.in_force = branch, lender.server, lender, in_force
        self.handle = Seat(self._server)
        """The seat of `tx.connection()` and `tx.session()`. What it sets holds for all seats."""
        self.current: Seat | None = None
        self.is_alone = False
        """No hand-over is expected, so no reading is made to prepare for one."""
        self._has_handed_over = self._has_others = False
        self._opened_at = self._turn = self._last = tick()
        self._worker = 0
        """The first turn that has worked."""
        self._worked: Settings | None = None
        """The settings of the work so far, as of the last reading."""
        self._good: Times = {}
        """The changes that were in force during that work."""
        self._taken: set[str] = set()
        """The names that other seats than the handle have set."""
        self._ended: list[Settings] = []
        """The settings with which turns have left uncommitted work."""
        self._is_contested = False
        """A later turn has changed a setting, so all further work must have `_worked`."""
        self._is_unread = self._has_unread_end = self._is_due = False
        """`_is_unread` says that the session still has the settings of the last work."""
        self._savepoints: list[tuple[str, int]] = []
        self._calls: set[object] = set()
        self._last_call, self._variables = "", self._server.variables

    async def before(
        self, seat: Seat, text: str, values: Any, is_set_up: bool = False, found: Scan | None = None
    ) -> list[Change]:
        """Comes before each statement, and returns its changes."""
        found = found or self._server.scan(text, values)
        if found.savepoints and self.current is None and self._branch.can_ask():
            await self._repeat(seat)
        self._last = tick()
        for word, name in found.savepoints:
            self._follow(word, name, seat)
        if not ((found.sets or found.works) and self._branch.can_ask()):
            return []
        if self.current not in (None, seat):
            self._hand_over()
            self._has_others = True
        self.current, self._is_due = seat, self._is_due or self.current is not seat
        if self._is_due:
            await self._repeat(seat)
        await self._learn(found)
        if found.sets or (found.function and self._server.is_setter(found.function)):
            return await self._set(seat, found, text, values, is_set_up)
        await self._work(seat)
        if not found.function or self._has_handed_over:
            return []
        # The catalog is not read for a single connection, so the call counts both as work and as a change.
        self._last_call = found.function
        self._good = {key: time for key, time in self._good.items() if key[0] != f"{found.function}()"}
        self._calls.add((text, repr(values or None)))
        return self._put_in_force(seat.record(found, text, values, is_set_up))

    def _hand_over(self) -> None:
        self._has_unread_end |= bool(self.current and self.current.uncommitted_at)
        self._turn, self._has_handed_over, self._is_due = tick(), True, True

    def end(self, seat: Seat, keep: bool, since: int = 0) -> None:
        """Follows a seat's own `commit()` or `rollback()`."""
        if seat is not self.handle:
            seat.end(keep, since)
            if seat is self.current:
                self._hand_over()
            seat.uncommitted_at = 0

    async def _repeat(self, seat: Seat) -> None:
        """A seat that has the session to itself gets again what the library has ended or undone."""
        if any(name.endswith("()") and name not in self.in_force for name in seat.wanted()):
            await self._branch.read_catalog(self._server)
        if seat.repeat and not self._has_others:
            for change in seat.lacking(self.in_force):
                await self._note()
                await seat.repeat(change)
                self._put_in_force([replace(change)])

    async def _learn(self, found: Scan) -> None:
        """Reads the catalog if a call matters now, and completes earlier readings with new variables."""
        if self._has_handed_over and (found.function or (self._is_due and self._calls)):
            await self._branch.read_catalog(self._server)
        if self._has_handed_over and self._last_call and self._server.is_setter(self._last_call):
            # No reading preceded it, so the settings of the work before it are not known.
            self._worked, self._worker, self._is_unread = None, 0, False
        self._last_call, known, self._variables = "", self._variables, self._server.variables
        self._is_due |= known is not self._variables
        if known is not self._variables and (readings := [one for one in (self._worked, *self._ended) if one]):
            now = await self._read()
            for one in readings:
                one.update({name: now[name] for name in self._variables - one.keys()})

    async def _set(self, seat: Seat, found: Scan, text: str, values: Any, is_set_up: bool) -> list[Change]:
        # A call that has run before may be the first of several that set a connection up.
        if found.works and (text, repr(values or None)) not in self._calls:
            await self._check_own(seat, found.sets if found.sets_first else ())
        changes = seat.record(found, text, values, is_set_up)
        if found.function or not all(map(self._is_repeat, changes)):
            await self._note()
        self._calls.update(one.key for one in changes if found.function)
        if found.works:
            seat.uncommitted_at = seat.uncommitted_at or self._last
        return self._put_in_force(changes)

    def _is_repeat(self, change: Change) -> bool:
        old = self.in_force.get(change.name)
        later = (one for one in self.in_force.values() if old and one.time >= old.time)
        return bool(old and old.key == change.key) and not any(map(change.may_overlap, later))

    def _put_in_force(self, changes: list[Change]) -> list[Change]:
        for change in changes:
            change.covered, change.time, self._is_due = self.in_force.get(change.name), tick(), True
            self.in_force[change.name] = change
            if change.seat is not self.handle:
                self._taken.add(change.name)
        return changes

    async def _note(self) -> None:
        """Reads the settings of the work so far, because they are about to change."""
        self._is_contested |= self._worker not in (0, self._turn)
        if (self._is_unread or self._has_unread_end) and (self._has_handed_over or not self.is_alone):
            now = await self._read()
            self._worked = now if self._is_unread else self._worked
            if self._has_unread_end and now not in self._ended:
                self._ended.append(now)
            self._is_unread = self._has_unread_end = False

    async def keep_first(self) -> None:
        """Comes before hooks run. The first seat counts as having worked, because nobody has seen what its own have set."""
        if self.current and self.current.is_first and not (self._is_unread or self.current.is_closed):
            await self._check_worked()
            self._good |= _times(self.in_force)

    async def _work(self, seat: Seat) -> None:
        await self._check_worked()
        seat.uncommitted_at = seat.uncommitted_at or self._last
        if self._is_due:
            await self._check_own(seat, ())
            self._good |= _times(self.in_force)
            self._is_due = False

    async def _check_worked(self) -> None:
        self._worker = self._worker or self._turn
        if not self._is_unread and self._is_contested and self._worked:
            self._compare(self._worked, await self._read(), "earlier work had", self._free())
        elif not self._is_unread:
            self._good = {}
        self._is_unread = True

    async def _check_own(self, seat: Seat, excused: Container[str]) -> None:
        wanted, times = self.handle.wanted() | seat.wanted(), _times(self.in_force)
        for name, change in (self.in_force | wanted).items():
            if name in wanted:
                is_own = _has(times, change, wanted) or (self._is_unread and _has(self._good, change, wanted))
            else:
                is_own = seat is self.handle or bool(seat.origin) or (seat.is_first and change.is_hooked)
            if not (is_own or name in excused) and change.is_real():
                now = await self._read()
                names = [name] if name in now or name[-1] != ")" else sorted(self._server.chosen(now)) or [name]
                state = " and ".join(f"{one} is {shown(now.get(one))}" for one in names)
                own = (
                    f"has run {change.text:.200} {change.values or ''!s:.200}"
                    if name in wanted
                    else "has the pool's default"
                )
                raise self._refusal(f"{state} from other work, but this connection {own}".strip())
        if seat.origin:
            self._compare(await seat.origin(), await self._read(), "this connection has", wanted)

    def _free(self) -> set[str]:
        """The names that only the handle has set, which then hold for all work."""
        has_call = any(name.endswith("()") and self._server.is_setter(name[:-2]) for name in self._taken)
        return set() if has_call else self.handle.wanted().keys() - self._taken

    async def _read(self) -> Settings:
        return await self._branch.read_settings(self._server)

    def _compare(self, right: Settings, now: Settings, whose: str, excused: Container[str]) -> None:
        if name := min((one for one in difference(now, right) if one not in excused), default=""):
            raise self._refusal(f"{name} is {shown(now.get(name))}, but {whose} {shown(right.get(name))}")

    def _refusal(self, why: str) -> Exception:
        return self._branch.state.fail(other_settings(self._branch.name, why))

    def _follow(self, word: str, name: str, seat: Seat) -> None:
        at = max((at for at, one in enumerate(self._savepoints) if one[0] == name), default=-1)
        if word == "savepoint":
            self._savepoints.append((name, self._last))
        elif at >= 0:
            del self._savepoints[at + (word == "rollback") :]
            if word == "rollback" and not self._server.is_mysql:
                self.undo(self._savepoints[at][1], lambda change: change.seat is seat and not change.is_set_up)

    def failed(self) -> None:
        """The last statement has failed, and so has set nothing."""
        self.undo(self._last, lambda _: True)

    def undo(self, time: int, is_expected: Callable[[Change], bool]) -> None:
        """Takes back the changes after a time. A seat still wants one unless it `is_expected` to be undone."""
        seats = {self.current} if self.current else set()
        for name, last in list(self.in_force.items()):
            change: Change | None = last
            while change and change.time > max(time, self._opened_at):
                seats.add(change.seat)
                self._good.pop((name, change.key), None)
                change, self._is_due = change.covered, True
            self.in_force.update({name: change}) if change else self.in_force.pop(name)
            if last.key != (change and change.key) and last.is_real():
                self._is_unread = self._has_unread_end = False
        for seat in seats:
            if seat.uncommitted_at > time:
                seat.uncommitted_at = 0
            for made in seat.changes.values():
                while made and made[-1].time > max(time, self._opened_at) and is_expected(made[-1]):
                    made.pop()

    def has_checks(self) -> bool:
        """Whether `before_commit` has anything to do."""
        return (bool(self._ended and not self._server.is_mysql) or self._spoils_held()) and self._branch.can_ask()

    def _spoils_held(self) -> bool:
        return self._lender.is_unique and not self._lender.is_closed and self.is_spoiled(has_failed=False)

    async def before_commit(self) -> None:
        """Refuses the commit if it would give deferred triggers other settings than their own connection's commit.

        It also refuses one after which a connection that cannot be replaced would have to be closed.
        """
        if self._spoils_held() and self._worked and self._is_contested:
            await self._check_worked()
            self._good |= _times(self.in_force)
        if self._spoils_held():
            raise self._refusal("another connection has made a lasting setting on one that the application still holds")
        now, free = await self._read(), self._free()
        other = next((one for one in self._ended if difference(now, one).keys() - free), None)
        if other and (await self._branch.ask_about_settings(_HAS_DEFERRED_TRIGGERS)).rows:
            self._compare(other, now, "the deferred triggers of earlier work need", free)

    def is_spoiled(self, has_failed: bool) -> bool:
        """Whether the connection keeps a setting that the application will not reset on it, so that it must be closed."""
        for name, last in self.in_force.items():
            change: Change | None = last
            while change and not change.is_lasting():
                change = change.covered
            if not change or change.time < self._opened_at or change.seat is self.handle:
                continue
            is_dropped = all(one.key != change.key for one in change.seat.changes.get(name, ()))
            if not self._lender.is_closed:
                if name not in self._lender.wanted() and not (change.is_hooked and (name, change.key) in self._good):
                    return True
            elif is_dropped or has_failed or not (change.is_set_up or change.seat.is_closed):
                return True
        return False
