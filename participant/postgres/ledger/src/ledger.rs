//! Implements the ledger service's `Backend` on the database.
//!
//! Reads return only durable data: each ends with a forced commit, which also forces all earlier commits.

#![expect(
    clippy::result_large_err,
    reason = "the error type is public, so boxing a variant would break programs"
)]

use covenant_ledger::{
    Account, AccountName, AuditLink, Backend, Effect, EffectPage, Entry, EntryPage, Error, Figures, Hold,
    HoldPlace, Line, MAX_ACCOUNTS, Movement, Movements, OpenRefusal, OpenSpec, PreparedBranch,
};
use covenant_postgres::{Error as PgError, Lent, Options, Postgres, sql};
use covenant_rules::{Name, TransactionId, Xid};
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

use crate::books::{Bookkeeping, taken};
use crate::rows::{self, Lock, load, post, store};

/// Commits with a force. The empty message makes even a read-only transaction write to the WAL.
const COMMIT: &str = "SELECT pg_logical_emit_message(true, 'covenant', ''); COMMIT";

/// Serializes openings, because an account that does not exist yet has no row to lock.
const ONE_OPENING: &str = "SELECT pg_advisory_xact_lock(hashtext('covenant_ledger.account'))";

const XID_BYTES: usize = 40;

/// Selects entries with the currency of each account.
const EFFECT: &str = "SELECT *, ARRAY(SELECT a.currency FROM unnest(accounts) WITH ORDINALITY AS n (name, place) \
                      JOIN covenant_ledger.account a USING (name) ORDER BY place) AS currencies FROM covenant_ledger.entry";

/// A ledger in a PostgreSQL database. Clones are cheap and share it.
#[derive(Clone)]
pub struct PostgresLedger(Postgres<Bookkeeping>);

impl PostgresLedger {
    /// Opens the ledger in the database at `url`, creating its tables if needed.
    ///
    /// # Errors
    /// As [`Postgres::open`].
    pub async fn open(url: &str, name: &Name, options: Options) -> Result<Self, PgError> {
        Ok(Self(Postgres::open(url, name, Bookkeeping, options).await?))
    }

    /// The participant, to be given to `Participant::start`.
    #[must_use]
    pub fn participant(&self) -> &Postgres<Bookkeeping> {
        &self.0
    }

    async fn begin(&self) -> Result<Lent, Error> {
        let connection = self.0.lend().await.map_err(failed)?;
        run(&connection, "BEGIN").await?;
        Ok(connection)
    }
}

fn failed(error: PgError) -> Error {
    Error::Database(error.into())
}

async fn run(connection: &Lent, statement: &str) -> Result<(), Error> {
    sql::batch(connection, statement).await.map_err(failed)
}

