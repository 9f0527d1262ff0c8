"""Keeps a savepoint of one connection from undoing the work of others that share its branch."""

from collections.abc import Callable
from typing import NamedTuple

from .._core.branch.scope import Scope
from .._core.transaction.lifecycle import Core
from ..errors import Aborted


class Savepoint(NamedTuple):
    sent_name: str
    core: Core
    scope: Scope
    writes_of_others: int
    written: set[Scope]

    def check_rollback(self, writes_of_others: Callable[[], int]) -> None:
        """Fails the transaction unless a rollback would undo exactly the connection's own work."""
        if self.scope.is_dropped() or writes_of_others() != self.writes_of_others:
            why = "a savepoint cannot undo exactly its own work, because another session or a child came between"
            self.core.state.fail(Aborted("ROLLED_BACK", f"{why}; use tx.nested() for that"))

    def is_gone(self) -> bool:
        """Whether the server no longer has it, or its transaction has failed."""
        return bool(self.core.state.has_ended or self.core.state.failure or self.scope.is_dropped())
