"""Holds the option `connection_settings`, and the warnings that depend on it."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from ..errors import Misuse

CHOICES = ("separate", "strict", "shared")

log = logging.getLogger("covenant_sql")


class SharingRule:
    """The choice of one `Covenant`. Without one, it is "separate" with a warning where "shared" would differ."""

    def __init__(self, choice: str | None = None) -> None:
        self.is_shared, self._is_strict = choice == "shared", choice == "strict"
        """All connections of a block have the same settings, so the library does nothing about them."""
        self.warns_of_loss, self._warns_of_mixed = choice is None, True

    def lost(self, database: str, names: Iterable[str]) -> None:
        """Warns once, if no option was chosen, that a statement runs without local settings that its block has made."""
        if self.warns_of_loss and (names := ", ".join(sorted(names))):
            self.warns_of_loss = False
            log.warning(
                "a statement in %s ran without the local value of %s, which holds only for the session or the inner atomic "
                'block that set it; set connection_settings to "shared" to let it hold for the whole block as in 0.1.4, '
                'or to "separate" to keep this',
                database,
                names,
            )

    def mixed(self, database: str, names: Iterable[str]) -> None:
        """Warns once that a deferred trigger cannot get the settings of all its statements, or raises under "strict"."""
        why = f"a deferred trigger in {database} runs with one value of {', '.join(sorted(names))}, but its rows had others"
        if self._is_strict:
            raise Misuse("OTHER_SETTINGS", f"{why}, so nothing was committed; use one tenant in each transaction")
        if self._warns_of_mixed:
            self._warns_of_mixed = False
            log.warning('%s; use one tenant in each transaction, or set connection_settings to "strict" to refuse this', why)
