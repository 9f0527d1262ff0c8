"""Adds events, operations and the receipts of called services to a transaction, and drops those that are undone."""

from __future__ import annotations

import secrets
import sys
from collections.abc import Callable
from concurrent.futures import Future

from covenant.v1 import types_pb2 as types
from covenant.v1.database_pb2 import Receipt

from covenant_client.waiting import BLOCKING, Waiter, block

from ...errors import Aborted
from ..branch.scope import Scope
from ..protocol.formats import (
    read_receipt,
)
from .opening import Opening
from .setup import Setup
from .work import Work


class Adding(Opening):
    """The part of a transaction that holds its work other than its own SQL."""

    def __init__(self, setup: Setup, id: str, timeout: float | None, lock_timeout: float | None) -> None:
        super().__init__(setup, id, timeout, lock_timeout)
        self._work = Work()
        self.open_calls: dict[str, tuple[Scope, str]] = {}
        """For each open call to another service: the scope that began it, and its target."""
        self._has_called = self._has_failed_call = False

    def _add(self, handle: Scope, add: Callable[[Work], None]) -> Scope:
        with self.failing():
            self.state.scope_of(handle)
            # An event loop must not wait here, and nothing takes effect before the next await of the library.
            if not self.setup.for_asyncio:
                block(self.become_global(BLOCKING))
            with self.state.lock:
                scope, self._must_become_global = self.state.scope_of(handle), True
                self._work.add_for(scope, add)
                return scope

    def emit(self, handle: Scope, event: types.Event) -> None:
        self._add(handle, lambda work: work.add_events([event])).events += 1

    def operation(self, handle: Scope, participant: str, operation: bytes) -> None:
        with self.failing():
            if participant in self.setup.sources:
                raise ValueError(f"{participant} is a database, which takes no operation; use its connection")
        self._add(handle, lambda work: work.add_operation(participant, operation)).participants.add(participant)

    async def open_call(self, io: Waiter, handle: Scope, target: str) -> tuple[str, str]:
        """Begins a call to another service, and returns the child's name and the context."""
        with self.failing():
            whole, child = await self.become_global(io), secrets.token_hex(8)
        with self.state.lock:
            self.open_calls[child] = self.state.scope_of(handle), str(target)
            self._has_called = True
        return child, whole.write_context(child)

    def end_call(self, child: str, header: str | None, is_success: bool) -> None:
        """Adds the receipt of a successful call, or releases that of a failed one. Only the first end of a call counts."""
        whole, read = self.state.whole, read_receipt(header or "")
        assert whole
        receipt = read if read and read.child == child else None
        if self.state.is_test:
            # A test's stand-in for a service gives no receipt.
            receipt = Receipt()
        with self.state.lock:
            if child not in self.open_calls:
                return
            scope, target = self.open_calls.pop(child)
            self._has_failed_call |= not is_success
            if is_success and not self.state.has_ended and not scope.is_dropped():
                if not receipt:
                    what = "a receipt that is malformed or another call's" if header else "no receipt"
                    way_out = "give it Covenant's middleware, and let proxies pass the header covenant-receipt"
                    raise self.state.fail(Aborted("RECEIPT_MISSING", f"a service answered with {what}; {way_out}"))
                try:
                    self._work.add_for(scope, lambda work: work.add_receipt(receipt, whole))
                except ValueError as error:
                    raise self.state.fail(Aborted("RECEIPT_REFUSED", str(error))) from error
                scope.add_call(target, receipt.tree)
                return
        if receipt and not self.state.is_test:
            self.setup.release_receipt(whole, receipt)
        if is_success:
            self.state.scope_of(scope)

    def has_dropped(self, child: str) -> bool:
        """Whether a call has ended, or belongs to an aborted child."""
        with self.state.lock:
            return child not in self.open_calls or self.open_calls[child][0].is_dropped()

    def release_dropped(self, since: int = sys.maxsize) -> list[Future[None]]:
        """Forgets the work of aborted children and what was added `since` a position, and releases their receipts."""
        self._work, dropped = self._work.split(since)
        return self.setup.release(self.state.whole, dropped) if self.state.whole else []

    def position(self) -> int:
        """The number of additions so far. A framework notes it at a savepoint, and gives it to `release_dropped` to undo."""
        return len(self._work.additions)
