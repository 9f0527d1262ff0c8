"""Applies the savepoints and the rollback flags of one alias to all aliases of its transaction."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

from ._transaction import ThreadTransaction

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper as _Base
else:
    _Base = object

NO_SAVEPOINT = "covenant"
"""Stands in for the savepoint of a block that has none, so that Django reports how the block ends."""


class InnerBlocks(_Base):
    """The methods of a backend that Django calls for an inner `atomic` block, and after an error."""

    if TYPE_CHECKING:

        def span(self) -> ThreadTransaction | None: ...
        def _join(self) -> None: ...
        def _sending_nothing(self) -> AbstractContextManager[None]: ...

    # Errors that the application has caught

    def _set_flag(self, name: str, value: Any) -> None:
        if not (thread_tx := self.span()):
            vars(self)[name] = value
        elif name == "needs_rollback" and value and not self.closed_in_transaction:
            thread_tx.rollback_flags.after_error(self.alias, thread_tx.loses_others(self.alias))
        elif name == "rollback_exc" and value and not thread_tx.has_block(self.alias):
            # Django sets this directly after the rollback flag, and only for work that would have run in autocommit mode.
            thread_tx.rollback_flags.take_back()
        else:
            thread_tx.flags[name] = value

    def get_rollback(self) -> bool:
        return super().get_rollback() or bool((thread_tx := self.span()) and thread_tx.rollback_flags.is_set())

    def set_rollback(self, rollback: bool) -> None:
        """As in Django, for all aliases."""
        super().set_rollback(rollback)
        if thread_tx := self.span():
            thread_tx.set_rollback(self.alias, rollback)

    def validate_no_broken_transaction(self) -> None:
        super().validate_no_broken_transaction()
        if thread_tx := self.span():
            thread_tx.check_rollback_flags()

    # Savepoints

    def savepoint(self) -> str | None:
        """As in Django, on all aliases."""
        if not (thread_tx := self.span()):
            return super().savepoint()
        self.validate_thread_sharing()
        if thread_tx.rollback_flags.is_hidden():
            # Django sets none either in a block that it knows to be marked.
            return None
        self.validate_no_broken_transaction()
        if thread_tx.is_enclosed:
            # A test may count the queries of a block that runs none of its own.
            self._join()
        return thread_tx.set_savepoint(self)

    def _end_savepoint(self, sid: str, keep: bool) -> bool:
        """Says whether Django itself must still end it."""
        if (thread_tx := self.span()) and sid != thread_tx.boundary:
            self.validate_thread_sharing()
            if keep or not thread_tx.rollback_flags.is_hidden():
                self.validate_no_broken_transaction()
            (thread_tx.release if keep else thread_tx.roll_back_to)(sid, self)
            return False
        if thread_tx:
            try:
                thread_tx.end(commit=keep)
            finally:
                thread_tx.close()
        return sid != NO_SAVEPOINT

    def savepoint_commit(self, sid: str) -> None:
        """As in Django, on all aliases."""
        with nullcontext() if self._end_savepoint(sid, keep=True) else self._sending_nothing():
            super().savepoint_commit(sid)

    def savepoint_rollback(self, sid: str) -> None:
        """As in Django, on all aliases."""
        with nullcontext() if self._end_savepoint(sid, keep=False) else self._sending_nothing():
            super().savepoint_rollback(sid)
