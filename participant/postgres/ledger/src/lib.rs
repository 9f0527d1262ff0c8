//! The demo ledger in a PostgreSQL database. It reuses the checks, refusals and service of `covenant_ledger`.
//!
//! Each step locks and loads the rows of the accounts involved, applies those checks, and writes the rows back.
//!
//! * *Hold*: a short transaction checks the branch and adds its debits and credits to the pending amounts. No row stays
//!   locked, so any number of branches can be in doubt on one account, as long as they fit.
//! * *Perform*: the branch's own transaction writes the entry and is prepared. It touches no row of another branch.
//! * *Release*: after the branch has ended, a short transaction posts the entry or releases the holds.
//!
//! That costs two extra transactions. Changing balances in the branch itself would instead lock its accounts, including
//! the currency's clearing account, until the coordinator has decided.

mod books;
mod ledger;
mod rows;
mod schema;

pub use books::Bookkeeping;
pub use ledger::PostgresLedger;
