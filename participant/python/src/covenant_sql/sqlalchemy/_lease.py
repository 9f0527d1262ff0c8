"""Lends the pool's connection of a router to a branch."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Protocol

from sqlalchemy.util import greenlet_spawn

from .._core.branch import Branch
from .._core.settings import Settings
from .._core.sharing import Sharing
from .._core.sources import Lease
from ._engines import wait
from ._pool_hooks import DryRun


class Lender(Protocol):
    """What a lease asks the owner of its connection. `Router` explains the methods."""

    def level(self) -> str: ...

    def is_read_only(self) -> bool: ...

    def database(self) -> str: ...

    def is_set_up(self) -> bool: ...

    def sharing_for(self, branch: Branch) -> Sharing | None: ...

    def take_back(self, lease: PoolLease, is_clean: bool) -> None: ...


class PoolLease(Lease):
    """A router's connection, for the time of one branch."""

    seats: Sharing | None = None
    is_hooked = False
    """The application's code runs at each checkout of its pool."""
    dry_run: DryRun | None = None
    spare: Any = None
    """A copy of the pool, for its listeners to run in while the pool itself is full."""
    usual: Settings | None = None
    """The settings of another connection of the pool, once they were needed."""

    def __init__(self, lender: Lender, pooled: Any) -> None:
        super().__init__(pooled.driver_connection)
        self.lender, self.pooled = lender, pooled
        self._turn: Any = asyncio.Lock() if self.driver.is_async else threading.RLock()
        vars(self.driver)["adapter"] = pooled.dbapi_connection
        self._savepoints = 0

    def name_savepoint(self) -> str:
        """A name that no other session of the branch has. Later branches repeat it, which spares pg_stat_statements."""
        self._savepoints += 1
        return f"covenant_session_{self._savepoints}"

    def database(self) -> str:
        return super().database() or self.lender.database()

    def opened(self, branch: Branch) -> None:
        self.seats = self.lender.sharing_for(branch)

    async def before(self, query: object, values: object) -> None:
        if self.seats:
            await self.seats.before(self.driver.text_of(query), None, values, self.is_hooked)

    def has_checks(self) -> bool:
        return bool(self.seats and self.seats.has_checks())

    async def before_commit(self) -> None:
        if self.seats:
            await self.seats.before_commit()

    async def settle(self) -> None:
        if self.seats:
            await self.seats.settle()

    def undone(self, is_by_driver: bool = False) -> None:
        if self.seats:
            self.seats.undone(is_by_driver)

    @contextmanager
    def in_turn(self) -> Iterator[None]:
        """Sessions of several threads or tasks may share the branch, so their statements take turns."""
        wait(True, lambda _: self._turn.acquire()) if self.driver.is_async else self._turn.acquire()
        try:
            yield
        finally:
            self._turn.release()

    async def give_back(self, is_clean: bool) -> None:
        if self.driver.is_async:
            await greenlet_spawn(self._give_back, is_clean)
        else:
            self._give_back(is_clean)

    def _give_back(self, is_clean: bool) -> None:
        self.lender.take_back(self, is_clean)
        if self.spare:
            self.spare.dispose()
