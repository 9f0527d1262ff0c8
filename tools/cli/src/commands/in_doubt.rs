//! `covenant in-doubt`: lists the branches that wait for a decision or have not acknowledged it.

use covenant_client::Error;
use covenant_kit::object::Object;
use covenant_operator::databases::InDoubt;
use covenant_operator::{in_doubt, search};

use super::tx::{FilterArgs, State};
use crate::args::{EndpointArgs, PageArgs, READ_TIMEOUT, participant_link};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table, say};
use crate::parse::quoted;
use crate::participant_client;
use crate::view::database;
use crate::view::in_doubt::{self as view, AT_COORDINATOR, AT_PARTICIPANT};

/// List the branches in doubt: they voted YES, and wait for the decision or have not acknowledged it.
#[derive(clap::Args)]
#[command(after_help = "\
By default the coordinator is asked, and --page-size counts transactions. AGE is the time since the decision,
or since the transaction was first requested if there is no decision. ATTEMPTS is how many times COMMIT was
sent since the coordinator started. HOLDS is the amount that a ledger holds for the branch, in minor units,
with debits negative. The coordinator forgets HOLDS when it restarts.

With --participant-endpoint the participant is asked instead, which works while its coordinator is down. That
list also includes branches that were decided manually and not yet forgotten. AGE is then the time that the
branch has been in its state, counted from the participant's start at the earliest.

`abort decided, not confirmed` means that the branch will never commit, but its participant has not yet
confirmed that it released the hold.

UNDECIDABLE means that a participant asked about the branch, but the decision is not in this log because the
log was lost, restored or corrupt. These branches are listed last. Their AGE counts from the participant's
first inquiry, and NEXT is a command that shows more. If only the participant knows the transaction's id, the
table shows the attempt (XID) instead, and filters on ids do not hide the branch.

A second table (`database_branches` in JSON) has the branches that only the databases' agents know: those that
need an operator, those that an application has prepared and not yet committed, and foreign transactions, which
Covenant never touches. A PREPARED branch is rolled back after its DEADLINE, unless its transaction commits. No
branch is in both tables. `covenant explain` says what each state means.

Examples:
  covenant in-doubt
  covenant in-doubt --participant ledger-b --older-than 5m -o json
  covenant in-doubt --participant-endpoint http://127.0.0.1:7411")]
pub(crate) struct Args {
    /// Ask this participant instead of the coordinator. Give its own address, as http://HOST:PORT.
    #[arg(long, value_name = "URL", conflicts_with_all = ["participant", "older_than", "id_prefix", "id_contains"])]
    participant_endpoint: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    page: PageArgs,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    if let Some(url) = &args.participant_endpoint {
        return at_participant(&args, url).await;
    }
    let client = args.endpoint.client()?;
    let mut request = args.filter.request(Some(State::InDoubt));
    (request.page_size, request.page_token) = (args.page.page_size, args.page.page_token.clone());
    let reported = InDoubt::read(&client, &request).await?;
    let (page, in_databases) = in_doubt::page_with(&client, request, READ_TIMEOUT, &reported).await?;
    let is_nothing_found = page.is_empty() && in_databases.is_empty() && args.page.page_token.is_empty();
    args.filter.check(&client, is_nothing_found).await?;
    let participant = args.filter.participant.as_deref();
    let mut rows = search::in_doubt(&client, &page.transactions, participant).await;
    rows.retain(|row| !reported.replaces(row));
    for one in &page.undecidable {
        let row = view::undecidable(one, &args.endpoint.to_option());
        rows.push(
            match one.transaction_id.is_empty() && !args.output.is_for_programs() {
                true => row.with("transaction_id", crate::view::xid(one.xid)),
                false => row,
            },
        );
    }
    if page.undecidable.iter().any(|one| !one.quarantined) {
        say(
            "this log has no decision for the UNDECIDABLE branches. To see their ids and amounts, \
             replace URL with the participant's own address; then follow docs/operating/runbook.md, \
             After a lost log",
        );
    }
    database::gaps(&reported.databases)
        .iter()
        .for_each(|gap| say(gap));
    let in_databases = in_databases.iter().map(database::branch).collect();
    show(args.output, rows, in_databases, &page.next_page_token)
}

fn show(output: Output, rows: Vec<Object>, in_databases: Vec<Object>, next: &str) -> Result<Exit, Failure> {
    if output.is_for_lines() {
        return output.rows("branches", &[], rows.into_iter().chain(in_databases), next);
    }
    let mut tables = Vec::new();
    if !rows.is_empty() || in_databases.is_empty() {
        tables.push(Table::of(AT_COORDINATOR, &rows, output.is_wide()));
    }
    if !in_databases.is_empty() {
        tables.push(Table::of(database::BRANCHES, &in_databases, output.is_wide()));
    }
    let mut shown = Object::default()
        .with_list("branches", rows)
        .with_list("database_branches", in_databases);
    if !next.is_empty() {
        shown = shown.with("next_page_token", next);
    }
    output.one(&shown, |_| tables)?;
    if !next.is_empty() {
        say(&format!("there is more: --page-token {}", quoted(next)));
    }
    Ok(Exit::Done)
}

async fn at_participant(args: &Args, url: &str) -> Result<Exit, Failure> {
    let link = participant_link(url)?;
    let page = participant_client::branches(&link, args.page.page_size, &args.page.page_token).await?;
    if !page.joined {
        say(&format!(
            "{} is disconnected from its coordinator: {}",
            page.participant, page.away
        ));
    }
    let holds = match search::holds(&link, &page.branches).await {
        Ok(holds) => {
            if holds.contains(&None) {
                say("the holds of some branches are not shown, because older branches have too many holds");
            }
            holds
        }
        Err(error) => {
            if !matches!(error, Error::WrongServer { .. }) {
                say(&format!("the holds are not shown: {error}"));
            }
            vec![None; page.branches.len()]
        }
    };
    let branches = page.branches.iter().zip(&holds);
    let rows = branches.map(|(one, holds)| view::at_participant(one, holds.as_deref()));
    args.output
        .rows("branches", AT_PARTICIPANT, rows, &page.next_page_token)
}
