"""Gives PostgreSQL's deferred triggers the settings of the statements that caused them.

A turn is one transaction of one of the application's connections that share a branch. When the settings change between two
turns, a note records which triggers got rows: each is a cause. Until then nothing is sent. See docs/internals/tenants.md
"""

from __future__ import annotations

from typing import NamedTuple

from .._drivers import as_text
from ..errors import Misuse
from .branch import Branch
from .settings import Server, Settings, difference

_CAN_TELL = (
    "SELECT bool_and(has_table_privilege('public', t, 'SELECT')) AND current_setting('track_counts')::bool "
    "FROM unnest('{pg_constraint,pg_trigger,pg_locks}'::text[]) t"
)
_CHANGED_ROWS = (
    "SELECT connamespace::regnamespace || '.' || quote_ident(conname), sum("
    "(tgtype & 4) * pg_stat_get_xact_tuples_inserted(tgrelid) + (tgtype & 8) * pg_stat_get_xact_tuples_deleted(tgrelid) "
    "+ (tgtype & 16) * pg_stat_get_xact_tuples_updated(tgrelid))::text, "
    "bool_and(has_schema_privilege(connamespace, 'USAGE')) FROM pg_trigger JOIN pg_constraint c ON c.oid = tgconstraint "
    "WHERE contype = 't' AND condeferrable AND tgenabled <> 'D' "
    "AND tgrelid = ANY (ARRAY(SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock')) "
    "GROUP BY 1 UNION ALL SELECT NULL, set_config('covenant.notes', '%d', true), NULL"
)
"""The counts may include earlier transactions of the session, so the locks tell which tables this one has written."""
_KEPT_NOTES = "SELECT concat('0', current_setting('covenant.notes', true))"
"""Reads the number of the last note, which a rollback takes back to what it was at the savepoint."""
_LAST_WRITE = object()
"""Stands for a turn that has the settings of the block's last write."""


class _Cause(NamedTuple):
    trigger: str
    turn: object
    note: int
    can_name: bool


