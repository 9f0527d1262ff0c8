"""Loads a process's certificates, key, token and access file, reloads them when they change, and identifies peers."""

from __future__ import annotations

import _thread
import copy
import hashlib
import hmac
import logging
import os
import re
import resource
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timezone
from pathlib import Path
from typing import NamedTuple, TypeVar
from urllib.parse import unquote

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from .process import at_fork

POLL_S = 0.15
"""How often the files are read."""
MAX_FILE_BYTES = 4 << 20
"""The maximum size of each file."""
FILES = {"tls_ca": "ca.crt", "tls_cert": "tls.crt", "tls_key": "tls.key", "access_file": "access", "token_file": "token"}
"""The settings that name one file, and that file's name in `tls_dir`."""

_RENEWAL_S = 1.0
_ROLE = "caller|participant|consumer|viewer|operator|monitor|coordinator|database"
_NAME = "[!-.0-~]{1,128}"

log = logging.getLogger(__name__)
T = TypeVar("T")


class SecurityError(ValueError):
    """A peer or a file is refused. `covenant explain` describes its `code`."""

    def __init__(self, code: str, why: str) -> None:
        super().__init__(f"{code}: {why}")
        self.code, self.why = code, why


class Peer(NamedTuple):
    """Who is at the other end: a name for each of its roles, and the certificate or token that proved it."""

    names: dict[str, str]
    proof: str


