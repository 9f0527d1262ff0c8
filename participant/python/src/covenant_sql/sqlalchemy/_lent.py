"""Lends the pool's connection of a router to a branch."""

from __future__ import annotations

import asyncio
import threading
from typing import TYPE_CHECKING, Any

from sqlalchemy.util import greenlet_spawn

from .._core.sources import Lease

if TYPE_CHECKING:
    from ._connections import Router


class Lent(Lease):
    """A router's connection, for the time of one branch."""

    def __init__(self, router: Router, pooled: Any) -> None:
        super().__init__(pooled.driver_connection)
        self.router, self.pooled = router, pooled
        self.turn = asyncio.Lock() if self.driver.is_async else threading.RLock()
        """Sessions of several threads or tasks may share the branch, so their statements take turns."""
        vars(self.driver)["adapter"] = pooled.dbapi_connection
        self._savepoints = 0

    def name_savepoint(self) -> str:
        """A name that no other session of the branch has. Later branches repeat it, which spares pg_stat_statements."""
        self._savepoints += 1
        return f"covenant_session_{self._savepoints}"

    async def give_back(self, is_clean: bool) -> None:
        if self.driver.is_async:
            await greenlet_spawn(self.router.take_back, is_clean)
        else:
            self.router.take_back(is_clean)
