"""Holds what the parts of one transaction share: whether it may still be used, and who wants to know about its end."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from covenant_client import CallError
from covenant_client.waiting import Waiter

from ...errors import Aborted, Conflict, Deadlock, Error, Misuse, marked
from ..protocol.formats import MAX_WRITTEN_DATABASES, Global
from .scope import Scope

COMMITTED, ROLLED_BACK, UNKNOWN, PREPARED = "committed", "rolled back", "unknown", "prepared"
"""How a transaction can end. A called service's part is `PREPARED`, and never learns more."""

log = logging.getLogger("covenant_sql")
E = TypeVar("E", bound=Error)


def worker() -> object:
    """Identifies the calling task, or else its thread."""
    loop = asyncio._get_running_loop()
    return (id(asyncio.current_task(loop)), threading.get_ident()) if loop else threading.get_ident()


class Member:
    """A framework's part in a transaction, such as a session. It overrides the moments that it needs."""

    ends_first = False
    """The member's `ended` runs no code of the application, and is called before that of other members."""

    async def opened(self, io: Waiter, branch: Any) -> None:
        """Runs when a branch has been opened, before the application uses it."""

    async def before_commit(self, io: Waiter) -> None:
        """Runs once, before the last flush. It may run SQL and add members. If it raises, the transaction rolls back."""

    async def flush(self, io: Waiter, savepoints: bool) -> bool:
        """Sends what is pending, and says whether there was anything. With `savepoints` it also ends its own open ones."""
        return False

    def has_pending(self) -> bool:
        """Whether it has changes that it has not sent."""
        return False

    def before_savepoint(self) -> None:
        """Runs in blocking code before another framework sets a savepoint, whose rollback must not undo what is pending."""

    async def begin_child(self, io: Waiter, scope: Scope) -> None:
        """Runs after a flush, and before the child's savepoints are set."""

    async def end_child(self, io: Waiter, scope: Scope, keep: bool) -> None:
        """Runs before the child's savepoints are released or rolled back."""

    async def ended(self, io: Waiter, outcome: str) -> None:
        """Runs when the connections are back and the transaction is no longer current.

        After a commit, its exception reaches the application once all members have run. Otherwise it is logged.
        """

    async def afterwards(self, io: Waiter, outcome: str) -> None:
        """As `ended`, when all members have run that, so that the application's callbacks can use them again."""


