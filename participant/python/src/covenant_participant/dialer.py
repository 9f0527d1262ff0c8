"""Opens every connection to a coordinator, in clear text or with TLS."""

from __future__ import annotations

import random
import re
import socket
import ssl
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from . import process, search
from .credentials import POLL_S, Credentials, SecurityError, Snapshot, is_issued_by, log
from .wire import MAX_FRAME_BYTES

KEEP_ALIVE_MS = 2_000
"""The interval between keep-alive pings on an idle connection."""
SLOW_KEEP_ALIVE_MS = 330_000
"""The interval after a server or proxy has complained of too many pings: gRPC's default permits one in five minutes."""
KEEP_ALIVE_TIMEOUT_MS = 3_000
"""How long the answer to a ping may take before the session counts as dead."""
HANDSHAKE_TIMEOUT_S = 3
"""How long the server may take to accept a connection, and to show its certificate."""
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

    For a cluster, give its addresses separated by commas, or a name that resolves to all of them. It connects to the owner.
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
        self._credentials = (credentials or Credentials()) if scheme == "https" else None
        if self._credentials and not self._credentials.current.ca:
            way_out = "set --tls-dir (COVENANT_TLS_DIR) to a directory from `covenant pki issue ROLE NAME`"
            raise SecurityError("TLS_FILES", f"https needs the server's authority; {way_out}")

    def __str__(self) -> str:
        return ",".join(self._targets)

    def pause_s(self, usual_s: float) -> float:
        """The pause before the next `connect`: `usual_s`, or at most 0.1 s if a takeover may help."""
        return min(usual_s, search.POLL_S * random.uniform(1, 2)) if self._is_cluster and not self._was_refused else usual_s

    @contextmanager
    def connect(self, keep_alive_ms: int = KEEP_ALIVE_MS) -> Iterator[grpc.Channel]:
        """A channel, which closes when the server is no longer trusted. Raises `SecurityError` or `ConnectionError`.

        Let a failed call's error leave the `with` block: after NOT_OWNER, the next channel goes to the owner.
        """
        process.start_grpcio(process.has_gevent())
        if not self._is_cluster:
            # One address of each family is one machine, such as localhost.
            families = [":" in ip for ip in search.resolve(self._targets[0])]
            self._is_cluster = len(families) > len(set(families))
        member = (self._targets[0], "")
        if self._is_cluster:
            member = search.Search(self._targets, self._open).run(self._last_target)
        self._last_target, self._was_refused = member[0], False
        try:
            with self._open(member, keep_alive_ms) as channel:
                yield channel
        except grpc.RpcError as error:
            self.failed(error)
            raise

    def failed(self, error: grpc.RpcError) -> None:
        """Takes note of a failed call, for a user of `connect` whose errors do not leave the `with` block."""
        if (hint := search.named_owner(error)) is not None:
            self._is_cluster, self._last_target = True, hint or self._last_target
        self._was_refused = error.code() != grpc.StatusCode.UNAVAILABLE

    @contextmanager
    def _open(self, member: search.Member, keep_alive_ms: int = KEEP_ALIVE_MS) -> Iterator[grpc.Channel]:
        options: list[tuple[str, int | str]] = [*_OPTIONS, ("grpc.keepalive_time_ms", keep_alive_ms)]
        name, ip = member
        address = name
        if ip:
            options += [("grpc.default_authority", name), ("grpc.ssl_target_name_override", name)]
            address = (f"[{ip}]:" if ":" in ip else f"{ip}:") + address.rpartition(":")[2]
        if self._credentials is None:
            # grpcio would send even loopback to `http_proxy`, which is another machine.
            if search.is_this_machine(address):
                options.append(("grpc.enable_http_proxy", 0))
            with _closing(grpc.insecure_channel(address, options)) as channel:
                yield channel
            return
        files = self._credentials.current
        server = _fetch_certificate(name, files, ip)
        if (roles := files.identify(server).names) and "coordinator" not in roles:
            why = f"{name} has the role {', '.join(roles)}, not coordinator; check the address, and that server's --tls-dir"
            raise SecurityError("WRONG_ROLE", why)
        # The channel trusts only the certificate that was just checked.
        tls = grpc.ssl_channel_credentials(server.public_bytes(Encoding.PEM), files.key or None, files.chain or None)
        if files.token:
            tls = grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(files.token))
        ended = threading.Event()
        # No proxy: the channel must take the same way as the handshake above.
        with _closing(grpc.secure_channel(address, tls, [*options, ("grpc.enable_http_proxy", 0)])) as channel:
            threading.Thread(target=self._watch, args=(channel, server, files, ended), daemon=True).start()
            try:
                yield channel
            except ValueError:
                # grpcio raises this for a call on a channel that is closed.
                if ended.is_set():
                    raise ConnectionError(f"the connection to {self} was closed; the log says why") from None
                raise
            finally:
                ended.set()

    def _watch(self, channel: grpc.Channel, server: x509.Certificate, first: Snapshot, ended: threading.Event) -> None:
        assert self._credentials is not None
        try:
            while not ended.wait(POLL_S):
                files = self._credentials.current
                files.identify(server)
                if first.authorities - files.authorities and not is_issued_by(server, files.authorities):
                    raise SecurityError("UNKNOWN_AUTHORITY", "an authority was removed from ca.crt")
                if first.chain and first.chain != files.chain:
                    shown = x509.load_pem_x509_certificate(first.chain)
                    if shown.not_valid_after_utc.timestamp() - time.time() < EXPIRY_WARNING_S:
                        raise SecurityError("CERTIFICATE_EXPIRING", "connecting again with the renewed certificate")
        except SecurityError as error:
            log.warning("closing the connection to %s: %s", self, error)
            ended.set()
            channel.close()


@contextmanager
def _closing(channel: grpc.Channel) -> Iterator[grpc.Channel]:
    try:
        yield channel
    finally:
        # Under gevent, grpcio would wait for a thread that the exiting interpreter has stopped.
        if not sys.is_finalizing():
            channel.close()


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
