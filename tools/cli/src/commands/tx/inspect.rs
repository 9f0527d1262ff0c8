//! `covenant tx get`, `show`, `list` and `watch`: the verbs that only read.

use clap::builder::NonEmptyStringValueParser;
use covenant_client::{Error, Outcome, UnixMillis, View};
use covenant_operator::databases::keys::{self, Effect, Fate};
use covenant_operator::databases::{OfTransaction, loss_warnings};

use super::filter::{self, FilterArgs, State};
use super::outcome;
use crate::args::{EndpointArgs, PageArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Reader, Table, say};
use crate::stop::{Stop, unless_stopped};
use crate::view::in_doubt::{held, holds_text};
use crate::view::transaction::{self, COLUMNS, KEYED, WIDTHS};
use crate::view::{database, tree};
use crate::{parse, reconnect};

#[derive(clap::Args)]
#[command(after_help = "\
Exit codes:
  0   COMMITTED, ABORTED or IN_PROGRESS
  3   NOT_FOUND or EXPIRED
  7   UNKNOWN
  4   the server was not reached

If the id has no record, --created makes the answer more precise. Give the time that `covenant transfer`
printed. NOT_FOUND then means `not committed as of now`, and an id from before the retention cutoff is EXPIRED
or UNKNOWN. The id of a transaction with its own SQL is UNKNOWN too, because one that writes to only one
database commits without the coordinator.

OUTCOME is the result that you can rely on. COMMITTED and ABORTED are final. STATE shows the progress:
PREPARING, DECIDING, COMMITTING (not every branch has acknowledged), COMMITTED, ABORTING or ABORTED. IN-DOUBT
counts the branches that voted YES and are waiting for the decision or have not acknowledged COMMIT. HEURISTIC
is NONE unless a branch was decided manually or its state was lost.

With `-o wide`, DELIVERIES counts the messages sent to a branch since the coordinator started, and is `-` once
the transaction is finished. DETAIL is the full reason.

Examples:
  covenant tx get T100
  covenant tx get T100 --created 2026-11-30T12:00:00.000Z -o json")]
pub(crate) struct GetArgs {
    /// The transaction's id.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: String,
    /// When this id was first sent (RFC 3339 with milliseconds).
    #[arg(long, value_name = "TIME", value_parser = parse::time)]
    created: Option<UnixMillis>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn get(args: GetArgs) -> Result<Exit, Failure> {
    let client = args.endpoint.client()?;
    let found = client.get(&args.id, args.created, READ_TIMEOUT).await?;
    outcome::show(args.output, &found, &args.id, args.created, &args.endpoint, None).await?;
    // The outcome is already printed, so a failure to get these details does not change the exit code.
    if !found.unconfirmed_aborts().is_empty()
        && let Ok(described) = client.operators().describe(&args.id, READ_TIMEOUT).await
    {
        for wait in &described.waits {
            if let Some(holds) = held(wait) {
                let held = holds_text(&holds);
                say(&format!("{} may still hold {held}", wait.participant));
            }
        }
    }
    Ok(match found {
        Outcome::Committed(_) | Outcome::Aborted(_) | Outcome::InProgress(_) => Exit::Done,
        Outcome::NotFound(_) | Outcome::Expired(_) => Exit::NotFound,
        Outcome::Unknown(_) => Exit::Unknown,
    })
}

#[derive(clap::Args)]
#[command(after_help = "\
Exit codes:
  0   shown
  3   the id or the key is not known
  4   the server was not reached
  7   it is not known whether the key took effect, as when a database could not be asked

--key asks the databases for the key's row. So it also finds a commit that used one database, or whose outcome
has expired. It shows the transaction that took effect, or else the latest. `tx list --key` shows all of them.

HELD-FOR is how long a branch has held the resources that it needs to commit. ATTEMPTS is how many times it
was sent COMMIT since the coordinator started, and is `-` once it is finished. LAST-ERROR is how the
participant's last session ended.

The coordinator keeps the times only in memory, for unfinished transactions and for the last 1,024 finished
ones. It loses them when it restarts, and the timeline then says so.

The table that begins with DATABASE has the transaction's branches in databases. They are shown even if the
coordinator does not know the id, which is normal until the application commits.

WHAT-COMMITTED (`tree` in JSON) draws the nested transactions and the calls to other services whose work is part
of the commit, as the application recorded them. Those that were aborted are not in it.

Examples:
  covenant tx show --key order-17
  covenant tx show T100 -o json")]
pub(crate) struct ShowArgs {
    /// The transaction's id.
    #[arg(value_name = "ID", value_parser = parse::transaction_id, required_unless_present = "key")]
    id: Option<String>,
    /// Find the transaction by the key that its application gave it.
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new(), conflicts_with = "id")]
    key: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