class DeferredChecks:
    def __init__(self, branch: Branch, server: Server) -> None:
        self._branch, self._server = branch, server
        self._turn: object = None
        """The last turn that has written or changed a setting."""
        self._first_writer: object = None
        """The first turn that has written since the last note."""
        self.is_stale = False
        """A rollback to a savepoint has followed the last note, so `catch_up` must drop the causes that it has undone."""
        self._can_tell: bool | None = None
        self._changed_rows: dict[str, str] = {}
        self._notes = 0
        self._noted: Settings | None = None
        """The settings at the last note."""
        self._causes: list[_Cause] = []
        self._settings: dict[object, Settings] = {}
        self._of_writer: Settings | None = None
        """The values that the last write ran with, for each setting that the library has changed since."""

    def ran(self, turn: object, is_write: bool) -> None:
        """Notes a statement whose settings are in place. Any query may write, but only a known write replaces a turn."""
        if is_write or self._turn is None:
            self._turn = turn
        if is_write:
            self._of_writer, self._first_writer = {}, self._first_writer or turn

    def overwritten(self, settings: Settings) -> None:
        """Remembers the old values of settings that the library changes, because the last write ran with them."""
        if self._of_writer is not None:
            self._of_writer = settings | self._of_writer

    def undone(self) -> None:
        self.is_stale = bool(self._can_tell)

    async def catch_up(self) -> None:
        """Drops the causes that a rollback has undone. The server's own counts still include their rows."""
        if self.is_stale and self._branch.can_ask():
            self.is_stale, kept = False, int((await self._branch.ask_about_settings(_KEPT_NOTES)).rows[0][0])
            if kept < self._notes:
                self._turn = None
                await self._note_causes({}, None)
                # The first note after the savepoint may have older rows too.
                self._causes = [one for one in self._causes if one.note <= kept + 1 and one.trigger in self._changed_rows]

    async def before_change(self, turn: object, own: Settings) -> None:
        """Notes the causes so far, before `turn` changes the settings. `own` is how those differ from the first reading."""
        if self._branch.has_snapshot and not self._server.is_mysql:
            if self._turn is not turn and (self._turn or self._notes):
                await self._note_causes(own, self._turn)
            elif self._first_writer not in (None, turn):
                # The rows may be those of an earlier turn, which has ended with these settings, or those of this one.
                await self._note_causes(own, object(), _LAST_WRITE)
        self._turn = turn

    async def _note_causes(self, own: Settings, turn: object, *others: object) -> None:
        if self._can_tell is None:
            self._can_tell = bool((await self._branch.ask_about_settings(_CAN_TELL)).rows[0][0])
        if turn and own == self._noted:
            # Nothing has changed since the last note, so it does not matter which turn wrote the rows that it found.
            self._causes = [one for one in self._causes if one.turn is not _LAST_WRITE or one.note < self._notes]
        self._notes, self._first_writer, self._noted = self._notes + 1, None, own
        found = [("any", str(self._notes), False)]
        if self._can_tell:
            rows = (await self._branch.ask_about_settings(_CHANGED_ROWS % self._notes)).rows
            found = [(as_text(name), as_text(count), bool(can_name)) for name, count, can_name in rows if name]
        caused = [(name, can_name) for name, count, can_name in found if count != self._changed_rows.get(name, "0")]
        self._changed_rows = {name: count for name, count, _ in found}
        if turn and (caused or turn in self._settings):
            self._causes += (
                _Cause(name, one, self._notes, can_name) for name, can_name in caused for one in (turn, *others)
            )
            self._settings[turn] = own

    def is_due(self) -> bool:
        """Whether `before_commit` has anything to do."""
        return bool(self._causes or self._of_writer) and not self._server.is_mysql and self._branch.can_ask()

    def _wanted(self, trigger: str, common: Settings, last: Settings, mixed: set[str]) -> Settings:
        turns = [one.turn for one in self._causes if one.trigger == trigger]
        every = [last if turn is _LAST_WRITE else common | self._settings[turn] for turn in turns]
        mixed.update(name for one in every for name in difference(every[0], one))
        return every[0]

    async def before_commit(self, common: Settings, actual: Settings, own: Settings) -> None:
        """Runs the triggers that need other settings than the commit can have, and gives it those of the rest."""
        await self.catch_up()
        await self._note_causes(own, self._turn)
        # Another role may lack the rights on the agent's tables.
        role = {"role": actual["role"]}
        last, mixed = actual | (self._of_writer or {}) | role, set[str]()
        triggers = dict.fromkeys(one.trigger for one in self._causes if one.trigger in self._changed_rows)
        wanted = {name: self._wanted(name, common, last, mixed) for name in triggers}
        unnamed = [wanted.pop(one.trigger) for one in self._causes if not one.can_name and one.trigger in wanted]
        at_commit = [last, *wanted.values(), *unnamed][-1] | role
        mixed.update(name for one in unnamed for name in difference(one, at_commit))
        if mixed:
            why = f"the rows of a deferred trigger in {self._branch.name} had several values of {', '.join(sorted(mixed))}"
            unless = (
                "" if self._can_tell else ". If it has no such trigger, let PUBLIC read pg_catalog, and set track_counts"
            )
            raise Misuse("OTHER_SETTINGS", f"{why}, so nothing was committed; use one tenant in each transaction{unless}")
        while wanted:
            settings = next(iter(wanted.values()))
            # The server keeps the order of the triggers in one statement.
            alike = [name for name in list(wanted) if not difference(settings, wanted[name]) and wanted.pop(name)]
            if difference(at_commit, settings):
                await self._branch.write_settings(self._server, difference(actual, settings))
                await self._branch.run_triggers(", ".join(alike))
                actual = settings
        await self._branch.write_settings(self._server, difference(actual, at_commit))
