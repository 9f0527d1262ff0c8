"""Keeps `covenant_sql.transaction.CURRENT` working, which was a context variable in release 0.1.2."""

from __future__ import annotations

import warnings
from contextvars import Token
from typing import Any

from ._core.current import ENTRY, Entry, enclosing


class DeprecatedCurrent:
    """Has the methods of a `ContextVar` whose value is the current transaction."""

    def get(self, default: Any = None, /) -> Any:
        """The transaction of the enclosing block, or else `default`."""
        _warn("covenant_sql.transaction.current()")
        entry = enclosing()
        return entry.handle if entry else default

    def set(self, transaction: Any, /) -> Token[Entry | None]:
        """Makes this transaction current in the calling context. With None, no transaction is current."""
        _warn("contextvars.copy_context() or covenant_sql.outside()")
        if transaction is None:
            return ENTRY.set(None)
        # The end of a block removes only its own entry from the context.
        return ENTRY.set(transaction._entry or transaction._core.setup.entry_kind(transaction))

    def reset(self, token: Token[Entry | None], /) -> None:
        """Undoes the `set` that returned this token."""
        ENTRY.reset(token)


def _warn(instead: str) -> None:
    warnings.warn(f"covenant_sql.transaction.CURRENT is deprecated; use {instead}", DeprecationWarning, stacklevel=3)