class Snapshot:
    """The contents of the credential files at one moment."""

    def __init__(self, paths: dict[str, Path]) -> None:
        self.ca = self.chain = self.key = b""
        self.token = ""
        self.has_access_file = False
        self.authorities: set[x509.Certificate] = set()
        self._paths = paths
        self._texts: dict[str, bytes | str] = {}
        self._tokens: list[tuple[str, str, str, datetime]] = []
        self._revoked: set[int] = set()

    def updated(self, texts: dict[str, bytes | str]) -> tuple[Snapshot, list[SecurityError]]:
        """A copy with these files. An unusable part keeps its old value, so a half-copied key delays no revocation."""
        new, problems = copy.copy(self), []
        new._texts, new.has_access_file = texts, "access_file" in texts
        for load in (new._load_authorities, new._load_own, new._load_access, new._load_token):
            try:
                load()
            except ValueError as error:
                problems.append(SecurityError("TLS_FILES", str(error)))
        return new, problems

    def identify(self, certificate: x509.Certificate) -> Peer:
        """The owner of a certificate that passed a handshake, unless it is revoked or has expired since."""
        serial, until = certificate.serial_number, certificate.not_valid_after_utc
        proof = f"certificate {serial:x}"
        issuers = {one for one in self.authorities if one.serial_number in self._revoked and one.subject != one.issuer}
        if serial in self._revoked or is_issued_by(certificate, issuers):
            raise SecurityError("CERTIFICATE_REVOKED", f"{proof} or its issuer is revoked; run `covenant pki issue`")
        if until < datetime.now(timezone.utc):
            raise SecurityError("CERTIFICATE_EXPIRED", f"{proof} expired at {until}; run `covenant pki renew`")
        names: dict[str, str] = {}
        with suppress(x509.ExtensionNotFound):
            extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
            for uri in extension.value.get_values_for_type(x509.UniformResourceIdentifier):
                if found := re.fullmatch(f"covenant://({_ROLE})/({_NAME})", unquote(uri)):
                    names.setdefault(found[1], found[2])
        return Peer(names, proof)

    def identify_token(self, token: str) -> Peer:
        """The owner of a token that is in the access file and has not expired."""
        digest = hashlib.sha256(token.encode()).hexdigest()
        lines = [line for line in self._tokens if hmac.compare_digest(line[0], digest)]
        if lines and all(datetime.now(timezone.utc) < until for *_, until in lines):
            return Peer({role: name for _, role, name, _ in lines}, f"token {digest[:12]}")
        way_out = "run `covenant pki issue ROLE NAME --token`, and copy `access` to the server"
        raise SecurityError("TOKEN_REFUSED", f"the token is unknown, revoked or expired; {way_out}")

    def _parse(self, setting: str, parser: Callable[[bytes], T], wanted: str) -> tuple[bytes, T]:
        text, source = self._texts.get(setting, "it is missing"), self._paths.get(setting, FILES[setting])
        if isinstance(text, str):
            raise ValueError(f"{source}: {text}; set --tls-dir to a readable directory from `covenant pki issue`")
        # The parser's error may quote a secret.
        with suppress(ValueError, TypeError, UnsupportedAlgorithm):
            if parsed := parser(text):
                return text, parsed
        raise ValueError(f"{source}: it must hold {wanted}; copy it again")

    def _load_authorities(self) -> None:
        if self._paths.keys() - {"token_file"}:
            self.ca, certificates = self._parse("tls_ca", _certificates, "whole certificates in PEM")
            self.authorities = set(certificates)

    def _load_own(self) -> None:
        if self.key or self._texts.keys() & {"tls_cert", "tls_key"}:
            chain, (own, *_) = self._parse("tls_cert", _certificates, "whole certificates in PEM")
            key, secret = self._parse("tls_key", lambda pem: load_pem_private_key(pem, None), "PEM without a passphrase")
            if not isinstance(secret, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
                raise ValueError(f"{self._paths['tls_key']}: grpcio cannot use this kind of key; use P-256 or RSA")
            if own.public_key() != secret.public_key():
                raise ValueError(f"{self._paths['tls_key']} is not the key of {self._paths['tls_cert']}; copy both again")
            self.chain, self.key = chain, key

    def _load_token(self) -> None:
        if "token_file" in self._texts:
            word = re.compile(b"[A-Za-z0-9._~+/-]{1,1024}=*").fullmatch
            wanted = "one ASCII word without quotes or a variable's name"
            self.token = self._parse("token_file", lambda text: word(text.strip()), wanted)[0].strip().decode()
        else:
            self.token = ""

    def _load_access(self) -> None:
        """Loads every valid line. Revocations are never lifted, because an emptied or truncated file looks valid."""
        self._tokens, revoked, bad = [], set(), []
        if not self._revoked and not self.has_access_file:
            return
        _, lines = self._parse("access_file", lambda text: text.decode().split("\n"), "text")
        for number, text in enumerate(lines, 1):
            line = " ".join(re.sub(r"(^|\s)#.*", "", text).split())
            try:
                if joined := _joined_serials(text):
                    revoked |= joined
                    bad.append(number)
                if found := re.fullmatch(rf"token ([0-9a-fA-F]{{64}}) ({_ROLE}) ({_NAME}) (\S+)", line):
                    until = datetime.strptime(re.sub(r"\.\d+", "", found[4]), "%Y-%m-%dT%H:%M:%S%z")
                    self._tokens.append((found[1].lower(), found[2], found[3], until))
                elif found := re.fullmatch("revoked ([0-9a-fA-F:-]+)", line):
                    revoked.add(int(re.sub("[:-]", "", found[1]), 16))
                elif line:
                    bad.append(number)
            except ValueError:
                bad.append(number)
        self._revoked = revoked | self._revoked
        if bad:
            wanted = "`token SHA256 ROLE NAME 2030-01-31T00:00:00Z` or `revoked SERIAL`, each on a line of its own"
            raise ValueError(f"{self._paths['access_file']}: line {bad[0]}: give {wanted}")


class Credentials:
    """The files in `tls_dir`; each setting of `FILES` overrides one. The default of a setting is COVENANT_<SETTING>.

    Raises `SecurityError` if they are unusable. If there are any, it turns off core dumps for the process.
    """

    def __init__(self, tls_dir: str | Path | None = None, **files: str | Path | None) -> None:
        if unknown := files.keys() - FILES:
            raise TypeError(f"{', '.join(unknown)}: the settings are tls_dir, {', '.join(FILES)}")
        named = {setting: files.get(setting) or os.environ.get(f"COVENANT_{setting.upper()}") for setting in FILES}
        self._paths = {setting: Path(path) for setting, path in named.items() if path}
        self._required = set(self._paths)
        self._token = "" if named["token_file"] else os.environ.get("COVENANT_TOKEN", "")
        if directory := tls_dir or os.environ.get("COVENANT_TLS_DIR"):
            self._paths = {setting: Path(directory, name) for setting, name in FILES.items()} | self._paths
        if self._token:
            self._paths.pop("token_file", None)
        if self._paths or self._token:
            _forbid_core_dumps()
        deadline = time.monotonic() + _RENEWAL_S
        while True:
            texts = self._read()
            self.current, problems = Snapshot(self._paths).updated(texts)
            # A renewal cannot replace a certificate and its key at once, and there is no older pair to use meanwhile.
            if self.current.key or "tls_cert" not in texts or time.monotonic() > deadline:
                break
            time.sleep(POLL_S)
        if problems:
            raise problems[0]
        if self._paths:
            self._start_following()
            at_fork(self, Credentials._start_following)

    def _start_following(self) -> None:
        _thread.start_new_thread(_follow, (weakref.ref(self), self.current._texts))

    def _read(self) -> dict[str, bytes | str]:
        """For each setting, the file as UTF-8 with normalized lines, or a string that says why it cannot be read."""
        texts: dict[str, bytes | str] = {"token_file": self._token.encode()} if self._token else {}
        for setting, path in self._paths.items():
            try:
                with path.open("rb") as file:
                    raw = file.read(MAX_FILE_BYTES + 1)
                text = raw.decode("utf-16" if raw[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8", "replace")
                lines = text.replace("\ufeff", "").replace("----------BEGIN", "-----\n-----BEGIN").splitlines()
                plain = "".join(f"{line.strip()}\n" for line in lines).encode()
                texts[setting] = plain if len(raw) <= MAX_FILE_BYTES else f"it is larger than {MAX_FILE_BYTES} bytes"
            except OSError as error:
                if setting in self._required or not isinstance(error, FileNotFoundError):
                    texts[setting] = str(error.strerror)
        return texts


def _follow(reference: weakref.ref[Credentials], loaded: dict[str, bytes | str]) -> None:
    """Loads a change once two reads in a row agree, because a file may be half written."""
    seen = loaded
    while credentials := reference():
        before, seen = seen, credentials._read()
        if before == seen != loaded:
            loaded = seen
            credentials.current, problems = credentials.current.updated(seen)
            for problem in problems:
                log.error("a changed TLS file was not loaded: %s", problem)
            if not problems:
                log.info("the changed TLS files were loaded")
        del credentials
        time.sleep(POLL_S)


def is_issued_by(certificate: x509.Certificate, authorities: set[x509.Certificate]) -> bool:
    """Whether one of the authorities signed it, without an intermediate."""
    for authority in authorities:
        with suppress(ValueError, TypeError, InvalidSignature):
            certificate.verify_directly_issued_by(authority)
            return True
    return False


def _joined_serials(line: str) -> set[int]:
    """The revocations that `echo >>` has appended to this line, because the file did not end with a line break."""
    # A line's own revocation is not joined to it, and one that is commented out does not count.
    rest = re.sub(r"^\s*(#\s*)?revoked\s", "", line)
    found = re.findall(r"(?<!unrevoked)(?<=revoked)\s+(?!\d{4}-\d\d-\d\d(?:\s|$))([0-9a-fA-F:-]+)(?=\s*$|\s+#)", rest)
    return {int(digits, 16) for serial in found if (digits := re.sub("[:-]", "", serial))}


def _certificates(pem: bytes) -> list[x509.Certificate]:
    found = x509.load_pem_x509_certificates(pem)
    return found if len(found) == pem.count(b"-BEGIN CERTIFICATE-") else []


def _forbid_core_dumps() -> None:
    if os.environ.get("COVENANT_CORE_DUMPS") != "true":
        # On Linux a limit of 1 also stops a dump that is piped to a handler. Under a hard limit of 0 the filter empties it.
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_CORE, (1, resource.getrlimit(resource.RLIMIT_CORE)[1]))
        with suppress(OSError):
            Path("/proc/self/coredump_filter").write_text("0")
