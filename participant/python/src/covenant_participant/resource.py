"""What takes part in transactions, and keeps the participant's log."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from uuid import UUID

from covenant.v1.types_pb2 import Event

from .values import Branch, Decision, Floor, Operator, Recovered, Vote, Xid


class Busy(Exception):
    """Raised on entering `batch`: somebody else has locked the store. Nothing was done, and the calls come again."""


class Resource(ABC):
    """Something that can prepare, commit and abort its share of a transaction.

    `SqliteResource` does all of this for data in SQLite. Whoever writes another one promises:

    * **What `batch` covered is durable when it ends**, effects and their records together. If that fails or is not
      known, the process ends (`os.abort()`): the next start finds out.
    * **Calls are repeatable.** The same call may come again, after an exception or a restart, and answers the same
      without a second effect. An exception means "not known", never a vote; the call comes again with back-off.
    * **Holds survive.** What a prepared branch holds is back before `start` returns.
    * **Once.** Where another attempt of the same `transaction_id` took effect, `prepare` raises
      `No(DUPLICATE_TRANSACTION)`, for as long as the effect's entry is kept.

    All calls come from one thread, in the order in which the coordinator sent what caused them.
    """

    def batch(self) -> AbstractContextManager[object]:
        """Makes the calls made within it durable when it ends; nobody is told of them before."""
        return nullcontext()

    @abstractmethod
    def start(self, name: str) -> Recovered:
        """Recovers, and makes a new incarnation durable. Called once, first, outside a batch.

        `name` is the participant's; a resource that was first started with another one refuses.
        """

    @abstractmethod
    def prepare(self, branch: Branch) -> Vote:
        """Holds what the branch needs and records PREPARED, or raises `No`; READ_ONLY and NO leave no trace."""

    def vote_events(self, xid: Xid, operation: bytes) -> Sequence[Event]:
        """The events that go with the YES of a prepared branch; they are published if the transaction commits.

        It is called outside a batch for every YES, also after a restart, so make them only from what `prepare` stored. An
        exception, or events out of bounds, abort the transaction with INVALID_EVENTS.
        """
        return ()

    @abstractmethod
    def commit(self, xid: Xid) -> None:
        """Applies a prepared branch and records COMMITTED."""

    @abstractmethod
    def abort(self, xid: Xid) -> None:
        """Releases a prepared branch; nothing is kept of it."""

    @abstractmethod
    def resolve(self, xid: Xid, what: Decision, by: Operator) -> None:
        """Commits or aborts a prepared branch by hand, and records who, when and why."""

    @abstractmethod
    def forget(self, xid: Xid, by: Operator | None = None) -> None:
        """Records that a heuristic may be forgotten; whether it had its effect is kept."""

    @abstractmethod
    def floor(self, lineage: UUID, floor: Floor, ended: Iterable[Xid]) -> None:
        """Hears that a floor rose, and which committed and forgotten branches may go with it. Outside a batch, often."""
