"""The books: refusals by their codes, holds, openings and closings."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from covenant.ledger.v1 import ledger_pb2 as pb
from test_sqlite import branch

from covenant_ledger import Ledger, Problem
from covenant_ledger.__main__ import database
from covenant_ledger.ledger import close_account, get_balance, open_account
from covenant_ledger.service import LedgerService
from covenant_participant import No, StoreError, Vote, wire

DEBIT, CREDIT = pb.DIRECTION_DEBIT, pb.DIRECTION_CREDIT
MOST = 2**63 - 1


def leg(account: str, direction: pb.Direction, amount: int, currency: str = "THB") -> pb.Leg:
    return pb.Leg(account=account, direction=direction, amount=amount, currency=currency)


def operation(*legs: pb.Leg, at_least: int | None = None) -> bytes:
    asserted = [] if at_least is None else [pb.Assertion(account="alice", at_least=at_least, currency="THB")]
    return pb.Operation(legs=legs, assertions=asserted).SerializeToString()


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[Ledger]:
    openings = [("alice", "THB", 1000), ("bob", "THB", 0), ("rich", "THB", MOST - 1000), ("euro", "EUR", 5)]
    ledger = Ledger(tmp_path / "ledger.db", openings)
    ledger.start("ledger-a")
    with ledger.batch() as db:
        open_account(db, "closed", "THB", 0)
        close_account(db, "closed")
    yield ledger
    with ledger.reading() as db:
        for currency in ("THB", "EUR"):
            posted = db.execute("SELECT posted FROM account WHERE currency = ?", [currency]).fetchall()
            assert sum(amount for (amount,) in posted) == 0, "the amounts of a currency add up to 0"


def prepare(ledger: Ledger, seq: int, payload: bytes) -> Vote | str:
    """The vote, or the code of the NO."""
    with ledger.batch():
        try:
            return ledger.prepare(branch(seq, operation=payload))
        except No as no:
            return no.code


def amounts(ledger: Ledger, name: str) -> tuple[int, int, int, int]:
    with ledger.reading() as db:
        balance = get_balance(db, name)
    assert balance is not None
    return balance.posted, balance.pending_debit, balance.pending_credit, balance.available


@pytest.mark.parametrize(
    ("payload", "vote"),
    [
        (operation(leg("alice", DEBIT, 1001)), "INSUFFICIENT_FUNDS"),
        (operation(leg("nobody", DEBIT, 1)), "ACCOUNT_NOT_FOUND"),
        (operation(leg("alice", DEBIT, 1, "EUR")), "CURRENCY_MISMATCH"),
        (operation(leg("alice", DEBIT, 0)), "AMOUNT_NOT_POSITIVE"),
        (operation(leg("alice", DEBIT, 1), leg("alice", CREDIT, 1)), "SAME_ACCOUNT"),
        (operation(leg("rich", CREDIT, 1001)), "OVERFLOW"),
        (operation(leg("alice", CREDIT, MOST), leg("bob", CREDIT, MOST)), "OVERFLOW"),
        (operation(leg("closed", CREDIT, 1)), "ACCOUNT_CLOSED"),
        (operation(leg("@opening:THB", DEBIT, 1)), "MALFORMED_OPERATION"),
        (operation(leg("alice", pb.DIRECTION_UNSPECIFIED, 1)), "MALFORMED_OPERATION"),
        (operation(*[leg("alice", DEBIT, 1)] * 65), "MALFORMED_OPERATION"),
        (operation(leg("bob", CREDIT, 1), leg("alice", pb.DIRECTION_RESERVE, 1)), "MALFORMED_OPERATION"),
        (operation(leg("bob", CREDIT, 1), leg("alice", pb.DIRECTION_POST, 1)), "MALFORMED_OPERATION"),
        (operation(leg("bob", CREDIT, 1), leg("alice", pb.DIRECTION_RELEASE, 0)), "MALFORMED_OPERATION"),
        (operation(leg("bob", CREDIT, 1), leg("alice", pb.DIRECTION_ASSERT_VERSION, 0)), "MALFORMED_OPERATION"),
        (b"", "MALFORMED_OPERATION"),
        (b"\xff", "MALFORMED_OPERATION"),
        (operation(at_least=1001), "ASSERTION_FAILED"),
        (operation(leg("alice", DEBIT, 1), at_least=1000), "ASSERTION_FAILED"),
        (operation(at_least=1000), Vote.READ_ONLY),
        (operation(leg("alice", DEBIT, 1), at_least=999), Vote.YES),
    ],
)
def test_every_operation_has_the_vote_of_covenant_ledger(ledger: Ledger, payload: bytes, vote: Vote | str) -> None:
    assert prepare(ledger, 1, payload) == vote
    with ledger.reading() as db:
        held = db.execute("SELECT count(*) FROM held").fetchone()[0]
    assert (held > 0) is (vote is Vote.YES)


def test_a_held_debit_and_a_held_assertion_are_not_available_and_a_held_credit_is_not_yet(ledger: Ledger) -> None:
    assert prepare(ledger, 1, operation(leg("alice", DEBIT, 300), leg("bob", CREDIT, 300), at_least=200)) is Vote.YES
    assert amounts(ledger, "alice") == (1000, 300, 0, 700)
    assert amounts(ledger, "bob") == (0, 0, 300, 0)
    assert prepare(ledger, 2, operation(leg("bob", DEBIT, 1))) == "INSUFFICIENT_FUNDS"
    assert prepare(ledger, 3, operation(leg("alice", DEBIT, 501))) == "INSUFFICIENT_FUNDS"
    assert prepare(ledger, 4, operation(leg("alice", DEBIT, 500))) is Vote.YES
    with ledger.batch():
        ledger.commit(branch(1).xid)
        ledger.abort(branch(4).xid)
    assert amounts(ledger, "alice") == (700, 0, 0, 700)
    assert amounts(ledger, "bob") == (300, 0, 0, 300)
    with ledger.reading() as db:
        entries = db.execute("SELECT account, amount, balance_after FROM entry WHERE transaction_id = 'T1'").fetchall()
    assert entries == [("alice", -300, 700), ("bob", 300, 300)]


@pytest.mark.parametrize(
    ("call", "reason"),
    [
        (lambda db: open_account(db, "alice", "EUR", 0), "ACCOUNT_EXISTS"),
        (lambda db: open_account(db, "a b", "THB", 0), "INVALID_ACCOUNT_NAME"),
        (lambda db: open_account(db, "carol", "thb", 0), "INVALID_CURRENCY"),
        (lambda db: open_account(db, "carol", "THB", -1), "AMOUNT_NEGATIVE"),
        (lambda db: open_account(db, "carol", "THB", MOST), "OVERFLOW"),
        (lambda db: close_account(db, "nobody"), "ACCOUNT_NOT_FOUND"),
        (lambda db: close_account(db, "@opening:THB"), "ACCOUNT_NOT_FOUND"),
        (lambda db: close_account(db, "alice"), "ACCOUNT_NOT_EMPTY"),
        (lambda db: close_account(db, "bob"), "ACCOUNT_HELD"),
    ],
)
def test_openings_and_closings_are_refused_by_the_reasons_of_covenant_ledger(ledger, call, reason) -> None:  # type: ignore[no-untyped-def]
    assert prepare(ledger, 1, operation(leg("bob", CREDIT, 1))) is Vote.YES
    with pytest.raises(Problem) as problem, ledger.batch() as db:
        call(db)
    assert problem.value.reason == reason


def test_effects_are_whole_and_found_by_their_attempts(ledger: Ledger) -> None:
    service, context = LedgerService(ledger), Mock()
    for seq in (1, 2):
        assert prepare(ledger, seq, operation(leg("alice", DEBIT, seq))) == Vote.YES
        with ledger.batch():
            ledger.commit(branch(seq).xid)
    first = service.ListEffects(pb.ListEffectsRequest(page_size=1), context)
    moved = [(one.account, one.currency, one.amount) for one in first.effects[0].movements]
    assert moved == [("@clearing:THB", "THB", 2), ("alice", "THB", -2)]
    second = service.ListEffects(pb.ListEffectsRequest(page_size=1, page_token=first.next_page_token), context)
    # Another attempt of the same transaction finds it, too.
    asked = [pb.Attempt(xid=wire.xid(branch(seq).xid), transaction_id=f"T{id}") for seq, id in ((8, 1), (9, 9))]
    assert service.ListEffects(pb.ListEffectsRequest(attempts=asked), context).effects == second.effects


def test_too_large_a_page_of_the_audit_is_refused_with_a_status(ledger: Ledger) -> None:
    context = Mock(**{"abort.side_effect": InterruptedError, "abort_with_status.side_effect": InterruptedError})
    with pytest.raises(InterruptedError):
        LedgerService(ledger).ListAudit(pb.ListAuditRequest(page_size=1001), context)


def test_the_directory_of_another_ledger_is_not_taken_for_an_empty_one(tmp_path: Path) -> None:
    assert database(tmp_path) == tmp_path / "ledger.db"
    (tmp_path / "format").touch()
    with pytest.raises(StoreError, match="belongs to"):
        database(tmp_path)
    (tmp_path / "ledger.db").touch()
    assert database(tmp_path) == tmp_path / "ledger.db"
