"""Opens every connection to a coordinator, in clear text or with TLS."""

from __future__ import annotations

import random
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import partial

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from . import process, search
from .credentials import POLL_S, Credentials, SecurityError, Snapshot, is_issued_by, log
from .limits import MAX_FRAME_BYTES

KEEP_ALIVE_MS = 2_000
"""The interval between keep-alive pings on an idle connection."""
SLOW_KEEP_ALIVE_MS = 330_000
"""The interval after a server or proxy has complained of too many pings: gRPC's default permits one in five minutes."""
KEEP_ALIVE_TIMEOUT_MS = 3_000
"""How long the answer to a ping may take before the session counts as dead."""
HANDSHAKE_TIMEOUT_S = 3
"""How long the server may take to accept a connection, and to show its certificate."""
SILENCE_S = 1.0
"""How long a server may leave a health check unanswered before a search for its successor begins."""
EXPIRY_WARNING_S = 14 * 86_400
"""The coordinator warns of a connected peer whose certificate expires within this time."""

_OPTIONS = [
    ("grpc.keepalive_timeout_ms", KEEP_ALIVE_TIMEOUT_MS),
    # Newer versions of grpcio wait for this one instead, which is a minute by default.
    ("grpc.http2.ping_timeout_ms", KEEP_ALIVE_TIMEOUT_MS),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_receive_message_length", MAX_FRAME_BYTES),
    # A session is one connection: another one must not share it, nor outlive it.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_retries", 0),
]

# By OpenSSL's X509_V_ERR numbers.
_CAUSES = {
    9: ("CERTIFICATE_NOT_YET_VALID", "check the clocks of both machines"),
    10: ("CERTIFICATE_EXPIRED", "run `covenant pki renew`, and copy the files to the server"),
    **dict.fromkeys((2, 7, 18, 19, 20, 21), ("UNKNOWN_AUTHORITY", "give both sides the same ca.crt (--tls-dir)")),
    **dict.fromkeys(
        (62, 64), ("WRONG_HOST", "connect to a host that it names, or add this one: `covenant pki issue --host`")
    ),
}


