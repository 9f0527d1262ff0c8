"""The TLS ports of a Gate: when they take new certificates, and that they survive simultaneous connections."""

from __future__ import annotations

import socket
import ssl
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from grpc.experimental import session_cache
from scripted import TIMEOUT_S, eventually
from test_dialer import Site, issue

from covenant_participant import gate

SERVER = """
import sys
from covenant_participant import Credentials
from covenant_participant.gate import Gate
gate = Gate(Credentials(sys.argv[1]))
print(gate.listen("127.0.0.1:0"), flush=True)
gate.server.start()
sys.stdin.read()
"""


def is_resumed(_: bytes, context: grpc.ServicerContext) -> bytes:
    reused: Any = context.auth_context()["ssl_session_reused"]
    return b"".join(reused)


class Served(Site):
    """A Gate with both kinds of port, and a caller that resumes its TLS sessions whenever it can."""

    def __init__(self, files: Path) -> None:
        super().__init__(files)
        served, own = gate.Gate(self.credentials, roles={"/test/Resumed": "caller"}), self.credentials.current
        resumed: Any = grpc.unary_unary_rpc_method_handler(is_resumed)
        served.server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", {"Resumed": resumed})])
        self.ports = [served.listen("127.0.0.1:0", for_tokens=for_tokens) for for_tokens in (False, True)]
        self._tls = grpc.ssl_channel_credentials(own.ca, own.key, own.chain)
        self._options = [
            ("grpc.ssl_session_cache", session_cache.ssl_session_cache_lru(1)),  # type: ignore[no-untyped-call]
            # grpcio caches sessions only under a host's name.
            ("grpc.ssl_target_name_override", "localhost"),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.enable_http_proxy", 0),
        ]
        served.server.start()
        self.callback(lambda: served.server.stop(0).wait())

    def resumes(self) -> bool:
        """Whether a new connection continues the TLS session of the previous one, which needs the same TLS context."""
        with grpc.secure_channel(f"127.0.0.1:{self.ports[0]}", self._tls, self._options) as channel:
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/test/Resumed")
            return call(b"", timeout=TIMEOUT_S) == b"true"

    def shown(self, port: int) -> bytes:
        context = ssl.create_default_context(cafile=self.files / "ca.crt")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.set_alpn_protocols(["h2"])
        plain = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        with context.wrap_socket(plain, server_hostname="localhost") as tls:
            return ssl.DER_cert_to_PEM_cert(tls.getpeercert(True) or b"").encode()


@pytest.fixture
def served(tmp_path: Path) -> Iterator[Served]:
    with Served(tmp_path) as served:
        yield served


def test_simultaneous_connections_do_not_crash_the_server(tmp_path: Path) -> None:
    Site(tmp_path).close()
    command, pipe = [sys.executable, "-c", SERVER, str(tmp_path)], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL) as server:
        assert server.stdout
        address = "127.0.0.1", int(server.stdout.readline())
        for _ in range(3000):
            with ExitStack() as stack:
                clients = [stack.enter_context(socket.create_connection(address, TIMEOUT_S)) for _ in range(5)]
                for client in clients:
                    # Closed connections must not keep the ports that other tests need.
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    client.sendall(b"GET / HTTP/1.1\r\n\r\n")
                for client in clients:
                    with suppress(ConnectionResetError):
                        client.recv(1)
        assert server.poll() is None


def test_the_context_is_kept_until_a_file_changes(served: Served) -> None:
    assert [served.resumes() for _ in range(3)] == [False, True, True]
    served.change("ca.crt", served.credentials.current.ca + issue())
    assert [served.resumes() for _ in range(2)] == [False, True]


def test_a_revoked_caller_is_refused_although_it_has_a_session(served: Served) -> None:
    eventually(served.resumes)
    served.change("access", b"revoked %x" % x509.load_pem_x509_certificate(served.credentials.current.chain).serial_number)
    for _ in range(2):
        with pytest.raises(grpc.RpcError, match="is revoked"):
            served.resumes()


def test_a_resumed_session_does_not_escape_the_next_check_of_its_chain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gate, "MAX_CONNECTION_AGE_MS", 1000)
    with Served(tmp_path) as served:
        eventually(served.resumes)
        eventually(lambda: not served.resumes())


def test_every_port_shows_a_renewed_certificate(served: Served) -> None:
    for _ in range(2):
        served.change("tls.crt", renewed := issue("participant/bank"))
        assert [served.shown(port) for port in served.ports] == [renewed, renewed]


def test_a_replacement_leaves_the_previous_handshake_time_to_begin(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gate, "_QUIET_S", 1.5)
    began = time.monotonic()
    served.shown(served.ports[0])
    served.change("tls.crt", renewed := issue("participant/bank"))
    assert served.shown(served.ports[0]) == renewed
    assert time.monotonic() - began >= 1.5
