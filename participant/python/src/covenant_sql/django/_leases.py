"""Lends the connection of an alias to a branch, but only in the thread of the transaction's block."""

from __future__ import annotations

import threading
from typing import Any

from django.db import connections

from covenant_client.waiting import Waiter, block

from .._core.branch.base import Branch
from .._core.branch.current import Entry, enclosing
from .._core.branch.sharing import Change, Seat, Sharing
from .._core.branch.sources import Lease, Source
from .._core.branch.state import State
from .._core.mysql.locked import holds_table_locks
from ..errors import Misuse


def is_elsewhere(entry: Entry) -> bool:
    """Whether the connections of the calling thread cannot join that transaction."""
    return not entry.state or entry.state.thread != threading.get_ident() or entry.handle._core.setup.for_asyncio


def refuse_if_bound(entry: Entry | None, alias: str) -> None:
    """Raises if the calling code belongs to a transaction that this thread's connections are not part of."""
    if entry and entry.is_binding():
        _refuse_thread(entry.handle._core.state, alias)


def _refuse_thread(state: State, alias: str) -> None:
    state.check()
    why = f"the alias {alias!r} was not changed, because Django's connections join only in the thread of a blocking block"
    ways_out = (
        "do it in that thread, or in on_commit(), or in `with covenant_sql.outside()` to commit separately. "
        "Asynchronous code calls a function that has the whole atomic block with sync_to_async"
    )
    raise state.fail(Misuse("OTHER_THREAD", f"{why}; {ways_out}"))


def taken(alias: str) -> Misuse:
    """The error for a use that could be meant for either of two transactions."""
    why = f"the connection of the alias {alias!r} is in another transaction than the current one"
    return Misuse("NESTED", f"{why}; do separate work in `with covenant_sql.outside()`")


class AliasLease(Lease):
    """The connection of an alias, for the time of one branch."""

    seats: Sharing

    def __init__(self, wrapper: Any) -> None:
        if wrapper.branch and not wrapper.is_in_test_case():
            raise taken(wrapper.alias)
        with wrapper.aside():
            wrapper.close_if_health_check_failed()
        wrapper.ensure_connection()
        super().__init__(wrapper.connection)
        self.seat = Seat(wrapper.covenant_server, self._repeat)
        self.wrapper, self.is_enclosed, self._before = wrapper, wrapper.is_in_test_case(), wrapper.branch
        # A `Covenant`'s own block is refused under table locks.
        if (
            wrapper.may_have_table_locks
            and not self.is_enclosed
            and wrapper.slot.thread_tx
            and wrapper.slot.thread_tx.leader
        ):
            with wrapper.aside():
                self.has_table_locks = wrapper.may_have_table_locks = block(holds_table_locks(self.driver))

    def database(self) -> str:
        return super().database() or str(self.wrapper.settings_dict["NAME"] or "")

    def opened(self, branch: Branch) -> None:
        self.wrapper.branch, self.seats = branch, Sharing(branch, self.seat, {})

    def repeat_undone(self) -> None:
        """Follows the rollback that another alias has asked for. In Django, what this one has committed would stay."""
        self.seat.end(keep=False)
        if not self.seat.server.is_mysql and self.wrapper.connection is self.raw:
            for change in self.seat.lacking({}):
                block(self._repeat(change))

    async def _repeat(self, change: Change) -> None:
        with self.wrapper.aside(), self.wrapper.wrap_database_errors, self.raw.cursor() as cursor:
            cursor.execute(change.text, change.values)

    async def give_back(self, is_clean: bool) -> None:
        self.wrapper.branch = self._before
        self.wrapper.tenant_notes.transaction_ended()
        if is_clean:
            self.wrapper.watch_driver()
        else:
            self.wrapper.drop_connection()


class AliasSource(Source):
    """Lends Django's connection to `tx.connection()` and to the claim of a key."""

    def __init__(self, name: str, alias: str) -> None:
        super().__init__(name)
        self.alias = alias

    def check_use(self, state: State) -> None:
        """As `Source.check_use`. Another thread's own work would end up in the transaction with its connection."""
        if state.thread != threading.get_ident():
            _refuse_thread(state, self.alias)

    async def borrow(self, io: Waiter, timeout: float) -> Lease:
        if (entry := enclosing()) and is_elsewhere(entry):
            refuse_if_bound(entry, self.alias)
        return AliasLease(connections[self.alias])

    async def borrow_another(self, io: Waiter, timeout: float) -> Lease:
        return _Spare(connections[self.alias])


class _Spare(Lease):
    """A connection with an alias's settings. The alias itself cannot connect again while its atomic block is open."""

    def __init__(self, wrapper: Any) -> None:
        super().__init__(wrapper.get_new_connection(wrapper.get_connection_params()))
        self._pool = getattr(wrapper, "pool", None)

    async def give_back(self, is_clean: bool) -> None:
        self._pool.putconn(self.raw) if self._pool else self.raw.close()
