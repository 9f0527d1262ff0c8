"""Connections with TLS: a cluster behind one address, and credentials that change while they are in use."""

from __future__ import annotations

import ipaddress
import itertools
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import datetime, timedelta, timezone
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from scripted import TIMEOUT_S, Scripted, eventually, refuse, unused_port
from test_client import COMMITTED, SHORT_S, T

import covenant_client as c
from covenant_base import dialer
from covenant_participant import Credentials

KEY = ec.generate_private_key(ec.SECP256R1())
KEY_PEM = KEY.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def issue(*identities: str) -> bytes:
    """A certificate for loopback. Without identities it is the authority's."""
    now, issuer = datetime.now(timezone.utc), x509.Name.from_rfc4514_string("CN=authority")
    subject = x509.Name.from_rfc4514_string("CN=peer") if identities else issuer
    names = [x509.DNSName("localhost"), *(x509.UniformResourceIdentifier(f"covenant://{one}") for one in identities)]
    return (
        x509.CertificateBuilder(issuer, subject, KEY.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(1))
        .not_valid_after(now + timedelta(90))
        .add_extension(x509.BasicConstraints(not identities, None), True)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1")), *names]), False)
        .sign(KEY, SHA256())
        .public_bytes(Encoding.PEM)
    )


class Site(ExitStack):
    """A caller's files, and the servers of one test."""

    def __init__(self, files: Path) -> None:
        super().__init__()
        for name, text in {"ca.crt": issue(), "tls.crt": issue("caller/shop"), "tls.key": KEY_PEM, "token": b"old"}.items():
            (files / name).write_bytes(text)
        self.files, self.credentials = files, Credentials(files)
        self.dead: int = self.enter_context(unused_port()).getsockname()[1]
        self.frozen: int = self.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]

    def change(self, name: str, text: bytes) -> None:
        before = self.credentials.current
        (self.files / name).write_bytes(text)
        eventually(lambda: self.credentials.current is not before)

    def member(self, is_owner: bool, certificate: bytes = b"") -> Scripted:
        pair = KEY_PEM, certificate or issue("coordinator/member")
        server = Scripted(tls=grpc.ssl_server_credentials([pair], self.credentials.current.ca, True))
        self.callback(server.stop)
        self.appoint(server, is_owner)
        return server

    def appoint(self, server: Scripted, is_owner: bool) -> None:
        not_owner = refuse(grpc.StatusCode.UNAVAILABLE, "NOT_OWNER", owner=f"https://127.0.0.1:{self.dead}")
        server.play("Find", not_owner)
        server.play("Execute", COMMITTED if is_owner else not_owner)
        server.play("Check", lambda *_: b"\x08\x01" if is_owner else b"\x08\x02")

    def client(self, *ports: int) -> c.Client:
        """A client that knows only a balancer, which gives its connections to `ports` in turn."""
        listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.callback(shut, listener)

        def accept() -> None:
            with suppress(OSError), ExitStack() as sockets:
                for port in itertools.cycle(ports):
                    near, far = sockets.enter_context(listener.accept()[0]), sockets.enter_context(socket.socket())
                    far.connect_ex(("127.0.0.1", port))
                    for pair in ((near, far), (far, near)):
                        threading.Thread(target=copy, args=pair, daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        client = c.Client(f"https://127.0.0.1:{listener.getsockname()[1]}", credentials=self.credentials)
        self.callback(client.close)
        return client


def copy(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)
    shut(sink)


def shut(one: socket.socket) -> None:
    with suppress(OSError):
        one.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Site(tmp_path) as site:
        yield site


@pytest.mark.parametrize("turns", ["a b", "b a", "b dead a", "frozen b a", "b frozen a"])
def test_one_address_leads_to_the_owner_and_to_the_next(site: Site, turns: str) -> None:
    a, b = site.member(True), site.member(False)
    ports = {"a": a.port, "b": b.port, "dead": site.dead, "frozen": site.frozen}
    client = site.client(*(ports[one] for one in turns.split()))
    assert isinstance(client.execute(T), c.Committed)
    site.appoint(a, False)
    site.appoint(b, True)
    assert isinstance(client.execute(T), c.Committed)


@pytest.mark.parametrize("turns", ["revoked bank", "bank revoked"])
def test_a_good_member_does_not_vouch_for_others_at_its_address(
    site: Site, monkeypatch: pytest.MonkeyPatch, turns: str
) -> None:
    monkeypatch.setattr("covenant_base.search.SEARCH_S", SHORT_S)
    revoked = issue("coordinator/lost")
    site.change("access", b"revoked %x" % x509.load_pem_x509_certificate(revoked).serial_number)
    certificates = {"revoked": revoked, "bank": issue("participant/bank")}
    others = [site.member(True, certificates[one]) for one in turns.split()]
    good = site.member(False)
    # It never claims to be the owner, so it gets the request only after a search for one has ended.
    good.play("Execute", COMMITTED)
    client = site.client(good.port, *(one.port for one in others))

    def commits() -> bool:
        try:
            return isinstance(client.execute(T), c.Committed)
        except c.Refused as refusal:
            # A search in which nobody has answered in time reports the next member's certificate.
            assert refusal.reason in ("CERTIFICATE_REVOKED", "WRONG_ROLE")
            return False

    eventually(commits)
    assert good.requests["Execute"]
    assert not any(one.requests for one in others)


def test_a_call_leaves_a_silent_owner_for_its_successor(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialer, "SILENCE_S", 0.1)
    a, b, thawed = site.member(True), site.member(False), threading.Event()
    site.callback(thawed.set)

    def freeze(*_: object) -> bytes:
        a.play("Check", freeze)
        site.appoint(b, True)
        thawed.wait(TIMEOUT_S)
        return b""

    a.play("Execute", freeze)
    assert isinstance(site.client(a.port, b.port).execute(T), c.Committed)


@pytest.mark.parametrize("name", ["tls.crt", "token"])
def test_new_rights_are_used_and_a_call_in_flight_ends_undisturbed(site: Site, name: str) -> None:
    server, has_rights = site.member(True), threading.Event()
    client, peers = site.client(server.port), set()

    def note(request: bytes, context: grpc.ServicerContext) -> bytes:
        peers.add(context.peer())
        if "stock" in f"{context.peer_identities()} {context.invocation_metadata()}":
            has_rights.set()
        return COMMITTED(request, context)

    def hold(request: bytes, context: grpc.ServicerContext) -> bytes:
        has_rights.wait(TIMEOUT_S)
        return note(request, context)

    def is_new() -> bool:
        client.get("T")
        return has_rights.is_set()

    server.play("Execute", hold)
    server.play("GetTransaction", note)
    with ThreadPoolExecutor() as pool:
        in_flight = pool.submit(client.execute, T, timeout=TIMEOUT_S)
        eventually(lambda: server.requests["Execute"])
        first = site.credentials.current
        site.change("tls.crt", issue("caller/shop"))
        renewed = site.credentials.current
        site.change(name, b"stock" if name == "token" else issue("caller/shop", "database/stock"))
        eventually(is_new)
        assert isinstance(in_flight.result(), c.Committed)
    assert (len(server.requests["Execute"]), len(peers)) == (1, 2)
    assert not dialer._why_outdated(first, renewed)
