"""Asks the members of a cluster which one owns the log. All are asked at once, because a frozen one still accepts TCP."""

from __future__ import annotations

import ipaddress
import re
import socket
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, closing

import grpc

from .process import Call

POLL_S = 0.05
"""The pause between two polls of a member."""
SEARCH_S = 2
"""How long a search waits for an owner."""
MAX_HINTS = 16
"""The most hints that one search follows."""

# Encoded messages of grpc.health.v1, which saves a dependency.
_IS_OWNER, _SERVING = b"\n\x05owner", b"\x08\x01"

Member = tuple[str, str]
"""HOST:PORT, and one IP address of that host; an empty address means any."""


def resolve(target: str) -> set[str]:
    """The IP addresses of HOST:PORT; none if the name is unknown."""
    try:
        return {str(one[4][0]) for one in socket.getaddrinfo(target.rpartition(":")[0].strip("[]"), None)}
    except (OSError, UnicodeError):
        return set()


def is_this_machine(target: str) -> bool:
    """Whether HOST:PORT leads to loopback. A connection to 0.0.0.0 or :: does too."""
    addresses = [ipaddress.ip_address(ip.removeprefix("::ffff:") if "." in ip else ip) for ip in resolve(target)]
    return any(address.is_loopback or address.is_unspecified for address in addresses)


def named_owner(error: grpc.RpcError) -> str | None:
    """The HOST:PORT that a NOT_OWNER names, which may be empty. None for any other error."""
    details = {one.key: one.value for one in error.trailing_metadata() or ()}.get("grpc-status-details-bin")
    if not isinstance(details, bytes) or b"\n\tNOT_OWNER" not in details:
        return None
    # The entry `owner` of the ErrorInfo. Its scheme is dropped, so no hint leads from TLS to clear text.
    url = re.search(rb"\n\x05owner\x12..?https?://([\w.:\[\]-]+:\d+)", details, re.DOTALL)
    return url[1].decode() if url else ""


class Search:
    """One search, with a thread for each address."""

    def __init__(self, given: list[str], connect: Callable[[Member], AbstractContextManager[grpc.Channel]]) -> None:
        self._given, self._connect = given, connect
        self._known: set[str] = set()
        self._ended = threading.Event()
        self._owner: Member | None = None
        self._standby: Member | None = None

    def run(self, hint: str) -> Member:
        """Returns the owner, or else a standby, or else the first address, so that connecting reports the error."""
        for target in (*self._given, hint):
            self._add(target)
        self._ended.wait(SEARCH_S)
        self._ended.set()
        return self._owner or self._standby or (self._given[0], "")

    def _add(self, target: str | None) -> None:
        if target and target not in self._known and len(self._known) < len(self._given) + MAX_HINTS:
            self._known.add(target)
            threading.Thread(target=self._look_up, args=(target,), daemon=True).start()

    def _look_up(self, target: str) -> None:
        for ip in resolve(target):
            threading.Thread(target=self._poll, args=((target, ip),), daemon=True).start()

    def _poll(self, member: Member) -> None:
        while not self._ended.is_set():
            try:
                with closing(Call()), self._connect(member) as channel:
                    while not self._is_owner(member, channel):
                        if self._ended.wait(POLL_S):
                            return
                self._owner = member
                self._ended.set()
            except (grpc.RpcError, ValueError, OSError):
                self._ended.wait(POLL_S)

    def _is_owner(self, member: Member, channel: grpc.Channel) -> bool:
        try:
            if _call(channel, "/grpc.health.v1.Health/Check", _IS_OWNER) == _SERVING:
                return True
            self._standby = member
            # This call does not exist, and every role may make it. A standby refuses it like any other.
            _call(channel, "/owner/Find", b"")
        except grpc.RpcError as error:
            if error.code() in (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.UNIMPLEMENTED):
                # A server that knows nothing of clusters.
                return member[0] in self._given and not self._standby
            if (hint := named_owner(error)) is None:
                raise
            # A hint is only one more candidate, so a stale one does no harm.
            self._add(hint)
        return False


def _call(channel: grpc.Channel, path: str, request: bytes) -> bytes:
    method: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path)
    return method(request, timeout=SEARCH_S)
