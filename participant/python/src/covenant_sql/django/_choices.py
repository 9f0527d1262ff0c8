"""Makes a setting of an alias last as long as in Django, where only the alias's own blocks end it or undo it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from covenant_client.waiting import block

from .._core.branch import Branch
from .._core.scope import Scope
from .._core.settings import Effect, Settings, difference, set_by
from .._core.sources import Lease
from .._core.statements import first_word


class _Change(NamedTuple):
    wrapper: Any
    is_local: bool
    scope: Scope
    before: Settings
    after: Settings
    """It is emptied when the change ends."""


class Choices:
    """What the aliases in PostgreSQL have set inside a block that is not their own."""

    def __init__(self) -> None:
        self.changes: list[_Change] = []

    @contextmanager
    def watching(self, wrapper: Any, sql: str, effect: Effect) -> Iterator[None]:
        """Surrounds a statement that sets something."""
        with wrapper.branch.used(wrapper.branch.state.root):
            is_early = first_word(sql) in ("SET", "RESET") and block(wrapper.branch.is_locking_early())
        if is_early:
            yield
            return
        before = _read(wrapper)
        _before_change(wrapper, before)
        yield
        after = difference(before, now := _read(wrapper)) | set_by(sql, now)
        is_local = wrapper.covenant_server.is_local(effect, sql)
        # What a function has set for an unknown time must not be made to last.
        if after and (is_local or effect is Effect.LASTING):
            self.changes.append(_Change(wrapper, is_local, wrapper.branch.state.innermost, before, after))

    def forget(self, wrapper: Any) -> None:
        """A failed block refuses the application's own reset too, so what that was meant to end must not outlast it."""
        for change in self.changes:
            if change.wrapper is wrapper and not change.is_local:
                change.after.clear()

    def _since(self, count: int) -> list[_Change]:
        return [one for one in self.changes[count:] if one.after and not one.scope.is_dropped()]

    def end_local(self, wrapper: Any) -> None:
        """The outermost block of an alias has ended, which the server sees only as a savepoint."""
        wanted: Settings = {}
        for change in self._since(0):
            if change.wrapper is wrapper and change.is_local:
                wanted = {name: change.before.get(name) for name in change.after} | wanted
                change.after.clear()
            elif change.wrapper is wrapper:
                wanted |= {name: value for name, value in change.after.items() if name in wanted}
        if wrapper.branch:
            wrapper.branch.lease.turn = object()
        if wanted:
            _before_change(wrapper, now := _read(wrapper))
            _write(wrapper, wanted, is_local=True)
            ended = {name: now.get(name) for name in wanted if now.get(name) != wanted[name]}
            wrapper.branch.lease.checks.overwritten(ended)

    def rolled_back(self, count: int, by: Any) -> None:
        """Repeats what the rollback of one alias has undone for the others. `count` changes are older than its savepoint."""
        for change in self._since(count):
            if (wrapper := change.wrapper) is by:
                change.after.clear()
            elif wrapper.branch:
                _write(wrapper, change.after, change.is_local)
            elif wrapper.connection and not change.is_local:
                with wrapper.aside(), wrapper.wrap_database_errors:
                    block(wrapper.covenant_server.write(Lease(wrapper.connection).driver.run, change.after, False))


def _read(wrapper: Any) -> Settings:
    branch: Branch = wrapper.branch
    with branch.used(branch.state.root):
        return block(branch.read_settings(wrapper.covenant_server))


def _before_change(wrapper: Any, now: Settings) -> None:
    with wrapper.branch.used(wrapper.branch.state.root):
        block(wrapper.branch.lease.checks.catch_up())
        block(wrapper.branch.lease.checks.before_change(wrapper.branch.lease.turn, now))


def _write(wrapper: Any, settings: Settings, is_local: bool) -> None:
    branch: Branch = wrapper.branch
    wrapper.tenant_notes.undone()
    with branch.used(branch.state.root):
        block(branch.write_settings(wrapper.covenant_server, settings, is_local))
