"""The ledger's accounts: checks, holds and posts operations.

The amounts of every branch and of every opening add up to 0 per currency, because the accounts @clearing and @opening of a
currency take the other side. A prepared debit reduces the available amount at once, a credit raises it only at commit, and a
prepared assertion keeps its amount available. So whichever prepared branches commit, no customer's account goes below 0.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

from covenant.ledger.v1 import ledger_pb2 as pb
from google.protobuf.message import DecodeError

from covenant_participant import Branch, Event, No, SqliteResource, Vote, Xid
from covenant_participant.sqlite import now_ms

MAX_LEGS = 64
"""The maximum number of legs, and of assertions, in one operation."""
MAX_AMOUNT = 2**63 - 1
"""The maximum balance, in minor units. System accounts may go as far below 0."""

TABLES = """
CREATE TABLE IF NOT EXISTS account (
    name TEXT PRIMARY KEY, currency TEXT NOT NULL, posted INTEGER NOT NULL DEFAULT 0,
    closed INTEGER NOT NULL DEFAULT 0) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS held (
    since INTEGER NOT NULL, xid BLOB NOT NULL, line INTEGER NOT NULL, transaction_id TEXT NOT NULL, account TEXT NOT NULL,
    currency TEXT NOT NULL, amount INTEGER NOT NULL, at_least INTEGER, PRIMARY KEY (since, xid, line)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS held_xid ON held (xid);
CREATE INDEX IF NOT EXISTS held_account ON held (account, amount, at_least);
CREATE TABLE IF NOT EXISTS entry (
    number INTEGER PRIMARY KEY, account TEXT NOT NULL, currency TEXT NOT NULL, amount INTEGER NOT NULL,
    balance_after INTEGER NOT NULL, transaction_id TEXT NOT NULL, xid BLOB, posted_at INTEGER NOT NULL, held_for INTEGER);
CREATE INDEX IF NOT EXISTS entry_account ON entry (account, number);
CREATE INDEX IF NOT EXISTS entry_xid ON entry (xid);
CREATE INDEX IF NOT EXISTS entry_transaction ON entry (transaction_id);
CREATE VIEW IF NOT EXISTS balance AS SELECT *,
    (SELECT coalesce(-sum(amount), 0) FROM held WHERE account = name AND amount < 0) AS pending_debit,
    (SELECT coalesce(sum(amount), 0) FROM held WHERE account = name AND amount > 0) AS pending_credit,
    (SELECT max(at_least) FROM held WHERE account = name) AS must_stay FROM account;
"""


class Problem(Exception):
    """A request to the ledger's own service is refused; `code` is the name of a gRPC status code."""

    def __init__(self, code: str, reason: str, message: str) -> None:
        super().__init__(message)
        self.code, self.reason, self.message = code, reason, message


class Balance(NamedTuple):
    """An account with what prepared branches hold; amounts are in minor units."""

    name: str
    currency: str
    posted: int
    closed: int
    pending_debit: int
    pending_credit: int
    must_stay: int | None

    @property
    def available(self) -> int:
        """The maximum for a new debit."""
        return self.posted - self.pending_debit


class Ledger(SqliteResource):
    """All accounts of one ledger. `openings` are accounts to open at the start: name, currency, amount."""

    def __init__(self, path: str | Path, openings: list[tuple[str, str, int]] | None = None) -> None:
        super().__init__(path)
        self.openings = openings or []

    def create(self, db: sqlite3.Connection) -> None:
        """Creates the tables, and opens the accounts in `openings` that do not exist yet."""
        for statement in TABLES.split(";"):
            db.execute(statement)
        for opening in self.openings:
            open_account(db, *opening)

    def hold(self, db: sqlite3.Connection, branch: Branch) -> Vote | None:
        """Checks an operation and holds its movements and assertions."""
        operation = _decode(branch.operation)
        movements = _movements(operation)
        for account, (currency, amount) in sorted(movements.items(), key=lambda one: (one[0][0] == "@", one[0])):
            _check(_usable(db, account, currency), amount)
        for assertion in operation.assertions:
            balance = _usable(db, assertion.account, assertion.currency)
            _, own = movements.get(balance.name, ("", 0))
            available = balance.available + min(own, 0)
            if available < assertion.at_least:
                asserted = f"the assertion requires at least {assertion.at_least}"
                raise No("ASSERTION_FAILED", f"the account {balance.name} has {available} available; {asserted}")
        if not movements:
            return Vote.READ_ONLY
        lines: list[tuple[str, str, int, int | None]]
        lines = [(account, *moved, None) for account, moved in sorted(movements.items())]
        lines += [(one.account, one.currency, 0, one.at_least) for one in operation.assertions]
        since, xid = now_ms(), branch.xid.to_bytes()
        rows = [(since, xid, number, branch.transaction_id, *line) for number, line in enumerate(lines)]
        db.executemany("INSERT INTO held VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)
        return None

    def vote_events(self, xid: Xid, operation: bytes) -> list[Event]:
        """One EntryPosted for each customer's account that moves, if the operation asks for them."""
        decoded = pb.Operation.FromString(operation)
        events = []
        for account, (currency, amount) in sorted(_movements(decoded).items()) if decoded.emit_events else ():
            if not account.startswith("@"):
                data = json.dumps(
                    {"account": account, "amount": amount, "currency": currency}, separators=(",", ":")
                ).encode()
                events.append(Event(type="EntryPosted", subject=account, content_type="application/json", data=data))
        return events

    def apply(self, db: sqlite3.Connection, branch: Branch) -> None:
        """Turns what is held into entries."""
        xid = branch.xid.to_bytes()
        held = "SELECT account, amount, since FROM held WHERE xid = ? AND amount != 0 ORDER BY line"
        for account, amount, since in db.execute(held, [xid]).fetchall():
            _post(db, account, amount, branch.transaction_id, xid, since)
        self.release(db, branch)

    def release(self, db: sqlite3.Connection, branch: Branch) -> None:
        """Deletes the branch's holds."""
        db.execute("DELETE FROM held WHERE xid = ?", [branch.xid.to_bytes()])


def open_account(db: sqlite3.Connection, name: str, currency: str, amount: int) -> bool:
    """Opens an account with money from @opening. Returns False if it already existed."""
    if refusal := name_refusal(name) or currency_refusal(currency):
        reason = "INVALID_CURRENCY" if name_refusal(name) is None else "INVALID_ACCOUNT_NAME"
        raise Problem("INVALID_ARGUMENT", reason, refusal)
    if amount < 0:
        raise Problem("INVALID_ARGUMENT", "AMOUNT_NEGATIVE", f"the opening amount is {amount}; it must be at least 0")
    if balance := get_balance(db, name):
        if balance.currency == currency:
            return False
        exists = f"the account {name} exists already, in {balance.currency}"
        raise Problem("ALREADY_EXISTS", "ACCOUNT_EXISTS", exists)
    opening = f"@opening:{currency}"
    names = [[one, currency] for one in (name, opening, f"@clearing:{currency}")]
    db.executemany("INSERT OR IGNORE INTO account (name, currency) VALUES (?, ?)", names)
    issued = get_balance(db, opening)
    if issued and issued.posted - amount < -MAX_AMOUNT - 1:
        raise Problem("FAILED_PRECONDITION", "OVERFLOW", f"opening {name} with {amount} takes {opening} beyond 64 bits")
    if amount:
        _post(db, opening, -amount)
        _post(db, name, amount)
    return True


def close_account(db: sqlite3.Connection, name: str) -> None:
    """Closes an account whose balance is 0 and on which nothing is held."""
    balance = get_balance(db, name)
    if balance is None or name.startswith("@"):
        raise Problem("NOT_FOUND", "ACCOUNT_NOT_FOUND", f"this ledger has no account {name}")
    if db.execute("SELECT 1 FROM held WHERE account = ?", [name]).fetchone():
        raise Problem("FAILED_PRECONDITION", "ACCOUNT_HELD", f"a prepared branch holds {name}; wait until it ends")
    if balance.posted != 0:
        why = f"the account {name} has a balance of {balance.posted}; it must be 0 to be closed"
        raise Problem("FAILED_PRECONDITION", "ACCOUNT_NOT_EMPTY", why)
    db.execute("UPDATE account SET closed = 1 WHERE name = ?", [name])


def get_balance(db: sqlite3.Connection, name: str) -> Balance | None:
    """One account; None if there is none of that name."""
    row = db.execute("SELECT * FROM balance WHERE name = ?", [name]).fetchone()
    return Balance(*row) if row else None


def name_refusal(name: str) -> str | None:
    """Why this is not a valid name for a customer's account; None if it is valid."""
    if re.fullmatch(r"(?!@)[!-.0-~]{1,64}", name):
        return None
    return f"the account name {name[:64]!r} is not 1 to 64 printable ASCII characters without space, '/' and a leading '@'"


def currency_refusal(currency: str) -> str | None:
    """Why this is not a valid currency; None if it is valid."""
    if re.fullmatch(r"[A-Z]{3}", currency):
        return None
    return f"the currency {currency[:64]!r} is not three upper-case letters, e.g. THB"


def _decode(payload: bytes) -> pb.Operation:
    try:
        operation = pb.Operation.FromString(payload)
    except DecodeError as error:
        raise No("MALFORMED_OPERATION", f"the operation is not a valid covenant.ledger.v1.Operation: {error}") from None
    legs, assertions = len(operation.legs), len(operation.assertions)
    if not 0 < max(legs, assertions) <= MAX_LEGS:
        has = f"the operation has {legs} legs and {assertions} assertions"
        raise No("MALFORMED_OPERATION", f"{has}; give 1 to {MAX_LEGS} of either")
    named = [(leg.account, leg.currency) for leg in operation.legs]
    for account, currency in named + [(one.account, one.currency) for one in operation.assertions]:
        if refusal := name_refusal(account) or currency_refusal(currency):
            raise No("MALFORMED_OPERATION", refusal)
    for leg in operation.legs:
        if leg.direction not in (pb.DIRECTION_DEBIT, pb.DIRECTION_CREDIT):
            raise No("MALFORMED_OPERATION", f"the leg on {leg.account} must be DEBIT or CREDIT")
    return operation


def _movements(operation: pb.Operation) -> dict[str, tuple[str, int]]:
    """The operation's currency and net amount for each account, including the clearing accounts."""
    movements: dict[str, tuple[str, int]] = {}
    clearing: dict[str, int] = defaultdict(int)
    for leg in operation.legs:
        if leg.amount <= 0:
            raise No("AMOUNT_NOT_POSITIVE", f"the leg on {leg.account} has the amount {leg.amount}; it must be above 0")
        amount = leg.amount if leg.direction == pb.DIRECTION_CREDIT else -leg.amount
        currency, sum_before = movements.get(leg.account, (leg.currency, 0))
        if currency != leg.currency:
            raise No("CURRENCY_MISMATCH", f"the legs on {leg.account} are in {currency} and in {leg.currency}")
        if sum_before * amount < 0:
            raise No("SAME_ACCOUNT", f"the branch debits and credits {leg.account}; the two accounts must differ")
        movements[leg.account] = (currency, sum_before + amount)
        clearing[currency] -= amount
    movements |= {f"@clearing:{currency}": (currency, amount) for currency, amount in clearing.items() if amount}
    return movements


def _usable(db: sqlite3.Connection, name: str, currency: str) -> Balance:
    balance = get_balance(db, name)
    if balance is None:
        raise No("ACCOUNT_NOT_FOUND", f"this ledger has no account {name}; open it first")
    if balance.closed:
        raise No("ACCOUNT_CLOSED", f"the account {name} is closed")
    if balance.currency != currency:
        raise No("CURRENCY_MISMATCH", f"the account {name} is in {balance.currency}, not in {currency}")
    return balance


def _check(balance: Balance, amount: int) -> None:
    """Raises `No` unless the account can take the movement, on top of all pending ones in the same direction."""
    must_stay = max(balance.must_stay or 0, 0)
    if amount < 0 and balance.name[0] != "@" and balance.available + amount < must_stay:
        has = f"the account {balance.name} has {balance.available} available, of which {must_stay} must stay"
        raise No("INSUFFICIENT_FUNDS", f"{has}; the debit is {-amount} {balance.currency}")
    pending = amount + (balance.pending_credit if amount > 0 else -balance.pending_debit)
    if max(abs(balance.posted + pending), abs(pending)) > MAX_AMOUNT:
        raise No("OVERFLOW", f"with all that is pending, {amount} more takes {balance.name} beyond 64 bits")


def _post(
    db: sqlite3.Connection,
    account: str,
    amount: int,
    transaction_id: str = "",
    xid: bytes | None = None,
    since: int = 0,
) -> None:
    """Changes a balance, and records an entry for it."""
    at = now_ms()
    db.execute("UPDATE account SET posted = posted + ? WHERE name = ?", [amount, account])
    db.execute(
        "INSERT INTO entry SELECT NULL, name, currency, ?, posted, ?, ?, ?, ? FROM account WHERE name = ?",
        [amount, transaction_id, xid, at, max(at - since, 0) if xid else None, account],
    )
