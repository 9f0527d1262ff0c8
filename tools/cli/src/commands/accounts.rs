//! `covenant accounts`: lists a ledger's accounts.

use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};

use crate::args::LedgerArgs;
use crate::exit::{Exit, Failure};
use crate::ledger_client;
use crate::output::{Output, say};

const COLUMNS: &[Column] = &[
    column("ACCOUNT", "account"),
    column("CURRENCY", "currency"),
    column("POSTED", "posted").right(),
    column("PENDING-DEBIT", "pending_debit").right(),
    column("PENDING-CREDIT", "pending_credit").right(),
    column("AVAILABLE", "available").right(),
    column("CLOSED", "closed"),
    column("RESERVED", "reserved").right(),
    column("VERSION", "version").right(),
];

#[derive(clap::Args)]
#[command(after_help = "\
Amounts are in minor units. POSTED is the balance after all committed transfers. PENDING-DEBIT and
PENDING-CREDIT are held by prepared branches. RESERVED is set aside by reservations. AVAILABLE is the most
that a new debit can take. VERSION rises by 1 with each transaction that changes POSTED.

Examples:
  covenant accounts
  covenant accounts --ledger http://127.0.0.1:7411 -o json")]
pub(crate) struct Args {
    #[command(flatten)]
    ledger: LedgerArgs,
    /// Show the ledger's own accounts too: @clearing and @opening of each currency.
    #[arg(long)]
    system: bool,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    let listed = ledger_client::accounts(&args.ledger.link()?, args.system).await?;
    let rows = listed.items.iter().map(|one| {
        Object::default()
            .with("account", &one.account)
            .with("currency", &one.currency)
            .with("posted", one.posted)
            .with("pending_debit", one.pending_debit)
            .with("pending_credit", one.pending_credit)
            .with("available", one.available)
            .with("closed", one.closed)
            .with("reserved", one.reserved)
            .with("version", one.version)
    });
    args.output.rows("accounts", COLUMNS, rows, "")?;
    if listed.is_cut {
        say(&format!(
            "only the first {} accounts are shown",
            listed.items.len()
        ));
    }
    Ok(Exit::Done)
}
