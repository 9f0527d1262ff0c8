"""Writes the statements that lower the timeouts of a session in MySQL or MariaDB, and that restore them.

Variables of the session keep its own values and ours, so the library need not ask for them first.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

LOCK_TIMEOUTS = ("innodb_lock_wait_timeout", "lock_wait_timeout")
_MAX_SETTING_S = 365 * 86_400


class Timeouts:
    """The timeouts that were lowered for one `purpose`. Each method returns at most one statement."""

    def __init__(self, purpose: str) -> None:
        self._prefix = f"@covenant_{purpose}"
        self._lowered: dict[str, None] = {}

    def _names(self, name: str) -> tuple[str, str, str]:
        """The variables for the current value, the session's own, and the library's, which is NULL unless it is in force."""
        return f"@@session.{name}", f"{self._prefix}_own_{name}", f"{self._prefix}_{name}"

    def lowering(self, limits_s: Mapping[str, float]) -> list[str]:
        """Sets each timeout unless the session's own is shorter."""
        changes = []
        for name, seconds in limits_s.items():
            if seconds <= _MAX_SETTING_S:
                now, own, ours = self._names(name)
                least = f"CAST(LEAST({now}, {max(1, math.ceil(seconds))}) AS UNSIGNED)"
                changes.append(f"{own} = IF({now} = {ours}, {own}, {now}), {ours} = {least}, SESSION {name} = {least}")
                self._lowered[name] = None
        return [f"SET {', '.join(changes)}"] if changes else []

    def restoring(self) -> list[str]:
        """Restores the lowered timeouts, except where the application has set a value of its own since."""
        changes = []
        for name in self._lowered:
            now, own, ours = self._names(name)
            changes.append(f"SESSION {name} = CAST(IF({now} = {ours}, {own}, {now}) AS UNSIGNED), {ours} = NULL")
        self._lowered.clear()
        return [f"SET {', '.join(changes)}"] if changes else []
