"""The ledger's own gRPC service. Answers show only what is durable. Every refusal has an ErrorInfo."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Sequence
from functools import wraps
from resource import RUSAGE_SELF, getrusage
from typing import Any, TypeVar

import grpc
from covenant.ledger.v1 import ledger_pb2 as pb
from covenant.ledger.v1 import ledger_pb2_grpc
from covenant.v1 import types_pb2 as types
from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

from covenant_participant import Busy, Xid, wire
from covenant_participant.admin import refuse

from .ledger import Balance, Ledger, Problem, close_account, get_balance, open_account

DEFAULT_PAGE_SIZE = 100
"""The page size if the request gives none."""
MAX_PAGE_SIZE = 1_000
"""The maximum page size."""

MAX_ATTEMPTS = 256
"""The maximum number of attempts that one call looks up."""

EFFECT = "SELECT transaction_id, posted_at - held_for, account, currency, amount FROM entry WHERE xid = ? ORDER BY account"
DONE = "SELECT DISTINCT xid FROM entry WHERE transaction_id = ? AND xid IS NOT NULL"

Call = TypeVar("Call", bound=Callable[..., Any])


def _refusing(call: Call) -> Call:
    """Converts `Problem` and `Busy` to the status of the call."""

    @wraps(call)
    def wrapped(self: LedgerService, request: Any, context: grpc.ServicerContext) -> Any:
        try:
            return call(self, request, context)
        except Problem as problem:
            refuse(context, problem.code, problem.reason, problem.message)
        except Busy as busy:
            context.abort(grpc.StatusCode.UNAVAILABLE, str(busy))

    return wrapped  # type: ignore[return-value]


class LedgerService(ledger_pb2_grpc.LedgerServiceServicer):
    """`covenant.ledger.v1.LedgerService` over one ledger."""

    def __init__(self, ledger: Ledger) -> None:
        self.ledger = ledger

    @_refusing
    def OpenAccount(self, request: pb.OpenAccountRequest, context: grpc.ServicerContext) -> pb.OpenAccountResponse:
        """Opens an account, unless it exists."""
        with self.ledger.batch() as db:
            opened = open_account(db, request.account, request.currency, request.opening_amount)
            account = _account(_existing(db, request.account))
        return pb.OpenAccountResponse(account=account, opened=opened)

    @_refusing
    def CloseAccount(self, request: pb.CloseAccountRequest, context: grpc.ServicerContext) -> pb.CloseAccountResponse:
        """Closes an account for new branches."""
        with self.ledger.batch() as db:
            close_account(db, request.account)
            account = _account(_existing(db, request.account))
        return pb.CloseAccountResponse(account=account)

    @_refusing
    def GetAccount(self, request: pb.GetAccountRequest, context: grpc.ServicerContext) -> pb.GetAccountResponse:
        """Shows one account."""
        with self.ledger.reading() as db:
            return pb.GetAccountResponse(account=_account(_existing(db, request.account)))

    @_refusing
    def ListAccounts(self, request: pb.ListAccountsRequest, context: grpc.ServicerContext) -> pb.ListAccountsResponse:
        """Lists accounts by name. The page token is the last name returned."""
        size = _page_size(request.page_size)
        where = "name > ? AND (? OR name NOT LIKE '@%')"
        query = f"SELECT * FROM balance WHERE {where} ORDER BY name LIMIT ?"
        with self.ledger.reading() as db:
            rows = db.execute(query, [request.page_token, request.include_system, size + 1]).fetchall()
        accounts = [Balance(*row) for row in rows]
        token = accounts[size - 1].name if len(accounts) > size else ""
        return pb.ListAccountsResponse(accounts=map(_account, accounts[:size]), next_page_token=token)

    @_refusing
    def ListEntries(self, request: pb.ListEntriesRequest, context: grpc.ServicerContext) -> pb.ListEntriesResponse:
        """Lists the entries of an account, newest first. The page token is the last entry number returned."""
        size = _page_size(request.page_size)
        (before,) = _token(request.page_token, r"(\d{1,18})") or (str(2**62),)
        query = "SELECT * FROM entry WHERE account = ? AND number < ? ORDER BY number DESC LIMIT ?"
        with self.ledger.reading() as db:
            _existing(db, request.account)
            rows = db.execute(query, [request.account, int(before), size + 1]).fetchall()
        token = str(rows[size - 1][0]) if len(rows) > size else ""
        return pb.ListEntriesResponse(entries=[_entry(*row) for row in rows[:size]], next_page_token=token)

    @_refusing
    def ListHolds(self, request: pb.ListHoldsRequest, context: grpc.ServicerContext) -> pb.ListHoldsResponse:
        """Lists what prepared branches hold, oldest first. The page token is the key of the last hold returned."""
        size = _page_size(request.page_size)
        since, xid, line = _token(request.page_token, r"(\d{1,18})\.([0-9a-f]{80})\.(\d{1,9})") or ("-1", "", "0")
        query = "SELECT * FROM held WHERE (since, xid, line) > (?, ?, ?) ORDER BY since, xid, line LIMIT ?"
        with self.ledger.reading() as db:
            rows = db.execute(query, [int(since), bytes.fromhex(xid), int(line), size + 1]).fetchall()
        last = rows[size - 1] if len(rows) > size else None
        token = f"{last[0]}.{last[1].hex()}.{last[2]}" if last else ""
        return pb.ListHoldsResponse(holds=[_hold(*row) for row in rows[:size]], next_page_token=token)

    @_refusing
    def ListEffects(self, request: pb.ListEffectsRequest, context: grpc.ServicerContext) -> pb.ListEffectsResponse:
        """Lists the effects of transactions, highest xid first. The page token is the last xid returned."""
        size = _page_size(request.page_size)
        (below,) = _token(request.page_token, r"([0-9a-f]{80})") or ("ff" * 41,)
        if len(request.attempts) > MAX_ATTEMPTS:
            why = f"the request has {len(request.attempts)} attempts; the bound is {MAX_ATTEMPTS}"
            raise Problem("INVALID_ARGUMENT", "INVALID_ATTEMPTS", why)
        query = "SELECT DISTINCT xid FROM entry WHERE xid < ? ORDER BY xid DESC LIMIT ?"
        with self.ledger.reading() as db:
            if request.attempts:
                # Look up by transaction id, because another attempt may have taken effect (P2).
                page = [xid for one in request.attempts for (xid,) in db.execute(DONE, [one.transaction_id])]
            else:
                page = [xid for (xid,) in db.execute(query, [bytes.fromhex(below), size])]
            effects = [_effect(xid, db.execute(EFFECT, [xid]).fetchall()) for xid in page]
        token = page[-1].hex() if not request.attempts and len(page) == size else ""
        return pb.ListEffectsResponse(effects=effects, next_page_token=token)

    @_refusing
    def ListAudit(self, request: pb.ListAuditRequest, context: grpc.ServicerContext) -> pb.ListAuditResponse:
        """Lists what operators ordered here, oldest first."""
        kept = self.ledger.audit(min(getattr(request, "from"), 2**63 - 1), _page_size(request.page_size))
        entries = [
            types.AuditEntry(number=number, hash=hash, order=types.AuditedOrder.FromString(item))
            for number, hash, item in kept
        ]
        return pb.ListAuditResponse(entries=entries)

    def GetFigures(self, request: pb.GetFiguresRequest, context: grpc.ServicerContext) -> pb.GetFiguresResponse:
        """Returns the counters of writes since the start."""
        # ru_oublock counts blocks of 512 bytes, whatever the disk's block size.
        written = getrusage(RUSAGE_SELF).ru_oublock * 512
        log = types.LogFigures(forces=self.ledger.forces, records=self.ledger.records, bytes=written)
        return pb.GetFiguresResponse(log=log)


def _existing(db: sqlite3.Connection, name: str) -> Balance:
    if balance := get_balance(db, name):
        return balance
    why = f"this ledger has no account {name[:64]!r}; list the accounts to see which there are"
    raise Problem("NOT_FOUND", "ACCOUNT_NOT_FOUND", why)


def _page_size(asked: int) -> int:
    if asked > MAX_PAGE_SIZE:
        why = f"page_size is {asked}; the bound is {MAX_PAGE_SIZE}, and 0 stands for {DEFAULT_PAGE_SIZE}"
        raise Problem("INVALID_ARGUMENT", "INVALID_PAGE_SIZE", why)
    return asked or DEFAULT_PAGE_SIZE


def _token(token: str, pattern: str) -> Sequence[str] | None:
    if not token:
        return None
    if found := re.fullmatch(pattern, token, re.ASCII):
        return found.groups()
    why = f"page_token {token[:64]!r} does not belong to this list; leave it empty for the first page"
    raise Problem("INVALID_ARGUMENT", "INVALID_PAGE_TOKEN", why)


def _account(balance: Balance) -> pb.Account:
    return pb.Account(
        account=balance.name,
        currency=balance.currency,
        posted=balance.posted,
        pending_debit=balance.pending_debit,
        pending_credit=balance.pending_credit,
        available=balance.available,
        closed=bool(balance.closed),
    )


def _entry(
    _number: int, account: str, currency: str, amount: int, after: int, id: str, xid: bytes | None, at: int, held: int
) -> pb.Entry:
    entry = pb.Entry(transaction_id=id, account=account, currency=currency, amount=amount, balance_after=after)
    entry.posted_at.CopyFrom(_time(at))
    if xid:
        entry.xid.CopyFrom(wire.xid(Xid.from_bytes(xid)))
        entry.held_for.CopyFrom(Duration(seconds=held // 1000, nanos=held % 1000 * 1_000_000))
    return entry


def _effect(xid: bytes, rows: list[tuple[str, int, str, str, int]]) -> pb.Effect:
    movements = [pb.Movement(account=account, currency=currency, amount=amount) for *_, account, currency, amount in rows]
    id, prepared_at, *_ = rows[0]
    attempt = wire.xid(Xid.from_bytes(xid))
    return pb.Effect(xid=attempt, transaction_id=id, movements=movements, prepared_at=_time(prepared_at))


def _hold(
    since: int, xid: bytes, _line: int, id: str, account: str, currency: str, amount: int, at_least: int | None
) -> pb.Hold:
    direction = pb.DIRECTION_DEBIT if amount < 0 else pb.DIRECTION_CREDIT if amount else pb.DIRECTION_UNSPECIFIED
    return pb.Hold(
        xid=wire.xid(Xid.from_bytes(xid)),
        transaction_id=id,
        account=account,
        currency=currency,
        direction=direction,
        amount=abs(amount),
        at_least=at_least,
        since=_time(since),
        state=types.BRANCH_STATE_PREPARED,
    )


def _time(millis: int) -> Timestamp:
    return Timestamp(seconds=millis // 1000, nanos=millis % 1000 * 1_000_000)