/// Says what became of the key. An aborted run must not pass for the answer while another may have committed.
fn first_of(fate: &Fate) -> Result<&View, Failure> {
    match (fate.effect, fate.transactions.first()) {
        (Effect::Unknown, _) => Err(Failure::new(Exit::Unknown, "UNKNOWN", &fate.verdict)),
        (_, None) => Err(Failure::new(Exit::NotFound, "NOT_FOUND", &fate.verdict)),
        (_, Some(first)) => {
            say(&fate.verdict);
            Ok(first)
        }
    }
}

pub(super) async fn show(args: ShowArgs) -> Result<Exit, Failure> {
    let (client, is_wide) = (args.endpoint.client()?, args.output.is_wide());
    let by_key = match &args.key {
        Some(key) => Some(first_of(&Fate::read(&client, key).await?)?.clone()),
        None => None,
    };
    let id = by_key.as_ref().map(|one| one.transaction_id.clone());
    let id = id.or(args.id).unwrap_or_default();
    let mut answer = client.operators().describe(&id, READ_TIMEOUT).await?;
    let in_databases = OfTransaction::read(&client, &id, &answer).await?;
    let known = answer.transaction.as_ref();
    let is_known = by_key.is_some() || known.is_some_and(|known| known.xid.is_some());
    if let Some(unrecorded) = by_key.filter(|one| one.xid.is_none()) {
        answer.transaction = Some(unrecorded);
    }
    let key = args.key.or(keys::of(&client, answer.transaction.as_slice())
        .await?
        .pop()
        .flatten());
    let (shown, mut tables) = transaction::described_with_key(&answer, key.as_deref(), is_wide);
    let rows = in_databases.rows();
    tables.extend((!rows.is_empty()).then(|| Table::of(database::BRANCHES, &rows, is_wide)));
    tables.extend(in_databases.tree.as_ref().map(tree::table));
    let shown = shown
        .with_list("database_branches", rows)
        .with_object("tree", in_databases.tree.as_ref().map(tree::object));
    args.output.one(&shown, |_| tables)?;
    in_databases.tree_note().iter().for_each(|note| say(note));
    for warning in [loss_warnings(&client, &id).await?, in_databases.warnings()].concat() {
        say(&format!("warning: {warning}"));
    }
    if !is_known && covenant_agent::xa::first_run(&id).is_some() {
        say(&format!(
            "A transaction with its own SQL is known here only from its commit on, and never if it writes to only one database. `covenant waits {id}` shows its lock waits and deadlocks."
        ));
    } else if !is_known
        && !client
            .operators()
            .databases(READ_TIMEOUT)
            .await
            .unwrap_or_default()
            .is_empty()
    {
        let (key, endpoint) = (parse::option("--key", &id), args.endpoint.to_option());
        say(&format!(
            "If that is an application's key:\nnext: covenant tx show {key}{endpoint}"
        ));
    }
    Ok(if is_known { Exit::Done } else { Exit::NotFound })
}

#[derive(clap::Args)]
#[command(after_help = "\
`covenant status` shows how many transactions are in each state.

