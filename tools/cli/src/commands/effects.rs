//! `covenant effects`: lists what transactions did at a ledger.

use covenant_client::{Error, Link};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, cell, column, joined};
use covenant_proto::ledger::v1::Effect;
use covenant_reconcile::{effect_legs, leg_text};

use crate::args::{LedgerListArgs, PageArgs};
use crate::exit::{Exit, Failure};
use crate::ledger_client;
use crate::progress::Progress;
use crate::view::{text, time, xid};

const COLUMNS: &[Column] = &[
    column("PREPARED-AT", "prepared_at"),
    column("TRANSACTION", "transaction_id"),
    column("LEGS", "legs").format(|legs| joined(legs, ", ", cell)),
    column("NOTE", "note"),
    column("XID", "xid").wide(),
];

/// The size of the pages that a search reads.
const SEARCH_PAGE_SIZE: u32 = 1_000;

/// The most pages that one search reads. The next search goes on from its token.
const MAX_SEARCHED_PAGES: usize = 10_000;

#[derive(clap::Args)]
#[command(after_help = "\
LEGS lists the debits and credits, and what was reserved, posted or released. Amounts are in minor units.
Effects that an older release stored show only debits and credits. NOTE is the reason for a correction. A
search by prefix reads the whole ledger.

Examples:
  covenant effects --id-prefix order-7/
  covenant effects --ledger http://127.0.0.1:7411 --id-prefix correction: -o json")]
pub(crate) struct Args {
    /// Only transactions whose id begins with this, such as SAGA/ for the steps of a saga.
    #[arg(long, value_name = "PREFIX", value_parser = crate::parse::transaction_id)]
    id_prefix: Option<String>,
    #[command(flatten)]
    list: LedgerListArgs,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    let list = args.list;
    let prefix = args.id_prefix.unwrap_or_default();
    let (effects, next) = search(&list.ledger.link()?, &prefix, list.page).await?;
    let rows = effects.iter().map(|one| {
        Object::default()
            .with("transaction_id", &one.transaction_id)
            .with("legs", Vec::from_iter(effect_legs(one).iter().map(leg_text)))
            .with("note", text(&one.note))
            .with("prepared_at", time(one.prepared_at))
            .with("xid", xid(one.xid))
    });
    list.output.rows("effects", COLUMNS, rows, &next)
}

/// One page of the effects with this prefix, and the token of the next.
async fn search(link: &Link, prefix: &str, asked: PageArgs) -> Result<(Vec<Effect>, String), Error> {
    let (wanted, mut token, mut found) = (asked.page_size as usize, asked.page_token, Vec::new());
    let is_match = |effect: &Effect| effect.transaction_id.starts_with(prefix);
    let progress = Progress::default();
    for number in 1..=MAX_SEARCHED_PAGES {
        progress.show(&format!("page {number} searched"));
        let mut page = ledger_client::effects_page(link, Vec::new(), SEARCH_PAGE_SIZE, token.clone()).await?;
        let mut matches = (0..).zip(&page.effects).filter(|(_, effect)| is_match(effect));
        // A token only points to the end of a page, so a page with too many matches is read again, up to the first extra one.
        if let Some((size, _)) = matches.nth(wanted - found.len()) {
            page = ledger_client::effects_page(link, Vec::new(), size, token).await?;
        }
        found.extend(page.effects.into_iter().filter(is_match));
        token = page.next_page_token;
        if token.is_empty() || found.len() >= wanted {
            break;
        }
    }
    Ok((found, token))
}
