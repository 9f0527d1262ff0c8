"""Writes and reads XA ids, lists, contexts and receipts, as docs/reference/sql-branches.md specifies them."""

from __future__ import annotations

import base64
import hashlib
import re
import secrets
import time
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from covenant.v1.database_pb2 import Receipt, Tree
from google.protobuf.message import DecodeError, Message

FORMAT_ID = 0x436F7665
LIST_PREFIX = b"covenant-sql/"
CONTEXT_HEADER, RECEIPT_HEADER = "covenant-context", "covenant-receipt"
NO_LOG = "0" * 32
"""Stands for the coordinator's log in XA ids that were needed before the coordinator had answered."""
MAX_DURATION_MS = 60_000
MAX_LISTED_BRANCHES = 32
MAX_LISTS_BYTES = 4 << 10
MAX_WRITTEN_DATABASES = MAX_LISTS_BYTES // 88
"""How many lists of branches fit into one commit. Each database has one, and the shortest has 88 bytes."""
MAX_RECEIPT_CHARACTERS = 6_000

_MILLIS = "[1-9][0-9]{0,12}"
_CONTEXT = re.compile(f"1 ([0-9a-f]{{32}}) ({_MILLIS}) ({_MILLIS}) ([0-9a-f]{{32}}) ([0-9a-f]{{16}})")
_NUMBERS = re.compile(f"( [0-9a-f]{{12}}){{1,{MAX_LISTED_BRANCHES}}}".encode())


def hex_of(high: int, low: int) -> str:
    """The text of a log's or a database's identity."""
    return f"{high:016x}{low:016x}"


def tag_of(database: str) -> str:
    """What stands for a database's name in an XA id."""
    return hashlib.sha256(database.encode()).hexdigest()[:12]


def new_id(first: str | None = None) -> str:
    """A transaction's id. It ends with the time of the `first` run, so that a deadlock's victim grows older."""
    return secrets.token_hex(10) + (first[-12:] if first else f"{time.time_ns() // 1_000_000 % 2**48:012x}")


class Global(NamedTuple):
    """What all branches of one transaction share. Its texts are hex digits, so they are safe in SQL."""

    id: str
    created: int
    deadline: int
    log: str

    def xa_id(self, database: str, number: str) -> XaId:
        bqual = f"{self.log}.{tag_of(database)}.{number}"
        return XaId(f"{self.id}.{self.created}.{self.deadline}", bqual, self.deadline, number)

    def write_list(self, numbers: Iterable[str]) -> bytes:
        """The operation for a database: a list with the numbers of the transaction's prepared branches there."""
        return LIST_PREFIX + " ".join(["1", self.log, str(self.created), str(self.deadline), *numbers]).encode()

    def read_list(self, operation: bytes) -> list[str] | None:
        """The numbers in a list, or None unless it is a list of this transaction."""
        rest = operation.removeprefix(self.write_list([]))
        return rest.decode().split() if rest != operation and _NUMBERS.fullmatch(rest) else None

    def write_context(self, child: str) -> str:
        """The value of the header covenant-context."""
        return f"1 {self.id} {self.created} {self.deadline} {self.log} {child}"


class XaId(NamedTuple):
    """The id of a branch. `str` gives it as operators see it."""

    gtrid: str
    bqual: str
    deadline: int
    number: str

    def __str__(self) -> str:
        return f"{self.gtrid}.{self.bqual}"

    def for_postgres(self) -> str:
        """The id in PREPARE TRANSACTION, without quotes."""
        return "_".join([str(FORMAT_ID), *(base64.b64encode(part.encode()).decode() for part in (self.gtrid, self.bqual))])

    def for_mysql(self) -> str:
        """The id in the XA statements, with its quotes."""
        return f"'{self.gtrid}','{self.bqual}',{FORMAT_ID}"


def label_of(whole: Global) -> str:
    """The application_name in PostgreSQL, by which the agent finds the transaction of a session."""
    return f"covenant {whole.id} {whole.log[:16]}"


def read_context(text: str) -> tuple[Global, str] | None:
    """The transaction and the child's name, or None if the header is malformed."""
    found = _CONTEXT.fullmatch(text)
    return (Global(found[1], int(found[2]), int(found[3]), found[4]), found[5]) if found else None


def write_receipt(receipt: Receipt) -> str:
    """The value of the header covenant-receipt."""
    return _base64(receipt)


def write_tree(tree: Tree) -> bytes:
    """The end of the list that carries the tree."""
    return f" tree:{_base64(tree)}".encode()


def with_key(listed: bytes, key: str) -> bytes:
    """The list of the key's database, which may have a tree, with the key at its end."""
    return _after_tree(listed, b"key:" + base64.urlsafe_b64encode(key.encode()).rstrip(b"="))


def with_early(operations: dict[str, bytes]) -> dict[str, bytes]:
    """The operations of a commit, whose lists ask for an early answer if they have room for that."""
    lists = {name: _after_tree(one, b"early") for name, one in operations.items() if one.startswith(LIST_PREFIX)}
    return operations | lists if sum(map(len, lists.values())) <= MAX_LISTS_BYTES else operations


def write_attestation(asked_ms: int, role: str, row: bytes) -> bytes:
    """An attestation as a list carries it: the time of the reading, and a hash of the agent's role and of what was read."""
    return f"attest:{asked_ms}.{hashlib.sha256(role.encode() + b' ' + row).hexdigest()[:12]}".encode()


def with_attestations(operations: dict[str, bytes], words: Mapping[str, bytes]) -> dict[str, bytes]:
    """Puts each database's attestation into its list, before the word "early", if the lists have room for all."""
    lists = {name: one for name, one in operations.items() if one.startswith(LIST_PREFIX)}
    for name, word in words.items():
        if lists[name].endswith(b" early"):
            lists[name] = lists[name].removesuffix(b"early") + word + b" early"
    return operations | lists if sum(map(len, lists.values())) <= MAX_LISTS_BYTES else operations


def _after_tree(listed: bytes, word: bytes) -> bytes:
    return listed + (b" " if b" tree:" in listed else b" tree: ") + word


def new_number(*, is_root: bool) -> str:
    """A branch's number. In the service that began the transaction it starts with ffffff: every commit includes those."""
    return "ffffff" + secrets.token_hex(3) if is_root else secrets.token_hex(6)


def _base64(message: Message) -> str:
    return base64.urlsafe_b64encode(message.SerializeToString(deterministic=True)).decode().rstrip("=")


def read_receipt(text: str) -> Receipt | None:
    """The receipt, or None if the header is malformed."""
    if len(text) > MAX_RECEIPT_CHARACTERS or not re.fullmatch("[A-Za-z0-9_-]+", text):
        return None
    try:
        return Receipt.FromString(base64.urlsafe_b64decode(text + "=="))
    except (ValueError, DecodeError):
        return None
