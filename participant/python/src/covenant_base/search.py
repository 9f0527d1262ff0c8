"""Asks the members of a cluster which one owns the log. All are asked at once, because a frozen one still accepts TCP.

An address may be a load balancer's, so an answer holds only for the connection on which it came. That connection is kept.
"""

from __future__ import annotations

import ipaddress
import itertools
import math
import re
import socket
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import NamedTuple

import grpc
from cryptography import x509

from .credentials import Snapshot
from .process import Call, wait_while

POLL_S = 0.05
"""The pause between two polls of a member."""
SEARCH_S = 2
"""How long a search waits for an owner."""
MAX_HINTS = 16
"""The most hints that one search follows."""
MORE_CONNECTIONS = 4
"""How many further connections a search holds to the only address, in order to meet every member behind it."""
REDRAW_S = 0.5
"""How long such a connection stays with a standby. A balancer may have given none of them to the owner."""

# Encoded messages of grpc.health.v1, which saves a dependency.
_IS_OWNER, _SERVING = b"\n\x05owner", b"\x08\x01"

Member = tuple[str, str]
"""HOST:PORT, and one IP address of that host; an empty address means any."""


class Line(NamedTuple):
    """A channel. With TLS it was made from `files`, and its server has one of the certificates in `servers`."""

    target: str
    channel: grpc.Channel
    files: Snapshot | None = None
    servers: frozenset[x509.Certificate] = frozenset()
    block: ExitStack | None = None
    """The `with` block that owns the channel, if it was not opened here."""

    def close(self) -> None:
        """Closes the channel, which cancels its calls."""
        # Under gevent, grpcio would wait for a thread that the exiting interpreter has stopped.
        if not sys.is_finalizing():
            with closing(Call()):
                (self.block or self.channel).close()


def start(work: Callable[..., object], *arguments: object) -> threading.Thread:
    """Runs `work` in a daemon thread, unless none can start, as while the interpreter exits."""
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    with suppress(RuntimeError):
        thread.start()
    return thread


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


class LineSearch:
    """One search, with a thread for each connection.

    `fetch` returns the checked certificate of whoever answers at an address, and `connect` trusts those that it is given.
    Until a cluster is known, any answer or a few failures end the search, so that a single server's errors are not delayed.
    """

    def __init__(
        self,
        given: list[str],
        fetch: Callable[[Member], set[x509.Certificate]],
        connect: Callable[[Member, set[x509.Certificate]], Line],
        is_cluster: bool,
    ) -> None:
        self._given, self._fetch, self._connect, self.is_cluster = given, fetch, connect, is_cluster
        self._known: set[str] = set()
        self._servers: dict[Member, set[x509.Certificate]] = defaultdict(set)
        self._strangers: Counter[Member] = Counter()
        self._failures = itertools.count(1)
        self._ended, self._lock = threading.Event(), threading.Lock()
        self._lines: set[Line] = set()
        self.owner: Line | None = None
        self.standby: Line | None = None

    def run(self, hint: str) -> Line | None:
        """Returns the connection to the owner, or else one to a standby. It closes all others."""
        try:
            for target in (*self._given, hint):
                self._add(target)
            self._ended.wait(SEARCH_S)
            return next((one for one in (self.owner, self.standby) if one and self._take(one)), None)
        finally:
            self._ended.set()
            for line in filter(self._take, self._lines.copy()):
                line.close()

    def _take(self, line: Line) -> bool:
        """True for the first who asks, who must then see that it is closed."""
        with self._lock:
            is_first = line in self._lines
            self._lines.discard(line)
        return is_first

    def _add(self, target: str | None) -> None:
        if target and target not in self._known and len(self._known) < len(self._given) + MAX_HINTS:
            self._known.add(target)
            start(self._look_up, target)

    def _look_up(self, target: str) -> None:
        ips = (self.is_cluster and resolve(target)) or {""}
        more = math.ceil(MORE_CONNECTIONS / len(ips)) if [target] == self._given else 0
        for ip in ips:
            start(self._dial, (target, ip), more)

    def _dial(self, member: Member, more: int) -> None:
        """Opens a connection in each round in which too few are open. The first rounds end as soon as theirs has missed."""
        polls: list[threading.Thread] = []
        for number in itertools.count():
            if self._ended.is_set():
                return
            polls, missed = [one for one in polls if one.is_alive()], threading.Event()
            if len(polls) <= more:
                polls.append(start(self._poll, member, missed, REDRAW_S if more else math.inf))
            (missed if number < more else self._ended).wait(POLL_S)

    def _poll(self, member: Member, missed: threading.Event, stay_s: float) -> None:
        line = None
        try:
            # A handshake before every channel would take every other turn of a round robin, and so hide a member.
            if not self._servers[member]:
                self._servers[member].update(self._fetch(member))
            if self._ended.is_set():
                return
            with closing(Call()):
                self._lines.add(line := self._connect(member, self._servers[member]))
            until = time.monotonic() + stay_s
            while not self._ended.is_set() and (time.monotonic() < until or line is self.standby):
                if self._is_owner(line):
                    self.owner, line = line, None
                    self._ended.set()
                    return
                missed.set()
                self._ended.wait(POLL_S)
        except (grpc.RpcError, ValueError, OSError) as error:
            if re.search("certificate.verify.failed", str(error), re.IGNORECASE) and line:
                self._fetch_others(member)
            if next(self._failures) > MORE_CONNECTIONS and not self.is_cluster:
                self._ended.set()
        finally:
            missed.set()
            if line and self._take(line):
                line.close()

    def _fetch_others(self, member: Member) -> None:
        """A channel has met a certificate that was not checked. Several handshakes in a row meet each member in turn."""

        def fetch() -> None:
            with suppress(ValueError, OSError):
                self._servers[member].update(self._fetch(member))

        self._strangers[member] += 1
        # A member whose certificate is refused stays a stranger.
        if self._strangers[member] <= MORE_CONNECTIONS:
            fetches = [start(fetch) for _ in range(MORE_CONNECTIONS)]
            wait_while(lambda: any(one.is_alive() for one in fetches), POLL_S)

    def _is_owner(self, line: Line) -> bool:
        try:
            if is_serving(line, SEARCH_S):
                return True
            self.standby = line
            # This call does not exist, and every role may make it. A standby refuses it like any other.
            _call(line, "/owner/Find", b"", SEARCH_S)
        except grpc.RpcError as error:
            if (hint := named_owner(error)) is not None:
                self.is_cluster = True
                # A hint is only one more candidate, so a stale one does no harm.
                self._add(hint)
            elif error.code() in (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.UNIMPLEMENTED):
                # A server that knows nothing of clusters.
                return not self.is_cluster or (line.target in self._given and not self.standby)
            elif self.is_cluster or error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                raise
        return not self.is_cluster


def is_serving(line: Line, timeout: float | None) -> bool:
    """Whether the member at the other end says that it is the owner."""
    return _call(line, "/grpc.health.v1.Health/Check", _IS_OWNER, timeout) == _SERVING


def _call(line: Line, path: str, request: bytes, timeout: float | None) -> bytes:
    with closing(Call()):
        method: grpc.UnaryUnaryMultiCallable[bytes, bytes] = line.channel.unary_unary(path)
        return method(request, timeout=timeout)
