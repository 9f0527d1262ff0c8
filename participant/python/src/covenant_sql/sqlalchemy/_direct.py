"""Runs a session's transaction without a core or a branch, while it is only queries on one connection to PostgreSQL.

Most transactions stay so. At anything else, such as a second database, a savepoint or an error, `Part.grow` makes a branch
of the open transaction. So every rule about failures is still the branch's.
"""

from __future__ import annotations

import asyncio
import os
import time
from typing import Generic, TypeVar

from covenant_client.waiting import Waiter

from .._drivers import Commit, PostgresDriver, Status
from ._engines import wait
from ._lease import Lender, PoolLease

R = TypeVar("R", bound=Lender)


class Direct(Generic[R]):
    """A transaction that the driver itself begins with its first query."""

    has_run = has_written = False
    """Whether any of its queries has succeeded, and whether one of those changes rows."""

    def __init__(self, router: R, lease: PoolLease, driver: PostgresDriver) -> None:
        self.lease, self.router, self.driver, self.began_at = lease, router, driver, time.monotonic()
        # It may become a branch in another process or thread.
        self.process, self.loop = os.getpid(), asyncio.get_running_loop() if driver.is_async else None

    def is_sound(self) -> bool:
        """Whether it has neither failed nor ended, nothing is running in it, and this is no forked process."""
        return self.process == os.getpid() and self.driver.status() is Status.IN_TRANSACTION

    async def commit(self, _: Waiter) -> Commit | BaseException:
        """Returns what the database has answered, or what the driver has raised."""
        try:
            self.driver.adopt()
            if (answer := await self.driver.commit("")) is Commit.DONE:
                self.driver.unhook()
                await self.driver.restore()
        except BaseException as error:
            return error
        return answer

    def roll_back(self) -> None:
        """If that fails, it closes the connection, which has the same effect."""
        if self.process != os.getpid():
            return
        try:
            wait(self.driver.is_async, lambda _: self.driver.restore())
            self.lease.pooled.rollback()
        except BaseException as error:
            self.driver.discard()
            self.router.take_back(self.lease, is_clean=False)
            if not isinstance(error, Exception):
                raise
