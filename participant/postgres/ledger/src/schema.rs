//! Defines the ledger's tables. Account names sort by their bytes, as in `covenant_ledger`.

use covenant_postgres::Schema;

pub(crate) const LEDGER: Schema = Schema {
    name: "covenant_ledger",
    steps: &["
-- Amounts are minor units. What is pending is held by branches that are prepared or ended and not posted yet.
CREATE TABLE covenant_ledger.account (
    name text COLLATE \"C\" PRIMARY KEY, currency text NOT NULL,
    posted bigint NOT NULL, pending_debit bigint NOT NULL, pending_credit bigint NOT NULL,
    floors bigint[] NOT NULL, closed boolean NOT NULL, last_posting bigint) WITH (fillfactor = 50);
-- What a branch did. It writes this row itself, so the row is there if the branch committed.
CREATE TABLE covenant_ledger.entry (
    xid bytea PRIMARY KEY, transaction_id text NOT NULL, accounts text[] NOT NULL, amounts bigint[] NOT NULL,
    prepared_at timestamptz NOT NULL DEFAULT now());
-- An entry in the order of its account, with the balance after it. Without an xid: what the account was opened with.
CREATE TABLE covenant_ledger.posting (
    account text COLLATE \"C\" NOT NULL, number bigint NOT NULL, xid bytea, amount bigint NOT NULL,
    balance_after bigint NOT NULL, posted_at timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (account, number));
"],
};
