"""Tells test mode whether a transaction has sent NOTIFY, which PostgreSQL would refuse to prepare.

No query shows that, and a test's server may be unable to prepare at all. So the server is asked to trace each NOTIFY.
"""

from __future__ import annotations

from ..._drivers import PostgresDriver, Status, as_text

ADVICE = "use tx.emit(), or notify after the commit"
_OWN_IDS = "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'transactionid'"


class Notifications:
    def __init__(self, driver: PostgresDriver, number: str) -> None:
        self._driver, self._number, self._ids_before = driver, number, 0
        self._is_new = self._has_any = False
        self.stop = driver.hear_notices(self._hear)

    def _hear(self, message: str) -> None:
        self._is_new |= "Async_Notify(" in message

    async def trace(self, is_enclosed: bool = False) -> None:
        """Makes the server report each NOTIFY. It must run just after the begin of the branch."""
        await self._driver.run("SET LOCAL trace_notify = on; SET LOCAL client_min_messages = debug1")
        if is_enclosed:
            self._ids_before = await self._count_ids()

    async def _count_ids(self) -> int:
        return int((await self._driver.run(_OWN_IDS)).rows[0][0])

    async def has_written(self) -> bool:
        """Whether a branch inside a test's transaction has written. Its savepoint gets an id at its first write."""
        return await self._count_ids() > self._ids_before

    async def note(self) -> None:
        """Records a new NOTIFY in a setting, which a rollback to a savepoint undoes together with the notification."""
        if self._is_new and not self._driver.is_busy():
            self._is_new = False
            if self._driver.status() is Status.IN_TRANSACTION:
                self._has_any = True
                await self._driver.run(f"SET LOCAL covenant.notified = '{self._number}'")

    async def are_waiting(self) -> bool:
        """Whether a commit would deliver a notification."""
        await self.note()
        return self._has_any and as_text((await self._driver.show(["covenant.notified"]))[0]) == self._number
