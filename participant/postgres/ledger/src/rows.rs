//! Loads accounts from their rows and stores them back.

use covenant_ledger::{Account, AccountName, Books, Movements, Posted};
use covenant_postgres::{Connection, Error, sql};
use covenant_rules::Xid;
use futures_util::future::try_join_all;
use tokio_postgres::Row;

/// Whether `load` locks the rows that it finds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lock {
    None,
    /// `FOR UPDATE`, until the transaction ends.
    Rows,
}

/// Converts a row of `covenant_ledger.account`.
pub(crate) fn account(row: &Row) -> Result<(AccountName, Account), Error> {
    let stored = |why: covenant_ledger::NameError| Error::Work(why.into());
    let account = Account {
        currency: row.get::<_, &str>("currency").parse().map_err(stored)?,
        posted: row.get("posted"),
        pending_debit: row.get("pending_debit"),
        pending_credit: row.get("pending_credit"),
        floors: row.get("floors"),
        closed: row.get("closed"),
        last_entry: row.get::<_, Option<i64>>("last_posting").map(i64::cast_unsigned),
    };
    Ok((AccountName::any(row.get("name")).map_err(stored)?, account))
}

/// Loads those of the accounts that exist. Rows are locked in order of name, which prevents deadlocks.
pub(crate) async fn load(
    connection: &Connection,
    names: impl Iterator<Item = &AccountName>,
    lock: Lock,
) -> Result<Books, Error> {
    let names: Vec<&str> = names.map(AccountName::as_str).collect();
    let found = match lock {
        Lock::None => "SELECT * FROM covenant_ledger.account WHERE name = ANY($1)",
        Lock::Rows => "SELECT * FROM covenant_ledger.account WHERE name = ANY($1) ORDER BY name FOR UPDATE",
    };
    let mut books = Books::default();
    for row in sql::query(connection, found, &[&names]).await? {
        let (name, account) = account(&row)?;
        books.put(name, account);
    }
    Ok(books)
}

/// The accounts that a branch touches.
pub(crate) fn touched(movements: &Movements) -> impl Iterator<Item = &AccountName> {
    let moved = movements.movements.iter().map(|movement| &movement.account);
    moved.chain(movements.assertions.iter().map(|assertion| &assertion.account))
}

/// Writes all accounts of the books to their rows, in pipelined statements.
pub(crate) async fn store(connection: &Connection, books: &Books) -> Result<(), Error> {
    let write = "INSERT INTO covenant_ledger.account VALUES ($1, $2, $3, $4, $5, $6, $7, $8) ON CONFLICT (name) DO UPDATE SET \
                 posted = $3, pending_debit = $4, pending_credit = $5, floors = $6, closed = $7, last_posting = $8";
    let rows = books.after(None).map(async |(name, account)| {
        let last = account.last_entry.map(u64::cast_signed);
        sql::execute(
            connection,
            write,
            &[
                &name.as_str(),
                &account.currency.as_str(),
                &account.posted,
                &account.pending_debit,
                &account.pending_credit,
                &account.floors,
                &account.closed,
                &last,
            ],
        )
        .await
    });
    try_join_all(rows).await.map(drop)
}

/// Inserts the postings, and marks each as its account's newest in `books`.
pub(crate) async fn post(
    connection: &Connection,
    books: &mut Books,
    xid: Option<Xid>,
    posted: &[Posted],
) -> Result<(), Error> {
    let write = "INSERT INTO covenant_ledger.posting (account, number, xid, amount, balance_after) VALUES ($1, $2, $3, $4, $5)";
    let xid = xid.map(|xid| xid.to_bytes().to_vec());
    let numbered: Vec<(&Posted, i64)> = posted.iter().map(|one| (one, number(books, one))).collect();
    let rows = numbered.iter().map(async |(posted, number)| {
        sql::execute(
            connection,
            write,
            &[
                &posted.account.as_str(),
                number,
                &xid,
                &posted.amount,
                &posted.balance_after,
            ],
        )
        .await
    });
    try_join_all(rows).await.map(drop)
}

/// Allocates the account's next posting number, counting from 0.
fn number(books: &mut Books, posted: &Posted) -> i64 {
    let newest = books
        .get(posted.account.as_str())
        .and_then(|account| account.last_entry);
    let next = newest.map_or(0, |newest| newest + 1);
    books.link(&posted.account, next);
    next.cast_signed()
}
