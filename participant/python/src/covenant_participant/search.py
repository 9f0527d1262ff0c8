"""Finds the owner of a cluster for a program that opens its own channels. `Dialer` also works behind a load balancer."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack

import grpc

from . import _search
from ._search import MAX_HINTS, POLL_S, SEARCH_S, Member, is_this_machine, named_owner, resolve

__all__ = ["MAX_HINTS", "POLL_S", "SEARCH_S", "Member", "Search", "is_this_machine", "named_owner", "resolve"]


class Search:
    """One search. It asks all members at once, on channels from `connect`."""

    def __init__(self, given: list[str], connect: Callable[[Member], AbstractContextManager[grpc.Channel]]) -> None:
        self._given, self._connect = given, connect
        self._members: dict[_search.Line, Member] = {}

    def run(self, hint: str) -> Member:
        """Returns the owner, or else a standby, or else the first address, so that connecting reports the error."""
        line = _search.LineSearch(self._given, lambda _: set(), self._open, is_cluster=True).run(hint)
        if not line:
            return self._given[0], ""
        line.close()
        return self._members[line]

    def _open(self, member: Member, _servers: object) -> _search.Line:
        block = ExitStack()
        line = _search.Line(member[0], block.enter_context(self._connect(member)), block=block)
        self._members[line] = member
        return line