async fn query(
    connection: &Lent,
    statement: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Vec<Row>, Error> {
    sql::query(connection, statement, parameters)
        .await
        .map_err(failed)
}

async fn commit(connection: Lent) -> Result<(), Error> {
    run(&connection, COMMIT).await?;
    connection.give_back();
    Ok(())
}

async fn one_account(connection: &Lent, name: &AccountName) -> Result<Account, Error> {
    let row = "SELECT * FROM covenant_ledger.account WHERE name = $1";
    let rows = query(connection, row, &[&name.as_str()]).await?;
    let row = rows.first().ok_or_else(|| Error::NoAccount(name.clone()))?;
    Ok(rows::account(row).map_err(failed)?.1)
}

impl Backend for PostgresLedger {
    async fn open_account(&self, spec: &OpenSpec) -> Result<(Account, bool), Error> {
        let connection = self.begin().await?;
        run(&connection, ONE_OPENING).await?;
        let system = [
            AccountName::opening(spec.currency),
            AccountName::clearing(spec.currency),
        ];
        let names = system.iter().chain([&spec.account]).collect();
        let mut books = load(&connection, names, Lock::Rows).await.map_err(failed)?;
        let known = books.get(spec.account.as_str());
        let opens = known.is_none_or(|account| account.currency != spec.currency);
        if opens {
            let count = query(&connection, "SELECT count(*) FROM covenant_ledger.account", &[]).await?;
            let count = count.first().map_or(0, |row| row.get::<_, i64>(0));
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            if known.is_none() && count + system.len() + 1 - books.len() > MAX_ACCOUNTS {
                return Err(OpenRefusal::TooMany(count).into());
            }
            let postings = Vec::from_iter(books.open(spec)?.into_iter().map(|posted| (None, posted)));
            let posting = post(&connection, &mut books, &postings);
            posting.await.map_err(failed)?;
            store(&connection, &books).await.map_err(failed)?;
        }
        let account = one_account(&connection, &spec.account).await?;
        commit(connection).await?;
        Ok((account, opens))
    }

    async fn close_account(&self, name: &AccountName) -> Result<Account, Error> {
        let connection = self.begin().await?;
        let found = load(&connection, vec![name], Lock::Rows).await;
        let mut books = found.map_err(failed)?;
        books.close(name)?;
        store(&connection, &books).await.map_err(failed)?;
        let account = one_account(&connection, name).await?;
        commit(connection).await?;
        Ok(account)
    }

    async fn account(&self, name: &AccountName) -> Result<Account, Error> {
        let connection = self.begin().await?;
        let account = one_account(&connection, name).await?;
        commit(connection).await?;
        Ok(account)
    }

    async fn accounts(
        &self,
        after: Option<AccountName>,
        limit: usize,
        with_system: bool,
    ) -> Result<Vec<(AccountName, Account)>, Error> {
        let connection = self.begin().await?;
        let page = "SELECT * FROM covenant_ledger.account WHERE name > $1 AND ($2 OR NOT starts_with(name, '@')) \
                    ORDER BY name LIMIT $3";
        let after = after.as_ref().map_or("", AccountName::as_str);
        let rows = query(&connection, page, &[&after, &with_system, &bound(limit)]).await?;
        commit(connection).await?;
        let accounts = rows.iter().map(rows::account).collect::<Result<_, _>>();
        accounts.map_err(failed)
    }

    async fn entries(
        &self,
        account: &AccountName,
        from: Option<u64>,
        limit: usize,
    ) -> Result<EntryPage, Error> {
        let connection = self.begin().await?;
        let currency = one_account(&connection, account).await?.currency;
        let page = "SELECT p.*, e.transaction_id, coalesce(e.prepared_at, p.posted_at) AS prepared_at \
                    FROM covenant_ledger.posting p LEFT JOIN covenant_ledger.entry e USING (xid) \
                    WHERE account = $1 AND number <= $2 ORDER BY number DESC LIMIT $3";
        let first = from.map_or(i64::MAX, |from| i64::try_from(from).unwrap_or(i64::MAX));
        // Fetch one extra to learn where the next page begins.
        let rows = query(&connection, page, &[&account.as_str(), &first, &bound(limit + 1)]).await?;
        commit(connection).await?;
        let number = |row: &Row| row.get::<_, i64>("number").cast_unsigned();
        if let Some(index) = from.filter(|from| rows.first().map(number) != Some(*from)) {
            let account = account.clone();
            return Err(Error::NoSuchPlace { account, index });
        }
        let entries = rows.iter().take(limit).map(|row| entry(account, row));
        Ok(EntryPage {
            currency,
            entries: entries.collect::<Result<_, _>>().map_err(failed)?,
            next: rows.get(limit).map(number),
        })
    }

    async fn holds(
        &self,
        after: Option<HoldPlace>,
        limit: usize,
    ) -> Result<(Vec<Hold>, Option<HoldPlace>), Error> {
        let connection = self.begin().await?;
        let announced = self.0.announced(&connection).await.map_err(failed)?;
        commit(connection).await?;
        let movements = announced.iter().map(|one| taken(&one.branch));
        let movements: Vec<Movements> = movements.collect::<Result<_, _>>().map_err(failed)?;
        let branches = announced
            .iter()
            .zip(&movements)
            .map(|(one, movements)| PreparedBranch {
                xid: one.branch.xid,
                transaction_id: &one.branch.transaction_id,
                movements,
                prepared_at: one.since,
            });
        Ok(Hold::page(branches.collect(), after, limit))
    }

    async fn effects(&self, from: Option<Vec<u8>>, limit: usize) -> Result<EffectPage, Error> {
        if from.as_ref().is_some_and(|place| place.len() != XID_BYTES) {
            return Err(Error::NoSuchPage);
        }
        let connection = self.begin().await?;
        // The default sorts above every xid.
        let below = from.unwrap_or_else(|| vec![u8::MAX; XID_BYTES + 1]);
        let page = format!("{EFFECT} WHERE xid < $1 ORDER BY xid DESC LIMIT $2");
        let rows = query(&connection, &page, &[&below, &bound(limit)]).await?;
        commit(connection).await?;
        let last = rows.last().filter(|_| rows.len() == limit);
        Ok(EffectPage {
            next: last.map(|row| row.get::<_, &[u8]>("xid").to_vec()),
            effects: rows
                .iter()
                .map(effect)
                .collect::<Result<_, _>>()
                .map_err(failed)?,
            ..EffectPage::default()
        })
    }

    async fn effects_of(&self, attempts: Vec<(Xid, TransactionId)>) -> Result<EffectPage, Error> {
        let connection = self.begin().await?;
        let ids: Vec<&str> = attempts.iter().map(|(_, id)| id.as_str()).collect();
        // Find the attempt that took effect, whichever it was (P2).
        let done = "xid IN (SELECT xid FROM covenant.effect WHERE transaction_id = ANY($1))";
        let rows = query(&connection, &format!("{EFFECT} WHERE {done}"), &[&ids]).await?;
        commit(connection).await?;
        let effects = rows.iter().map(effect);
        let effects = effects.collect::<Result<_, _>>().map_err(failed)?;
        Ok(EffectPage {
            effects,
            ..EffectPage::default()
        })
    }

    async fn audit(&self, from: u64, limit: usize) -> Result<Vec<AuditLink>, Error> {
        self.0.audit(from, limit).await.map_err(failed)
    }

    /// The figures cover the whole server, which has one WAL. PostgreSQL 13 counts neither forces nor records: they are
    /// 0. So is everything on Aurora, which has no WAL and refuses these queries.
    async fn figures(&self) -> Result<Figures, Error> {
        let connection = self.begin().await?;
        let major = "SELECT current_setting('server_version_num')::int / 10000";
        let major = query(&connection, major, &[]).await?;
        let figures = match major.first().map_or(0, |row| row.get::<_, i32>(0)) {
            ..=13 => "SELECT 0::bigint, 0::bigint, (pg_current_wal_lsn() - '0/0')::bigint",
            14..=17 => "SELECT wal_sync, wal_records, wal_bytes::bigint FROM pg_stat_wal",
            18.. => {
                "SELECT (SELECT coalesce(sum(fsyncs), 0)::bigint FROM pg_stat_io WHERE object = 'wal'), \
                 wal_records, wal_bytes::bigint FROM pg_stat_wal"
            }
        };
        let rows = match sql::query(&connection, figures, &[]).await {
            Err(PgError::Database(error))
                if error
                    .code()
                    .is_some_and(|state| ["0A000", "55000"].contains(&state.code())) =>
            {
                Vec::new()
            }
            rows => rows.map_err(failed)?,
        };
        commit(connection).await?;
        let figure = |at| {
            rows.first()
                .map_or(0, |row| row.get::<_, i64>(at).cast_unsigned())
        };
        Ok(Figures {
            forces: figure(0),
            records: figure(1),
            bytes: figure(2),
        })
    }

    /// The server's start time, in microseconds, tells servers apart. Its system identifier would not: servers that were
    /// restored from one backup have the same.
    async fn shared_log(&self) -> Result<Option<String>, Error> {
        let connection = self.begin().await?;
        let name = "SELECT 'postgres-' || (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint";
        let rows = query(&connection, name, &[]).await?;
        commit(connection).await?;
        Ok(rows.first().map(|row| row.get(0)))
    }
}

fn bound(limit: usize) -> i64 {
    i64::try_from(limit).unwrap_or(i64::MAX)
}

fn effect(row: &Row) -> Result<Effect, PgError> {
    let stored = |why: covenant_ledger::NameError| PgError::Work(why.into());
    let accounts = row.get::<_, Vec<&str>>("accounts").into_iter();
    let moved = accounts
        .zip(row.get::<_, Vec<&str>>("currencies"))
        .zip(row.get::<_, Vec<i64>>("amounts"));
    let movement = |((account, currency), amount): ((&str, &str), i64)| {
        Ok(Movement {
            account: AccountName::any(account).map_err(stored)?,
            currency: currency.parse().map_err(stored)?,
            amount,
        })
    };
    Ok(Effect {
        xid: sql::xid(row.get("xid"))?,
        transaction_id: sql::transaction_id(row.get("transaction_id"))?,
        movements: moved.map(movement).collect::<Result<_, PgError>>()?,
        prepared_at: sql::millis(row.get("prepared_at")),
    })
}

/// Converts a posting to an entry that has only this account's line.
fn entry(account: &AccountName, row: &Row) -> Result<Entry, PgError> {
    let cause = match row.get::<_, Option<&[u8]>>("xid") {
        Some(stored) => Some((sql::xid(stored)?, sql::transaction_id(row.get("transaction_id"))?)),
        None => None,
    };
    let number = row.get::<_, i64>("number").cast_unsigned();
    Ok(Entry {
        cause,
        lines: vec![Line {
            account: account.clone(),
            amount: row.get("amount"),
            balance_after: row.get("balance_after"),
            previous: number.checked_sub(1),
        }],
        prepared_at: sql::millis(row.get("prepared_at")),
        committed_at: sql::millis(row.get("posted_at")),
    })
}