KEY is the key that an application gave to a transaction over its own SQL. The role caller does not see it. The
key of an abort is forgotten at a restart or a takeover, and after 10,000 further aborts. With --key, the exit
code is 7 if it is not known whether the key took effect.

Examples:
  covenant tx list --key order-17
  covenant tx list --state in-doubt --participant ledger-b --older-than 5m
  covenant tx list --reason INSUFFICIENT_FUNDS --id-prefix order-
  covenant tx list --page-size 10 -o jsonl")]
pub(crate) struct ListArgs {
    /// Only those in this state.
    #[arg(long, value_name = "STATE", value_enum)]
    state: Option<State>,
    /// Only those aborted with this code, such as DEADLINE_EXCEEDED. VOTE_NO matches every NO vote, whatever its
    /// code.
    #[arg(long, value_name = "CODE", value_parser = NonEmptyStringValueParser::new())]
    reason: Option<String>,
    /// Only those with exactly this key. The databases are asked too, as by `tx show --key`.
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new(),
        conflicts_with_all = ["state", "reason", "FilterArgs", "page_token"])]
    key: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    page: PageArgs,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn list(args: ListArgs) -> Result<Exit, Failure> {
    let client = args.endpoint.client()?;
    if let Some(key) = &args.key {
        let fate = Fate::read(&client, key).await?;
        say(&fate.verdict);
        let listed = args.output.rows("transactions", &KEYED, fate.rows(), "")?;
        return Ok(if fate.effect == Effect::Unknown {
            Exit::Unknown
        } else {
            listed
        });
    }
    let reason = args.reason.unwrap_or_default();
    let mut request = args.filter.request(args.state);
    request.reason.clone_from(&reason);
    let page = filter::page(&client, request, &args.page).await?;
    let is_nothing_found = page.transactions.is_empty() && args.page.page_token.is_empty();
    args.filter.check(&client, is_nothing_found).await?;
    if is_nothing_found && !reason.is_empty() {
        say(&format!(
            "no matching transaction was aborted with {reason}; `covenant explain` lists the codes"
        ));
    }
    let rows = keys::rows(&client, &page.transactions).await?;
    args.output
        .rows("transactions", &KEYED, rows, &page.next_page_token)
}

#[derive(clap::Args)]
#[command(after_help = "\
Prints one line for each change. Both json and jsonl print one compact object per line. If you give an ID, its
current state comes first.

After a restart or a takeover of the coordinator, the watch reconnects and warns that it may have missed
changes.

Exit codes:
  0   the command was interrupted
  7   no coordinator has answered for ten minutes

Examples:
  covenant tx watch
  covenant tx watch T100 -o jsonl")]
pub(crate) struct WatchArgs {
    /// Watch only this transaction. Default: all transactions, from now on.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn watch(args: WatchArgs) -> Result<Exit, Failure> {
    let ended = unless_stopped(Stop::on_signal()?, follow(&args)).await;
    ended.unwrap_or(Ok(Exit::Done))
}

async fn follow(args: &WatchArgs) -> Result<Exit, Failure> {
    let (client, id) = (args.endpoint.client()?, args.id.as_deref());
    let (mut watch, mut is_first) = (client.watch(id, READ_TIMEOUT).await?, true);
    loop {
        let change = match watch.next().await {
            Ok(Some(change)) => change,
            // A reader that is too slow would only fall behind again.
            Err(Error::Refused(refusal)) if refusal.reason == "WATCH_LAGGED" => {
                return Err(Error::Refused(refusal).into());
            }
            Ok(None) | Err(_) => {
                reconnect::after_cut().await;
                watch = client
                    .watch(id, reconnect::TIMEOUT)
                    .await
                    .map_err(reconnect::failed)?;
                continue;
            }
        };
        let shown = transaction::object(&change);
        let table = |wide| Table::of(COLUMNS, [&shown], wide).at_least(&WIDTHS);
        if args.output.item(&shown, std::mem::take(&mut is_first), table)? == Reader::Gone {
            return Ok(Exit::Done);
        }
    }
}
