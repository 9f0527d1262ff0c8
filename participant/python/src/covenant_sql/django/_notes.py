"""Remembers the tenant of an alias, because `outside()` cannot ask a transaction that has failed."""

from __future__ import annotations

import re

from covenant_client.waiting import block

from .._core.branch import Branch
from .._core.postgres import QUERIES
from .._core.settings import Effect, Server, Settings, is_variable
from .._core.statements import first_word

_ABOUT_TENANTS = re.compile(
    r"search_path|schema|role|authorization|time.?zone|set_config|database|\bUSE\b|@|[a-z]\.[a-z]", re.I
)
"""It finds the settings that `outside()` takes along, in a name or a statement."""


def about_tenants(settings: Settings) -> Settings:
    """The part of a reading that `outside()` takes along."""
    return {name: value for name, value in settings.items() if _ABOUT_TENANTS.search(name) or is_variable(name)}


class Notes:
    """What the application's own statements have done to the settings of one connection."""

    def __init__(self, server: Server, effects: set[Effect]) -> None:
        self._server, self.effects = server, effects
        self.known: Settings = {}
        self.unread: set[Effect] = set()
        """The effects that `known` may lack."""

    def add(self, text: str, effect: Effect) -> None:
        """Comes before a statement that may set something."""
        if effect is Effect.HIDDEN or _ABOUT_TENANTS.search(text):
            self.effects.add(Effect.LASTING if self._server.is_mysql else effect)
            self.unread.add(effect)

    def before(self, branch: Branch, sql: object, effect: Effect) -> None:
        """Reads the settings before a statement of a block, unless that would take the snapshot too early."""
        if self.unread == {Effect.HIDDEN} and not self._server.may_have_setters():
            self.unread.clear()
        if not self.unread or effect > Effect.HIDDEN or self._server.is_mysql or not branch.can_ask():
            return
        if (word := first_word(text := branch.driver.text_of(sql))) in QUERIES:
            branch.expect(text)
        if branch.reads_freely() or word not in ("SET", "RESET", "SHOW", "LOCK", "SAVEPOINT", "RELEASE", "ROLLBACK"):
            with branch.used(branch.state.root):
                self.known, self.unread = about_tenants(block(branch.read_settings(self._server))), {effect} - {Effect.NONE}

    def undone(self) -> None:
        """The settings may have changed without a statement of the application."""
        self.unread = set(self.effects)

    def transaction_ended(self) -> None:
        """The local settings have ended with it."""
        self.effects.discard(Effect.LOCAL)
        self.known = {}
        self.undone()
