"""Lends the pool's connection of a router to a branch."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Protocol

from sqlalchemy.util import greenlet_spawn

from .._core.branch.base import Branch
from .._core.branch.sharing import Sharing
from .._core.branch.sources import Lease
from .._core.branch.state import COMMITTED
from ._engines import wait
from ._pool_hooks import Hooks


class Lender(Protocol):
    """What a lease asks the owner of its connection. `Router` explains the methods."""

    def level(self) -> str: ...

    def is_read_only(self) -> bool: ...

    def database(self) -> str: ...

    def sharing_for(self, branch: Branch) -> Sharing | None: ...

    def take_back(self, lease: PoolLease, is_clean: bool) -> None: ...


class PoolLease(Lease):
    """A router's connection, for the time of one branch."""

    seats: Sharing | None
    hooks: Hooks | None = None

    def __init__(self, lender: Lender, pooled: Any) -> None:
        super().__init__(pooled.driver_connection)
        self.lender, self.pooled = lender, pooled
        self._turn: Any = asyncio.Lock() if self.driver.is_async else threading.RLock()
        vars(self.driver)["adapter"] = pooled.dbapi_connection
        self._savepoints = 0
        self.exposed: set[object] = set()
        """The seats that have got the driver's connection, whose statements nobody sees."""

    def name_savepoint(self) -> str:
        """A name that no other session of the branch has. Later branches repeat it, which spares pg_stat_statements."""
        self._savepoints += 1
        return f"covenant_session_{self._savepoints}"

    def database(self) -> str:
        return super().database() or self.lender.database()

    def opened(self, branch: Branch) -> None:
        self.seats, self._state = self.lender.sharing_for(branch), branch.state
        self._infos = [dict(self.pooled.info)]

    def new_info(self) -> dict[Any, Any]:
        """The `info` for a connection that shares the branch. A listener may note there which tenant the session has."""
        self._infos.append(dict(self._infos[0]))
        return self._infos[-1]

    async def before(self, query: object, values: object) -> None:
        if self.seats:
            await self.seats.before(self.seats.handle, self.driver.text_of(query), values)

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
        keeps_settings = self.seats and (self._state.outcome == COMMITTED or self.seats.handle.server.is_mysql)
        if self.seats and keeps_settings and self.seats.is_spoiled(bool(self._state.failure)):
            is_clean = False
        if self.seats and self.seats.in_force and keeps_settings and is_clean:
            for info in self._infos[1:]:
                self.pooled.info.update(one for one in info.items() if one not in self._infos[0].items())
        elif self.hooks and not is_clean:
            with suppress(Exception):
                self.hooks.check_in()
        self.lender.take_back(self, is_clean)
