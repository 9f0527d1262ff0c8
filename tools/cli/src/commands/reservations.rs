//! `covenant reservations`: lists the open reservations of a ledger.

use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};

use crate::args::LedgerListArgs;
use crate::exit::{Exit, Failure};
use crate::ledger_client;
use crate::view::{text, time};

const COLUMNS: &[Column] = &[
    column("ACCOUNT", "account"),
    column("RESERVATION", "reservation"),
    column("AMOUNT", "amount").right(),
    column("CURRENCY", "currency"),
    column("EXPIRES-AT", "expires_at"),
    column("TRANSACTION", "transaction_id"),
    column("IN-USE", "in_use"),
];

#[derive(clap::Args)]
#[command(after_help = "\
Amounts are in minor units. TRANSACTION is the transaction that made the reservation. It is empty if an older
release stored the reservation. IN-USE means that a prepared branch is about to post or release it.
`covenant reconcile` reports the reservations that nothing will post or release.

Examples:
  covenant reservations
  covenant reservations --ledger http://127.0.0.1:7411 --id-prefix order-7/ -o json")]
pub(crate) struct Args {
    /// Only reservations whose transaction's id begins with this, such as SAGA/ for the steps of a saga.
    #[arg(long, value_name = "PREFIX", value_parser = crate::parse::transaction_id)]
    id_prefix: Option<String>,
    #[command(flatten)]
    list: LedgerListArgs,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    let list = args.list;
    let (link, prefix) = (list.ledger.link()?, args.id_prefix.unwrap_or_default());
    let page =
        ledger_client::reservations_page(&link, &prefix, list.page.page_size, list.page.page_token).await?;
    let rows = page.reservations.iter().map(|one| {
        Object::default()
            .with("account", &one.account)
            .with("reservation", &one.name)
            .with("amount", one.amount)
            .with("currency", &one.currency)
            .with("expires_at", time(one.expires_at))
            .with("transaction_id", text(&one.transaction_id))
            .with("in_use", one.in_use)
    });
    list.output
        .rows("reservations", COLUMNS, rows, &page.next_page_token)
}
