"""Makes a participant's gRPC server, which has TLS and checks the role of each caller. It needs the extra `admin`."""

from __future__ import annotations

import ipaddress
import os
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from cryptography import x509

from covenant_base.credentials import Credentials, Peer, SecurityError, Snapshot, is_issued_by, log

from .admin import CALLER, SERVER_OPTIONS, refuse

MAX_CALLS = 272
"""The maximum number of concurrent calls; further ones wait."""
MAX_CONNECTION_AGE_MS = 60_000
"""After this time a TLS client must reconnect, so that its whole chain is checked again. Running calls may finish."""
_QUIET_S = 0.1

ROLES = {
    "/covenant.v1.ParticipantAdminService/ListBranches": "viewer operator",
    "/covenant.v1.ParticipantAdminService/ResolveBranch": "operator",
    "/covenant.v1.ParticipantAdminService/ForgetBranch": "operator",
    "/covenant.ledger.v1.LedgerService/OpenAccount": "operator",
    "/covenant.ledger.v1.LedgerService/CloseAccount": "operator",
    "/covenant.ledger.v1.LedgerService/GetAccount": "caller viewer operator",
    "/covenant.ledger.v1.LedgerService/ListAccounts": "caller viewer operator",
    "/covenant.ledger.v1.LedgerService/ListEntries": "caller viewer operator",
    "/covenant.ledger.v1.LedgerService/ListHolds": "viewer operator",
    "/covenant.ledger.v1.LedgerService/ListEffects": "viewer operator",
    "/covenant.ledger.v1.LedgerService/ListAudit": "viewer operator",
    "/covenant.ledger.v1.LedgerService/GetFigures": "viewer operator monitor",
}
"""Which roles may call which RPC. A test compares it with runtime/net/src/roles.rs."""


