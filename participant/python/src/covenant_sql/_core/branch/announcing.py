"""Announces a branch: it lowers the session's timeouts, and lets the agent see which transaction the session is in."""

import math
from abc import abstractmethod
from typing import NamedTuple

from ...errors import Error
from .errors import BranchErrors
from .state import worker


class Announcement(NamedTuple):
    is_for_agent: bool = False
    has_timeouts: bool = False


class Announcing(BranchErrors):
    """Decides when a branch is announced, and which thread or task does it."""

    is_open: bool

    def __init__(self) -> None:
        self._users: dict[object, object] = {}
        """The thread or task of each call that is running."""
        self._announced = Announcement()
        """What `announce` last applied. Another announcement is due while this differs from `_wanted()`."""
        self._is_announcing = self.is_reserved = False

    async def announce(self) -> None:
        """Lowers the session's timeouts, and lets the agent recognise the session of a global transaction."""

    @abstractmethod
    def is_used(self) -> bool:
        """Whether the application is inside a call."""

    @abstractmethod
    def count_if_writer(self, is_commit: bool = False) -> None:
        """Counts the database against the limit of a transaction, if the branch has written."""

    def _wanted(self) -> Announcement:
        return Announcement(self.state.is_coordinated, min(self.state.until, self.state.lock_timeout) < math.inf)

    def needs_announcement(self) -> bool:
        """Whether `announce` is due, and can run now."""
        return self._announced != self._wanted()

    async def catch_up(self) -> None:
        """Announces the branch if that is due. Nothing else may be using the connection."""
        if self._is_announcing or not self.needs_announcement():
            return
        self._is_announcing, wanted = True, self._wanted()
        try:
            await self.announce()
            self._announced = wanted
            self.count_if_writer()
        except Error as error:
            # The application would take it for the failure of its own statement, and might go on.
            self.state.fail(error)
            raise
        finally:
            self._is_announcing = False

    def is_hidden_at_work(self) -> bool:
        """Whether another thread or task runs a statement that the agent cannot see, and that no timeout ends."""
        with self.state.lock:
            return not self._announced.is_for_agent and any(user not in (None, worker()) for user in self._users.values())

    def reserve(self) -> bool:
        """Makes the application's statements wait for `catch_up_reserved`, unless one is running or nothing is due."""
        with self.state.lock:
            is_free = self.is_open and not (self.is_used() or self.is_cut)
            self.is_reserved |= (is_taken := is_free and self.needs_announcement())
            return is_taken

    async def catch_up_reserved(self) -> None:
        """Announces a branch that `reserve` has reserved, and then lets the application's statements go on."""
        try:
            await self.catch_up()
        finally:
            self.is_reserved = False
