"""Gives PostgreSQL's deferred triggers the settings of the statements that caused them.

A turn is one transaction of one seat. Nothing is sent unless the settings change between two turns.
docs/internals/tenants.md has the rule.
"""

from __future__ import annotations

from typing import NamedTuple

from .._drivers import as_text
from .branch import Branch
from .settings import Server, Settings, difference

_CAN_TELL = (
    "SELECT 1 WHERE has_table_privilege('public', 'pg_constraint', 'SELECT') "
    "AND has_table_privilege('public', 'pg_locks', 'SELECT') AND current_setting('track_counts')::bool"
)
_CHANGED_ROWS = (
    "SELECT CASE WHEN has_schema_privilege(connamespace, 'USAGE') "
    "THEN connamespace::regnamespace || '.' || quote_ident(conname) ELSE '' END, "
    "sum(pg_stat_get_xact_tuples_inserted(conrelid) + pg_stat_get_xact_tuples_updated(conrelid) "
    "+ pg_stat_get_xact_tuples_deleted(conrelid))::text FROM pg_constraint WHERE contype = 't' AND condeferrable "
    "AND conrelid = ANY (ARRAY(SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock')) "
    "GROUP BY 1 UNION ALL SELECT NULL, set_config('covenant.notes', '%d', true)"
)
"""The counts may include earlier transactions of the session, so the locks tell which tables this one has written."""
_KEPT_NOTES = "SELECT concat('0', current_setting('covenant.notes', true))"
"""A rollback takes this number back to what it was at the savepoint."""
_UNNAMED = ""
"""It stands for the triggers that cannot be run by their names."""


class _Cause(NamedTuple):
    trigger: str
    turn: object
    note: int


class DeferredChecks:
    """The deferred triggers of one branch."""

    def __init__(self, branch: Branch, server: Server) -> None:
        self._branch, self._server = branch, server
        self._turn: object = None
        """The last one that has written or changed a setting."""
        self.is_stale = False
        """A rollback has followed the last note."""
        self._can_tell: bool | None = None
        self._changed_rows: dict[str, str] = {}
        self._notes = 0
        self._causes: list[_Cause] = []
        self._settings: dict[object, Settings] = {}
        self._of_writer: Settings | None = None
        """What the library has overwritten since the last write."""

    def ran(self, turn: object, is_write: bool) -> None:
        """Follows the change of the settings for a statement. Any query may write, but only a write takes the turn."""
        if is_write or self._turn is None:
            self._turn = turn
        if is_write:
            self._of_writer = {}

    def overwritten(self, settings: Settings) -> None:
        """Learns of values that the library is taking away."""
        if self._of_writer is not None:
            self._of_writer = settings | self._of_writer

    def undone(self) -> None:
        """Follows a rollback to a savepoint."""
        self.is_stale = bool(self._can_tell)

    async def catch_up(self) -> None:
        """Comes before a statement. The server's counts keep the rows that a rollback has undone."""
        if self.is_stale and self._branch.can_ask():
            self.is_stale, kept = False, int((await self._branch.ask_about_settings(_KEPT_NOTES)).rows[0][0])
            if kept < self._notes:
                # The first note after the savepoint may have older rows too.
                self._causes, self._turn = [one for one in self._causes if one.note <= kept + 1], None
                await self._note_causes({})

    async def before_change(self, turn: object, own: Settings) -> None:
        """Comes before the settings change for a turn. `own` is how they differ from those that hold for all."""
        is_due = self._turn is not turn and (self._turn is not None or self._notes)
        if is_due and self._branch.has_snapshot and not self._server.is_mysql:
            await self._note_causes(own)
        self._turn = turn

    async def _note_causes(self, own: Settings) -> None:
        if self._can_tell is None:
            self._can_tell = bool((await self._branch.ask_about_settings(_CAN_TELL)).rows)
        before, self._changed_rows, self._notes = self._changed_rows, {_UNNAMED: str(self._notes + 1)}, self._notes + 1
        if self._can_tell:
            found = (await self._branch.ask_about_settings(_CHANGED_ROWS % self._notes)).rows
            self._changed_rows = {as_text(name): as_text(count) for name, count in found if name is not None}
        caused = [name for name, count in self._changed_rows.items() if count != before.get(name, "0")]
        if self._turn is not None and (caused or self._turn in self._settings):
            self._causes += (_Cause(name, self._turn, self._notes) for name in caused)
            self._settings[self._turn] = own

    def is_due(self) -> bool:
        """Whether `before_commit` has anything to do."""
        return bool(self._causes or self._of_writer) and not self._server.is_mysql and self._branch.can_ask()

    async def before_commit(self, common: Settings, own: Settings) -> None:
        """Runs the triggers that need other settings than the commit can have, and gives it those of the rest."""
        await self.catch_up()
        await self._note_causes(own)
        actual = common | own
        # Another role may lack the rights on the agent's tables.
        role = {"role": actual["role"]}
        last, wanted, mixed = actual | (self._of_writer or {}) | role, {}, set()
        for name in sorted({one.trigger for one in self._causes} & self._changed_rows.keys(), reverse=True):
            first, *others = (common | self._settings[one.turn] for one in self._causes if one.trigger == name)
            differing = {setting for other in others for setting in difference(first, other)}
            wanted[name] = first | {setting: last.get(setting) for setting in differing}
            mixed |= differing
        at_commit = [last, *wanted.values()][-1] | role
        mixed.update(difference(wanted.pop(_UNNAMED, at_commit), at_commit))
        if mixed:
            self._branch.state.sharing_rule.mixed(self._branch.name, mixed)
        for name, settings in wanted.items():
            if difference(at_commit, settings):
                await self._branch.write_settings(self._server, difference(actual, settings))
                await self._branch.run_triggers(name)
                actual = settings
        await self._branch.write_settings(self._server, difference(actual, at_commit))