class Dialer:
    """Connects to the coordinator at https://HOST:PORT or http://HOST:PORT. Credentials default to the environment.

    For a cluster, give its addresses separated by commas, a name that resolves to all of them, or the address of a TCP
    load balancer. It connects to the owner.
    """

    def __init__(self, coordinator: str, credentials: Credentials | None = None) -> None:
        scheme = coordinator.strip().partition("://")[0]
        urls = filter(None, map(str.strip, coordinator.split(",")))
        self._targets = [url.removeprefix(f"{scheme}://").removesuffix("/") for url in urls]
        if scheme not in ("http", "https") or not all(re.fullmatch(r"[^/@\s]+:\d+", one) for one in self._targets):
            forms = "http://HOST:PORT or https://HOST:PORT, or a list with one scheme"
            shown = "with a login" if "@" in coordinator else repr(coordinator)
            raise ValueError(f"the coordinator {shown} is not {forms}")
        self._is_cluster, self._last_target, self._was_refused = len(self._targets) > 1, "", False
        self._dialed_at: float | None = None
        self._successors: list[search.Line] = []
        self._credentials = (credentials or Credentials()) if scheme == "https" else None
        if self._credentials and not self._credentials.current.ca:
            way_out = "set --tls-dir (COVENANT_TLS_DIR) to a directory from `covenant pki issue ROLE NAME`"
            raise SecurityError("TLS_FILES", f"https needs the server's authority; {way_out}")

    def __str__(self) -> str:
        return ",".join(self._targets)

    def pause_s(self, usual_s: float) -> float:
        """The pause before the next `connect`: `usual_s`, or at most 0.1 s if a takeover may help."""
        if not self._is_cluster or self._was_refused:
            return usual_s
        # The pause only keeps attempts apart, so the time since the last one began counts.
        passed_s = time.monotonic() - self._dialed_at if self._dialed_at else 0
        return min(usual_s, max(0, search.POLL_S * random.uniform(1, 2) - passed_s))

    def connect(self, keep_alive_ms: int = KEEP_ALIVE_MS) -> AbstractContextManager[grpc.Channel]:
        """A channel. Raises `SecurityError` or `ConnectionError`.

        It closes when the server is no longer trusted, when the server is silent and another has taken over, and when the
        certificate has other rights. Let a failed call's error leave the `with` block: the next channel goes to the owner.
        """
        return self._connect(keep_alive_ms, must_search=self._dialed_at is not None)

    @contextmanager
    def _connect(
        self,
        keep_alive_ms: int,
        must_search: bool = True,
        is_busy: Callable[[], bool] = lambda: True,
        retire: Callable[[], None] | None = None,
    ) -> Iterator[grpc.Channel]:
        """A user who counts its calls gives `is_busy`, and `retire`, which leaves the block once they have ended."""
        process.start_grpcio(process.has_gevent())
        self._dialed_at = time.monotonic()
        line, ended = self._take_successor() or self._find(keep_alive_ms, must_search), threading.Event()
        # A certificate may have been revoked during the search.
        while line.files is not self._files():
            line.close()
            line = self._find(keep_alive_ms, must_search)
        self._last_target, self._was_refused = line.target, False
        try:
            search.start(self._watch_silence, line, ended, is_busy, keep_alive_ms)
            if line.files:
                search.start(self._watch_files, line, ended, retire)
            yield line.channel
        except grpc.RpcError as error:
            self.failed(error)
            raise
        except ValueError:
            # grpcio raises this for a call on a channel that is closed.
            if ended.is_set():
                raise ConnectionError(f"the connection to {self} was closed; the log says why") from None
            raise
        finally:
            ended.set()
            line.close()

    def failed(self, error: grpc.RpcError) -> None:
        """Takes note of a failed call, for a user of `connect` whose errors do not leave the `with` block."""
        if (hint := search.named_owner(error)) is not None:
            self._is_cluster, self._last_target = True, hint or self._last_target
        self._was_refused = error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED)

    def _find(self, keep_alive_ms: int, must_search: bool) -> search.Line:
        if not self._is_cluster:
            # One address of each family is one machine, such as localhost.
            families = [":" in ip for ip in search.resolve(self._targets[0])]
            self._is_cluster = len(families) > len(set(families))
        if must_search or self._is_cluster:
            asking = self._new_search(keep_alive_ms, self._is_cluster)
            line = asking.run(self._last_target)
            self._is_cluster |= asking.is_cluster
            if line:
                return line
        # If no member has answered, this connection reports why.
        member, files = (self._targets[0], ""), self._files()
        return self._open(files, keep_alive_ms, member, _fetch_checked(files, member))

    def _files(self) -> Snapshot | None:
        return self._credentials.current if self._credentials else None

    def _new_search(self, keep_alive_ms: int, is_cluster: bool) -> search.LineSearch:
        files = self._files()
        fetch, connect = partial(_fetch_checked, files), partial(self._open, files, keep_alive_ms)
        return search.LineSearch(self._targets, fetch, connect, is_cluster)

    def _take_successor(self) -> search.Line | None:
        with suppress(IndexError):
            return self._successors.pop()
        return None

    @staticmethod
    def _open(
        files: Snapshot | None, keep_alive_ms: int, member: search.Member, checked: set[x509.Certificate]
    ) -> search.Line:
        options: list[tuple[str, int | str]] = [*_OPTIONS, ("grpc.keepalive_time_ms", keep_alive_ms)]
        name, ip = member
        address = name
        if ip:
            # grpcio sends this as the server's name in the handshake, and a coordinator refuses one with a port.
            host = name.rpartition(":")[0].strip("[]")
            options += [("grpc.default_authority", name), ("grpc.ssl_target_name_override", host)]
            address = (f"[{ip}]:" if ":" in ip else f"{ip}:") + address.rpartition(":")[2]
        if files is None:
            # grpcio would send even loopback to `http_proxy`, which is another machine.
            if search.is_this_machine(address):
                options.append(("grpc.enable_http_proxy", 0))
            return search.Line(name, grpc.insecure_channel(address, options))
        # The channel trusts only the certificates that were just checked at this address.
        servers = frozenset(checked)
        roots = b"".join(server.public_bytes(Encoding.PEM) for server in servers)
        tls = grpc.ssl_channel_credentials(roots, files.key or None, files.chain or None)
        if files.token:
            tls = grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(files.token))
        # No proxy: the channel must take the same way as the handshakes that fetched them.
        return search.Line(
            name, grpc.secure_channel(address, tls, [*options, ("grpc.enable_http_proxy", 0)]), files, servers
        )

    def _drop(self, line: search.Line, ended: threading.Event, why: object) -> None:
        log.warning("closing the connection to %s: %s", self, why)
        ended.set()
        line.close()

    def _watch_files(self, line: search.Line, ended: threading.Event, retire: Callable[[], None] | None) -> None:
        assert self._credentials and line.files
        try:
            while not process.idle(ended, POLL_S):
                files = self._credentials.current
                # grpcio does not say which of its trusted certificates the channel has met, so all must stay good.
                for server in line.servers:
                    files.identify(server)
                    if line.files.authorities - files.authorities and not is_issued_by(server, files.authorities):
                        raise SecurityError("UNKNOWN_AUTHORITY", "an authority was removed from ca.crt")
                why = _why_outdated(line.files, files)
                # A new token is worth no broken call. The server closes the connection when the old one has ended.
                if retire and (why or line.files.token != files.token):
                    retire()
                elif why:
                    self._drop(line, ended, why)
        except SecurityError as error:
            self._drop(line, ended, error)

    def _watch_silence(
        self, line: search.Line, ended: threading.Event, is_busy: Callable[[], bool], keep_alive_ms: int
    ) -> None:
        """Leaves a frozen owner as soon as another serves, which may be seconds before a keep-alive ping times out."""
        answered, has_no_health = threading.Event(), threading.Event()

        def ask() -> None:
            try:
                search.is_serving(line, None)
            except (grpc.RpcError, ValueError):
                has_no_health.set()
            answered.set()

        while not process.idle(ended, keep_alive_ms / 4000) and not has_no_health.is_set():
            if not is_busy() or not (call := process.begin_call()):
                continue
            with closing(call):
                answered.clear()
                search.start(ask)
                answered.wait(SILENCE_S)
                while not answered.is_set() and not ended.is_set():
                    asking = self._new_search(keep_alive_ms, is_cluster=True)
                    if not (found := asking.run("")):
                        continue
                    self._is_cluster |= asking.standby is not None
                    # A server that was only slow answers on both connections. A single one has no successor to hurry to.
                    grace_s = search.POLL_S / 2 if self._is_cluster else KEEP_ALIVE_TIMEOUT_MS / 1000
                    if found is asking.owner and not answered.wait(grace_s):
                        self._successors.append(found)
                        self._drop(line, ended, "it is silent, and the owner answers on another connection")
                        process.wait_while(lambda: self._successors, SILENCE_S)
                        found = self._take_successor()
                    if found:
                        found.close()