class Gate(grpc.ServerInterceptor):
    """Add your services to `server`, call `listen`, and start the server.

    `roles` adds rows to `ROLES`; with TLS, nobody may call an RPC without a row. `insecure`, or COVENANT_INSECURE=true,
    serves clear text on any address.
    """

    def __init__(
        self, credentials: Credentials | None = None, *, insecure: bool = False, roles: Mapping[str, str] | None = None
    ) -> None:
        if (variable := os.environ.get("COVENANT_INSECURE", "").lower()) not in ("", "true", "false", "1", "0"):
            raise ValueError(f"COVENANT_INSECURE is {variable!r}; give true or false")
        self._insecure = insecure or variable in ("true", "1")
        self._credentials = credentials or Credentials()
        self._roles = {**ROLES, **(roles or {})}
        files = self._credentials.current
        if files.ca and not files.chain and not self._insecure:
            raise SecurityError("TLS_FILES", "a server needs a certificate: give --tls-dir with tls.crt and tls.key in it")
        self._has_tls = bool(files.chain) and not self._insecure
        if self._has_tls and not files.has_access_file:
            log.warning("there is no access file to revoke certificates; copy `access` into --tls-dir")
        self._ever_trusted: set[x509.Certificate] = set()
        self._logged_in_second: dict[str, int] = {}
        options = [*SERVER_OPTIONS, ("grpc.so_reuseport", 0)]
        if self._has_tls:
            options.append(("grpc.max_connection_age_ms", MAX_CONNECTION_AGE_MS))
        self.server = grpc.server(ThreadPoolExecutor(MAX_CALLS), None, [self] if self._has_tls else [], options)

    def listen(self, address: str, *, for_tokens: bool = False) -> int:
        """Binds HOST:PORT and returns the port. It demands a client certificate, or with `for_tokens` asks for none."""
        if self._has_tls:
            certificates = _PortCertificates(self._trusted_files)
            # grpcio documents that the callback may return None, but its type stubs do not allow that.
            callback: Any = certificates.before_handshake
            tls = grpc.dynamic_ssl_server_credentials(certificates.load(), callback, not for_tokens)
            return self.server.add_secure_port(address, tls)
        if self._insecure:
            log.warning("--insecure: %s speaks only clear text, and whoever reaches it may do everything", address)
        elif for_tokens or not _is_loopback(address):
            raise SecurityError(
                "TLS_REQUIRED",
                f"{address} {'takes tokens' if for_tokens else 'is not loopback'}, so it needs TLS; run `covenant pki init` "
                "and `covenant pki issue participant NAME --host HOST`, then give --tls-dir. --insecure starts without TLS",
            )
        return self.server.add_insecure_port(address)

    def intercept_service(self, continuation: Callable[..., Any], handler_call_details: grpc.HandlerCallDetails) -> Any:
        """Checks the caller first. Requests are read as streams, so no thread waits for an unchecked caller's message."""
        handler, method = continuation(handler_call_details), handler_call_details.method
        if handler is None or method.startswith("/grpc.health.v1.Health/"):
            return handler
        serve = handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream

        def checked(requests: Iterator[Any], context: grpc.ServicerContext) -> Any:
            self._admit(method, context)
            return serve(requests if handler.request_streaming else next(requests), context)

        kind = grpc.stream_stream_rpc_method_handler if handler.response_streaming else grpc.stream_unary_rpc_method_handler
        return kind(checked, handler.request_deserializer, handler.response_serializer)

    def _trusted_files(self) -> Snapshot:
        files = self._credentials.current
        self._ever_trusted = self._ever_trusted | files.authorities
        return files

    def _admit(self, method: str, context: grpc.ServicerContext) -> None:
        try:
            peer, allowed = self._identify(context), self._roles.get(method, "").split()
            if not peer.names:
                raise SecurityError("NO_ROLE", f"{peer.proof} has no URI covenant://ROLE/NAME; see `covenant pki issue`")
            if not (names := [name for role, name in peer.names.items() if role in allowed]):
                who = ", ".join(map(" ".join, peer.names.items()))
                way_out = f"use credentials of the role {' or '.join(allowed)}" if allowed else "add it to the Gate's roles"
                raise SecurityError("WRONG_ROLE", f"{who} (from {peer.proof}) may not call {method}; {way_out}")
            CALLER.set((names[0], peer.proof))
        except SecurityError as error:
            if self._logged_in_second.get(error.code) != (second := int(time.monotonic())):
                self._logged_in_second[error.code] = second
                log.warning("refused %s: %s", context.peer(), error)
            code = grpc.StatusCode.PERMISSION_DENIED if error.code == "WRONG_ROLE" else grpc.StatusCode.UNAUTHENTICATED
            refuse(context, code.name, error.code, error.why)

    def _identify(self, context: grpc.ServicerContext) -> Peer:
        files = self._credentials.current
        if header := dict(context.invocation_metadata()).get("authorization"):
            return files.identify_token(str(header).partition(" ")[2].strip())
        shown: Any = context.auth_context().get("x509_pem_cert")
        if not shown:
            raise SecurityError(
                "NO_CREDENTIALS", "this port takes only tokens; give --token-file, or connect to the main port"
            )
        certificate = x509.load_pem_x509_certificate(shown[0])
        removed = self._ever_trusted - files.authorities
        if is_issued_by(certificate, removed) and not is_issued_by(certificate, files.authorities):
            raise SecurityError("UNKNOWN_AUTHORITY", "the certificate's authority was removed; run `covenant pki renew`")
        return files.identify(certificate)


class _PortCertificates:
    """Gives grpcio the certificates of one port, and replaces them only when that is needed.

    A replacement frees grpcio's old TLS context without regard to a handshake that is just beginning in another thread,
    and that crashes the process.
    """

    def __init__(self, current: Callable[[], Snapshot]) -> None:
        self._current = current
        self._loaded: Snapshot | None = None
        self._expires_at = self._quiet_at = 0.0

    def load(self) -> grpc.ServerCertificateConfiguration:
        self._loaded = files = self._current()
        # A client that resumes a TLS session skips the check of its chain. A new context resumes no earlier session.
        self._expires_at = time.monotonic() + MAX_CONNECTION_AGE_MS / 1000
        return grpc.ssl_server_certificate_configuration([(files.key, files.chain)], files.ca)

    def before_handshake(self) -> grpc.ServerCertificateConfiguration | None:
        """grpcio calls this under the port's lock, so no other handshake begins meanwhile. None keeps the context."""
        replacement = None
        if self._current() is not self._loaded or time.monotonic() > self._expires_at:
            # The previous handshake needs microseconds to take its context, but grpcio does not tell when it has.
            time.sleep(max(0.0, self._quiet_at - time.monotonic()))
            replacement = self.load()
        self._quiet_at = time.monotonic() + _QUIET_S
        return replacement


def _is_loopback(address: str) -> bool:
    try:
        found = socket.getaddrinfo(address.rpartition(":")[0].strip("[]"), None)
    except OSError as error:
        raise ValueError(f"cannot listen on {address!r} ({error}); give HOST:PORT") from None
    return all(ipaddress.ip_address(place[0]).is_loopback for *_, place in found)
