"""Holds the option `commit_before_response`, which a `Covenant` shares with its engines."""

from __future__ import annotations

from dataclasses import dataclass

from .state import log


@dataclass
class Timing:
    """When the dependencies of a request end, if it has a stream or a background task."""

    is_before_response: bool | None = None
    has_warned: bool = False

    def warn(self, difference: str) -> None:
        """Warns once, if the option is not set, that it would have changed the result."""
        if self.is_before_response is None and not self.has_warned:
            self.has_warned = True
            way_out = "give Covenant commit_before_response=True for the order of 0.1.3, or False to keep this one"
            log.warning("in a request with a stream or a background task, %s; %s", difference, way_out)