def _why_outdated(first: Snapshot, now: Snapshot) -> object:
    """Why a connection that was made with `first` must make way for a new one. A mere renewal is no reason."""
    if first.chain != now.chain and _identities(first) != _identities(now):
        return "connecting again with the changed certificate"
    if first.chain and first.chain != now.chain:
        shown = x509.load_pem_x509_certificate(first.chain)
        if shown.not_valid_after_utc.timestamp() - time.time() < EXPIRY_WARNING_S:
            return SecurityError("CERTIFICATE_EXPIRING", "connecting again with the renewed certificate")
    return None


def _identities(files: Snapshot) -> set[str]:
    with suppress(ValueError, x509.ExtensionNotFound):
        names = x509.load_pem_x509_certificate(files.chain).extensions.get_extension_for_class(x509.SubjectAlternativeName)
        return set(names.value.get_values_for_type(x509.UniformResourceIdentifier))
    return set()


def _fetch_checked(files: Snapshot | None, member: search.Member) -> set[x509.Certificate]:
    """The certificate of the coordinator that answers next at this address; none in clear text."""
    if files is None:
        return set()
    name, ip = member
    server = _fetch_certificate(name, files, ip)
    if (roles := files.identify(server).names) and "coordinator" not in roles:
        why = f"{name} has the role {', '.join(roles)}, not coordinator; check the address, and that server's --tls-dir"
        raise SecurityError("WRONG_ROLE", why)
    return {server}


def _fetch_certificate(target: str, files: Snapshot, ip: str = "") -> x509.Certificate:
    """Makes a handshake of its own, because grpcio never shows a client the server's certificate."""
    host, _, port = target.rpartition(":")
    host = host.strip("[]")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # ca.crt may hold only an intermediate.
    context.load_verify_locations(cadata=files.ca.decode("ascii", "ignore"))
    try:
        with (
            socket.create_connection((ip or host, int(port)), HANDSHAKE_TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname=host) as tls,
        ):
            return x509.load_der_x509_certificate(tls.getpeercert(binary_form=True) or b"")
    except ssl.SSLCertVerificationError as error:
        code, way_out = _CAUSES.get(error.verify_code, ("CERTIFICATE_INVALID", "replace it with `covenant pki issue`"))
        raise SecurityError(code, f"the certificate of {target} is refused ({error.verify_message}); {way_out}") from None
    except OSError as error:
        if re.search("wrong.version.number|record.layer.failure", str(error), re.IGNORECASE):
            raise SecurityError(
                "NOT_TLS", f"{target} does not speak TLS; give it --tls-dir, or connect with http://"
            ) from None
        raise ConnectionError(f"no TLS connection to {target} ({error}); check that it runs, with --tls-dir") from None
