//! `covenant entries`: lists the entries of an account.

use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};

use crate::args::{LedgerListArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::ledger_client;
use crate::view::{millis, text, time, xid};

const COLUMNS: &[Column] = &[
    column("POSTED-AT", "posted_at"),
    column("TRANSACTION", "transaction_id"),
    column("AMOUNT", "amount").right(),
    column("BALANCE", "balance_after").right(),
    column("CURRENCY", "currency"),
    column("HELD-MS", "held_for_ms").right(),
    column("XID", "xid").wide(),
];

#[derive(clap::Args)]
#[command(after_help = "\
HELD-MS is how long the money was held, from PREPARED to COMMITTED. Amounts are in minor units.

Examples:
  covenant entries --account alice
  covenant entries --ledger http://127.0.0.1:7411 --account bob -o json")]
pub(crate) struct Args {
    /// The account.
    #[arg(long, value_name = "ACCOUNT")]
    account: String,
    #[command(flatten)]
    list: LedgerListArgs,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    let list = args.list;
    let (size, token) = (list.page.page_size, list.page.page_token.clone());
    let page =
        ledger_client::entries_page(&list.ledger.link()?, &args.account, size, token, READ_TIMEOUT).await?;
    let rows = page.entries.iter().map(|one| {
        Object::default()
            .with("transaction_id", text(&one.transaction_id))
            .with("account", &one.account)
            .with("currency", &one.currency)
            .with("amount", one.amount)
            .with("balance_after", one.balance_after)
            .with("posted_at", time(one.posted_at))
            .with("held_for_ms", one.held_for.as_ref().map(millis))
            .with("xid", xid(one.xid))
    });
    list.output.rows("entries", COLUMNS, rows, &page.next_page_token)
}
