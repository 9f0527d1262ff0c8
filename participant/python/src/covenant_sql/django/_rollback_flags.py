"""Decides what an error that the application has caught means for its `atomic` block.

Django flags the block, and later rolls it back without an exception. That is right for the alias that failed, but Django
would have kept the work of the others. If there is any, the rollback flag is hidden from Django, which tries to commit the
block and gets an error.
"""

from __future__ import annotations

import math
from typing import Any

from django.db.transaction import TransactionManagementError

from ..errors import marked


class RollbackFlags:
    """Says whether the innermost block that has a savepoint must be rolled back."""

    def __init__(self, flags: dict[str, Any]) -> None:
        self._flags = flags
        self._failed: str | None = None
        """The alias whose error has set the hidden flag."""
        self._is_asked_for = False
        self._depth = math.inf
        """How many blocks lie outside the one whose rollback the application has asked for."""
        self._before: tuple[bool, str | None] = False, None

    def is_set(self) -> bool:
        """Whether the block is marked in either way."""
        return bool(self._failed or self._flags["needs_rollback"])

    def is_hidden(self) -> bool:
        """Whether the block is marked, and Django does not know."""
        return bool(self._failed)

    def after_error(self, alias: str, loses_others: bool) -> None:
        """Marks the block because Django has seen an error."""
        self._before = self._flags["needs_rollback"], self._failed
        if self._failed or (loses_others and not self._is_asked_for):
            self._failed = self._failed or alias
        else:
            self._flags["needs_rollback"] = True

    def take_back(self) -> None:
        """Undoes the last `after_error`, because that statement has failed alone."""
        self._flags["needs_rollback"], self._failed = self._before

    def choose(self, rolls_back: bool, depth: float = math.inf) -> None:
        """Follows `set_rollback()`, or a rollback. The application knows that its work is undone."""
        self._flags["needs_rollback"], self._is_asked_for, self._failed = rolls_back, rolls_back, None
        self._depth = min(self._depth, depth) if rolls_back else math.inf

    def after_rollback(self) -> None:
        """Follows a rollback to a savepoint. The flag stays if it is that of an enclosing block."""
        self.choose(len(self._flags["atomic_blocks"]) > self._depth)

    def check(self) -> None:
        """Raises if the flag is hidden."""
        if self._failed:
            error = TransactionManagementError(
                f"An error of the alias {self._failed!r} was caught, so this 'atomic' block is rolled back in all aliases. "
                "To keep the other work, put an inner 'atomic' block inside the try statement. "
                "To undo it without this error, call transaction.set_rollback(True)."
            )
            raise marked(error, "ROLLED_BACK") from self._flags["rollback_exc"]
