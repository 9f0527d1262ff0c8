//! Helpers for all tests of the ledger: operations written as text, and ledgers in memory.

pub(super) use std::pin::pin;
pub(super) use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};

pub(super) use covenant_journal::MemoryImage;
pub(super) use covenant_participant::{Branch, Resource};
pub(super) use covenant_rules::{Decision, Floor, Incarnation, Lineage, Operator, TransactionId, Vote, Xid};

pub(super) use crate::{
    Account, AccountName, Assertion, Books, Direction, Error, Ledger, Leg, Movements, Operation, Options,
    encode,
};

/// The coordinator's lineage in these tests.
pub(super) const COORDINATOR: Lineage = Lineage((0xC1 << 64) + 0xC0);

pub(super) fn xid(seq: u64) -> Xid {
    Xid {
        lineage: COORDINATOR,
        incarnation: Incarnation { counter: 1, bits: 9 },
        seq,
    }
}

pub(super) fn id(seq: u64) -> TransactionId {
    TransactionId::new(&format!("T{seq}")).unwrap()
}

pub(super) fn by() -> Operator {
    Operator {
        who: "ann".into(),
        why: "the coordinator burnt down".into(),
    }
}

pub(super) fn name(text: &str) -> AccountName {
    AccountName::new(text).unwrap()
}

/// Reads an operation: `a-5` debits, `b+5` credits, `a>3` asserts at least 3. In THB, or as in `c+5:USD`.
pub(super) fn op(text: &str) -> Operation {
    let mut operation = Operation::default();
    for word in text.split_whitespace() {
        let (word, currency) = word.split_once(':').unwrap_or((word, "THB"));
        let (account, rest) = word.split_at(word.find(['-', '+', '>']).unwrap());
        let (account, currency) = (name(account), currency.parse().unwrap());
        let amount = rest[1..].parse().unwrap();
        match &rest[..1] {
            ">" => operation.assertions.push(Assertion {
                account,
                at_least: amount,
                currency,
            }),
            sign => operation.legs.push(Leg {
                account,
                direction: [Direction::Credit, Direction::Debit][usize::from(sign == "-")],
                amount,
                currency,
            }),
        }
    }
    operation
}

/// Attempt `seq` of the transaction `T{seq}`.
pub(super) fn branch(seq: u64, operation: &str) -> Branch {
    Branch {
        xid: xid(seq),
        transaction_id: id(seq),
        operation: encode(&op(operation)).into(),
        position: 10 + seq,
        trace: covenant_rules::Trace::default(),
    }
}

pub(super) async fn open_with(image: &MemoryImage, options: Options) -> Result<Ledger, Error> {
    Ledger::open_image(Arc::new(image.clone()), options).await
}

pub(super) async fn open(image: &MemoryImage) -> Ledger {
    open_with(image, Options::default()).await.unwrap()
}

/// Opens alice (500), bob (0) and carol (100), all in THB.
pub(super) async fn with_accounts(ledger: Ledger) -> Ledger {
    for spec in ["alice=500:THB", "bob=0:THB", "carol=100:THB"] {
        ledger.open_account(&spec.parse().unwrap()).await.unwrap();
    }
    ledger
}

pub(super) async fn ledger() -> (Ledger, MemoryImage) {
    let image = MemoryImage::new();
    (with_accounts(open(&image).await).await, image)
}

/// Like `ledger`, and also returns a function that sets its clock.
pub(super) async fn ledger_with_clock() -> (Ledger, MemoryImage, impl Fn(u64)) {
    let (image, now) = (MemoryImage::new(), Arc::new(AtomicU64::new(1)));
    let read = Arc::clone(&now);
    let options = Options {
        clock: Arc::new(move || read.load(Ordering::SeqCst)),
        ..Options::default()
    };
    let ledger = with_accounts(open_with(&image, options).await.unwrap()).await;
    (ledger, image, move |ms| now.store(ms, Ordering::SeqCst))
}

pub(super) async fn prepare(ledger: &Ledger, seq: u64, operation: &str) {
    assert_eq!(ledger.prepare(branch(seq, operation)).await.unwrap(), Vote::Yes);
}

/// Prepares and commits.
pub(super) async fn run(ledger: &Ledger, seq: u64, operation: &str) {
    prepare(ledger, seq, operation).await;
    ledger.commit(xid(seq)).await.unwrap();
}

/// The vote must be a NO with this code; returns its detail.
pub(super) async fn refuses(ledger: &Ledger, branch: Branch, code: &str) -> String {
    match ledger.prepare(branch).await.unwrap() {
        Vote::No(reason) if &*reason.code == code => reason.detail.to_string(),
        vote => panic!("{vote:?}, not {code}"),
    }
}

/// Another attempt of T1 must be refused, with the attempt that took effect.
pub(super) async fn refuses_t1_again(ledger: &Ledger) {
    let mut again = branch(1, "bob+1");
    again.xid = xid(99_999);
    let detail = refuses(ledger, again, "DUPLICATE_TRANSACTION").await;
    says(detail, &xid(1).to_string());
}

#[track_caller]
pub(super) fn says(message: impl std::fmt::Display, words: &str) {
    assert!(message.to_string().contains(words), "no {words:?} in: {message}");
}

/// Posted, pending debits, pending credits.
pub(super) fn balance(ledger: &Ledger, account: &str) -> (i64, i64, i64) {
    let account = ledger.account(&name(account)).unwrap();
    (account.posted, account.pending_debit, account.pending_credit)
}

/// Writes a checkpoint and waits until it is done.
pub(super) async fn checkpoint(ledger: &Ledger) {
    assert!(ledger.checkpoint().unwrap());
    checkpointed(ledger).await;
}

pub(super) async fn checkpointed(ledger: &Ledger) {
    let mut status = ledger.journal().checkpoints();
    status.wait_for(|status| status.running.is_none()).await.unwrap();
}

/// Closes the ledger and starts it again.
pub(super) async fn restart(ledger: Ledger, image: &MemoryImage) -> Ledger {
    ledger.close().unwrap();
    drop(ledger);
    open(image).await
}

/// Polls once.
pub(super) fn is_pending(future: impl Future) -> bool {
    pin!(future)
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_pending()
}
