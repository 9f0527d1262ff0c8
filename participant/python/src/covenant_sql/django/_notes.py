"""Remembers the tenant of an alias, because `outside()` cannot ask a transaction that has failed."""

from __future__ import annotations

from covenant_client.waiting import block

from .._core.branch.base import Branch
from .._core.settings.scanning import Scan
from .._core.settings.server import Server, Settings, is_variable

_ABOUT_TENANTS = ("search_path", "role", "timezone", "time_zone", "database", "all")


def about_tenants(settings: Settings) -> Settings:
    """The part of a reading that `outside()` takes along."""
    return {name: value for name, value in settings.items() if name in _ABOUT_TENANTS or is_variable(name)}


class Notes:
    """What the application's own statements have done to the settings of one connection."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.kinds: set[str] = set()
        """It has "local", "lasting" and "call" once there has been such a statement."""
        self.unread: set[str] = set()
        """The kinds that `known` may lack."""
        self.known: Settings = {}

    def add(self, found: Scan) -> None:
        """Comes before each statement."""
        kinds = {"local" if is_local else "lasting" for name, is_local in found.sets.items() if about_tenants({name: None})}
        if found.function and self._server.may_set(found.function):
            kinds = {"lasting" if self._server.is_mysql else "call"}
        self.kinds |= kinds
        self.unread |= kinds

    def before(self, branch: Branch, found: Scan) -> None:
        """Reads the settings before the work that follows a change, which takes the snapshot anyway."""
        if self.unread and found.works and not (found.sets or self._server.is_mysql) and branch.can_ask():
            self.known = about_tenants(block(branch.read_settings(self._server)))
            self.unread = {"call"} if found.function and self._server.may_set(found.function) else set()

    def undone(self) -> None:
        """The settings may have changed without a statement of the application."""
        self.unread = set(self.kinds)

    def transaction_ended(self) -> None:
        """The local settings have ended with it."""
        self.kinds.discard("local")
        self.known = {}
        self.undone()