class State:
    """Whether a transaction may still be used. Its branches and its calls share it."""

    def __init__(self, id: str, lock_timeout: float, ask: Callable[[Waiter, str], Awaitable[Deadlock | None]]) -> None:
        self.id, self.lock, self._ask = id, threading.RLock(), ask
        self.lock_timeout = lock_timeout
        """The longest wait for a lock, in seconds. It is infinite while the database's own timeout applies."""
        self.root = self.innermost = Scope()
        """Only the innermost open child may run SQL, because its savepoints cover whatever follows."""
        self.is_at_savepoint = False
        """A child is beginning or ending."""
        self.deadlock: Deadlock | None = None
        self._as_victim: Conflict | None = None
        self._signs = self._signs_asked = self._last_cancellation = 0
        """Signs of a deadlock are numbered: the last one, the last one asked about, and the last cancelled statement."""
        self.partial_effect: Misuse | None = None
        self.follows_part = False
        """A statement of the same block has committed by itself, so no error can say that nothing took effect."""
        self.has_ended = True
        """The transaction takes no more work. This is also true before its block begins."""
        self.failure: Error | None = None
        """Once it is set, the transaction cannot commit, and `check` raises it until the end."""
        self.until = math.inf
        """The deadline on the monotonic clock."""
        self.whole: Global | None = None
        """What the ids of its branches share. A branch in MySQL needs it before the transaction is global."""
        self.is_global = self.is_called = self.is_test = False
        self._writers: set[str] = set()
        self.outcome = ""
        self.process, self.thread = os.getpid(), threading.get_ident()

    @property
    def is_coordinated(self) -> bool:
        """Whether the coordinator and the agent's tables are used."""
        return self.is_global and not self.is_test

    def left_s(self) -> float:
        return self.until - time.monotonic()

    def own(self, error: E) -> E:
        """Marks an error as this transaction's."""
        error.transaction_id = error.transaction_id or self.id
        if self.follows_part and error.effect == "nothing":
            marked(error, error.reason, "partial")
        return error

    def fail(self, error: E) -> E:
        """Makes sure that the transaction does not commit, even if the application swallows the error."""
        self.failure = self.failure or error
        return self.own(error)

    def fail_child(self, error: Error, scope: Scope | None = None) -> None:
        """As `fail`, for what a rollback to a savepoint undoes. In a child, it fails only that."""
        scope = scope or self.innermost
        if scope.parent:
            scope.failure = scope.failure or self.own(error)
        else:
            self.fail(error)

    def count_writer(self, database: str) -> None:
        """Notes a database whose branch will be prepared. It fails the transaction if one commit cannot list so many."""
        self._writers.add(database)
        if len(self._writers) > MAX_WRITTEN_DATABASES and not self.is_test:
            why = f"the transaction writes to more than {MAX_WRITTEN_DATABASES} databases"
            raise self.fail(Misuse("TOO_LARGE", f"{why}; split the work into smaller transactions"))

    def suspect_deadlock(self, was_cancelled: bool = True) -> None:
        """Notes something that happens to a deadlock's victim: a cancelled statement, or else a failed call."""
        if self.is_coordinated and self.left_s() > 0:
            self._signs += 1
            if was_cancelled:
                self._last_cancellation = self._signs

    async def find_deadlock(self, io: Waiter) -> Conflict | None:
        """Asks the coordinator after a new sign of a deadlock. A victim fails as a whole, and so does a possible victim."""
        if (signs := self._signs) > self._signs_asked and not self.deadlock:
            # Without an answer it stays so. Asking for longer would not help, because a standby knows no earlier deadlock.
            is_unexplained = self._last_cancellation > self._signs_asked
            try:
                self.deadlock, is_unexplained = await self._ask(io, self.id) or self.deadlock, False
            except CallError as error:
                log.debug("it is not known whether %s is a deadlock's victim: %s", self.id, error)
            finally:
                why = "a statement was cancelled, perhaps to break a deadlock, and the coordinator did not answer; run again"
                if found := self.deadlock or (Conflict("CONFLICT", why) if is_unexplained else None):
                    self._as_victim = self.own(found)
                    # Other failures follow from the cancelled statement. A misuse may say that a part has taken effect.
                    self.failure = self.failure if isinstance(self.failure, Misuse) else found
            self._signs_asked = signs
        return self.deadlock or self._as_victim

    def took_effect(self, code: str, message: str) -> Misuse:
        """The error for a part of the work that may have taken effect. No other error hides it."""
        self.partial_effect = self.partial_effect or self.own(marked(Misuse(code, message), code, "partial"))
        return self.partial_effect

    def too_late(self) -> Aborted:
        return self.fail(
            Aborted("DEADLINE_EXCEEDED", "the transaction's deadline has passed; do less, or raise its timeout")
        )

    def check(self) -> None:
        """Raises unless the transaction can go on."""
        if self.has_ended:
            why = "the transaction is not open; use it, and its connections, cursors and sessions, only inside its block"
            way_out = "A thread or task that is meant to outlive the block is started in `with covenant_sql.outside()`"
            raise self.own(Misuse("ENDED", f"{why}. {way_out}"))
        if self.process != os.getpid():
            why = "this process was forked inside the transaction, whose connections belong to its parent"
            raise self.own(Misuse("OUT_OF_REACH", f"{why}; work in `with covenant_sql.outside()`"))
        if self.failure:
            raise self.failure
        if self.left_s() <= 0:
            raise self.too_late()

    def scope_of(self, handle: Scope) -> Scope:
        """The root or the child in which this thread or task works with a handle. It raises unless that can go on."""
        self.check()
        if (scope := handle.here()).is_dropped():
            why = "the nested transaction is not open; use it, and the connections that it gave, only inside its block"
            raise self.own(Misuse("ENDED", why))
        return scope

    def check_sql(self, database: str, handle: Scope | None = None) -> Scope:
        """As `scope_of`, for the use of a database."""
        with self.lock:
            if (scope := self.scope_of(handle or self.root)) is not self.innermost:
                why = (
                    f"{database} was used while another thread or task has a nested transaction open, which could undo that"
                )
                raise self.fail(Misuse("CHILD_OPEN", f"{why}; wait for its end, or use the handle that nested() gave"))
            scope.participants.add(database)
            return scope
