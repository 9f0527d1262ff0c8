"""A double-entry ledger on SQLite as a participant: like `covenant ledger`, without reservations and versions."""

from .ledger import Ledger, Problem

__all__ = ["Ledger", "Problem"]
