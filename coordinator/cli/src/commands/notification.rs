//! `covenant notification` lists notifications, and resends or settles those that wait for a person.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use covenant_kit::table::{Column, column};
use covenant_notify::{CHANNELS, Recipients, State, Store};
use covenant_operator::view::event::NOTIFICATIONS as COLUMNS;

use crate::args::PageArgs;
use crate::consumer::misconfigured;
use crate::exit::{Exit, Failure};
use crate::order::{agrees, default_actor};
use crate::output::{Output, say};
use crate::parse::time_text;

const RECIPIENTS: &[Column] = &[
    column("ACCOUNT", "account"),
    column("NAME", "name"),
    column("EMAIL", "email"),
    column("PUSH-TOKEN", "push_token"),
];

#[derive(clap::Args)]
pub(crate) struct DatabaseArgs {
    /// The database of notifications: an SQLite file, or a postgresql:// URL (password in PGPASSWORD or PGPASSFILE).
    #[arg(long, value_name = "DATABASE", default_value = "notifications.db")]
    pub(crate) database: String,
}

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// List notifications, oldest first.
    List {
        /// Only those in this state, such as held, failed, pending or no-recipient.
        #[arg(long, value_parser = state)]
        state: Option<State>,
        /// Only those of this event.
        #[arg(long, value_name = "EVENT_ID")]
        event: Option<String>,
        #[command(flatten)]
        page: PageArgs,
        #[command(flatten)]
        database: DatabaseArgs,
        #[command(flatten)]
        output: Output,
    },
    /// Let the service try messages again. A held one may then arrive twice.
    Resend(OrderArgs),
    /// Close messages without sending them.
    Settle(OrderArgs),
    /// Check a recipients file, and show how it is read.
    Recipients {
        /// The CSV file.
        file: PathBuf,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(clap::Args)]
pub(crate) struct OrderArgs {
    /// The events, such as T1/1.
    #[arg(value_name = "EVENT_ID", required = true)]
    events: Vec<String>,
    /// The channel of the messages.
    #[arg(long, value_parser = CHANNELS)]
    channel: String,
    /// The reason; it is recorded.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    reason: String,
    /// Who gives the order; it is recorded. By default the user and the host.
    #[arg(long, value_name = "NAME", env = "COVENANT_ACTOR")]
    actor: Option<String>,
    /// Show the messages, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short = 'y')]
    yes: bool,
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    output: Output,
}

fn state(word: &str) -> Result<State, serde_json::Error> {
    serde_json::from_value(word.to_uppercase().replace('-', "_").into())
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::List {
            state,
            event,
            page,
            database,
            output,
        } => {
            let after = format!("0{}", page.page_token).parse();
            let after = after
                .map_err(|_| misconfigured("--page-token must be the number that the last page gave"))?;
            let store = Store::new(&database.database);
            let rows = store.list(state, event.as_deref(), after, page.page_size).await?;
            let next = rows
                .get(page.page_size as usize - 1)
                .map(|last| last.id.to_string());
            output.rows("notifications", COLUMNS, rows, &next.unwrap_or_default())
        }
        Verb::Resend(args) => order(args, "resend", State::Pending).await,
        Verb::Settle(args) => order(args, "settle", State::SettledByHand).await,
        Verb::Recipients { file, output } => {
            let recipients = Recipients::read(&file).map_err(misconfigured)?;
            output.rows("recipients", RECIPIENTS, recipients.0.values(), "")
        }
    }
}

async fn order(args: OrderArgs, verb: &str, to: State) -> Result<Exit, Failure> {
    let (store, channel) = (Store::new(&args.database.database), &args.channel);
    let refuse = |exit, id: &str, why: &str| {
        Failure::new(exit, "NOTIFICATION_STATE", format!("the {channel} of {id} {why}"))
    };
    let mut rows = Vec::new();
    for id in std::collections::BTreeSet::from_iter(&args.events) {
        let found = store.list(None, Some(id), 0, u32::MAX).await?;
        let row = found.into_iter().find(|row| row.channel == *channel);
        let row =
            row.ok_or_else(|| refuse(Exit::NotFound, id, "does not exist; an event id looks like T1/1"))?;
        if !row.state.may_become(to) {
            let why = format!("is {}; nothing was changed", serde_json::json!(row.state));
            return Err(refuse(Exit::WrongState, id, &why));
        }
        rows.push(row);
    }
    let what = format!("This will {verb} {} message(s)", rows.len());
    if args.dry_run {
        say(&format!("{what}. Nothing was changed."));
    } else if args.yes || agrees(&what)? {
        let (actor, now) = (
            args.actor.unwrap_or_else(default_actor),
            covenant_client::unix_now(),
        );
        let record = format!("{verb} by {actor} at {}: {}", time_text(now), args.reason);
        for row in &mut rows {
            let changed = store.order(row, to, &record).await?;
            let why = "changed meanwhile; others may be done, so list them again";
            *row = changed.ok_or_else(|| refuse(Exit::WrongState, &row.event_id, why))?;
        }
    } else {
        return Ok(Exit::Negative);
    }
    args.output.rows("notifications", COLUMNS, rows, "")
}
