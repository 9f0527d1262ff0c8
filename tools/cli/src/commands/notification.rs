//! `covenant notification` lists notifications, and resends or settles those that wait for an operator.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use covenant_client::UnixMillis;
use covenant_kit::table::{Column, column};
use covenant_notify::{CHANNELS, Filter, Notification, Recipients, State, Store};
use covenant_operator::view::event::NOTIFICATIONS as COLUMNS;

use crate::admin::{agrees, default_actor};
use crate::args::PageArgs;
use crate::consumer::misconfigured;
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse::{self, time_text};

/// The most messages that one command with a filter changes.
const MAX_CHANGED: u32 = 100_000;
/// This many changes share a commit. The service waits for each commit.
const CHANGES_PER_COMMIT: usize = 500;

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

#[derive(clap::Args)]
pub(crate) struct FilterArgs {
    /// Only those in this state, such as held, failed, pending or no-recipient.
    #[arg(long, value_parser = state)]
    state: Option<State>,
    /// Only those of this channel.
    #[arg(long, value_parser = CHANNELS)]
    channel: Option<String>,
    /// Only those of events at or after this time.
    #[arg(long, value_name = "TIME", value_parser = parse::past_time)]
    since: Option<UnixMillis>,
    /// Only those of events before this time.
    #[arg(long, value_name = "TIME", value_parser = parse::time)]
    until: Option<UnixMillis>,
    /// Only those whose last error (the column DETAIL) contains this text, such as 5.7.1.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    detail: Option<String>,
}

impl FilterArgs {
    fn read(&self) -> Result<Filter, Failure> {
        if let Some((since, until)) = self.since.zip(self.until).filter(|(since, until)| since >= until) {
            let (since, until) = (time_text(since), time_text(until));
            let why = format!("--since {since} is not before --until {until}; swap them");
            return Err(Failure::usage("FILTER", why));
        }
        let mut filter = Filter::default();
        (filter.state, filter.since, filter.until) = (self.state, self.since, self.until);
        (filter.channel, filter.detail) = (self.channel.clone(), self.detail.clone());
        Ok(filter)
    }
}

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// List notifications, oldest first.
    List {
        #[command(flatten)]
        filter: FilterArgs,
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
    /// Send messages again. A held message may already have been sent, so it can arrive twice.
    #[command(after_help = "\
Examples:
  covenant notification resend T1/1 --channel push --reason \"the customer asked\"
  covenant notification resend --state failed --channel email --detail 5.7.1 --reason \"the server is fixed\" --dry-run")]
    Resend(ChangeArgs),
    /// Mark messages as settled without sending them.
    Settle(ChangeArgs),
    /// Check a recipients file, and show how it is read.
    Recipients {
        /// The CSV file.
        file: PathBuf,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(clap::Args)]
pub(crate) struct ChangeArgs {
    /// The events, such as T1/1; they need --channel. Without events, --state and the other filters choose the messages.
    #[arg(
        value_name = "EVENT_ID",
        required_unless_present = "state",
        requires = "channel",
        conflicts_with_all = ["state", "since", "until", "detail"]
    )]
    events: Vec<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// The reason, which is recorded.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    reason: String,
    /// The operator's name, which is recorded. Default: USER@HOST.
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
            filter,
            event,
            page,
            database,
            output,
        } => {
            let after = format!("0{}", page.page_token).parse();
            let after = after
                .map_err(|_| misconfigured("--page-token must be the number that the last page gave"))?;
            let store = Store::new(&database.database);
            let mut filter = filter.read()?;
            filter.event_id = event;
            let rows = store.search(&filter, after, page.page_size).await?;
            let next = rows
                .get(page.page_size as usize - 1)
                .map(|last| last.id.to_string());
            output.rows("notifications", COLUMNS, rows, &next.unwrap_or_default())
        }
        Verb::Resend(args) => change(args, "resend", State::Pending).await,
        Verb::Settle(args) => change(args, "settle", State::SettledByHand).await,
        Verb::Recipients { file, output } => {
            let recipients = Recipients::read(&file).map_err(misconfigured)?;
            output.rows("recipients", RECIPIENTS, recipients.0.values(), "")
        }
    }
}

/// The messages of the named events. Each must exist and allow the change.
async fn named(
    store: &Store,
    events: &[String],
    channel: &str,
    to: State,
) -> Result<Vec<Notification>, Failure> {
    let refuse = |exit, id: &str, why: &str| {
        Failure::new(exit, "NOTIFICATION_STATE", format!("the {channel} of {id} {why}"))
    };
    let mut rows = Vec::new();
    for id in std::collections::BTreeSet::from_iter(events) {
        let found = store.list(None, Some(id), 0, u32::MAX).await?;
        let row = found.into_iter().find(|row| row.channel == channel);
        let row =
            row.ok_or_else(|| refuse(Exit::NotFound, id, "does not exist; an event id looks like T1/1"))?;
        if !row.state.may_become(to) {
            let why = format!("is {}; nothing was changed", serde_json::json!(row.state));
            return Err(refuse(Exit::WrongState, id, &why));
        }
        rows.push(row);
    }
    Ok(rows)
}

async fn change(args: ChangeArgs, verb: &str, to: State) -> Result<Exit, Failure> {
    let (store, filter) = (Store::new(&args.database.database), args.filter.read()?);
    let refuse = |why| Err(Failure::new(Exit::WrongState, "NOTIFICATION_STATE", why));
    let mut rows = match filter.state {
        None => {
            let channel = filter.channel.as_deref().unwrap_or_default();
            named(&store, &args.events, channel, to).await?
        }
        Some(state) if state.may_become(to) => store.search(&filter, 0, MAX_CHANGED).await?,
        Some(state) => {
            let state = serde_json::json!(state);
            return refuse(format!(
                "you cannot {verb} messages that are {state}; give another --state, such as failed or held"
            ));
        }
    };
    let what = format!("This will {verb} {} message(s)", rows.len());
    if rows.len() == MAX_CHANGED as usize {
        say(&format!(
            "One command takes the oldest {MAX_CHANGED} messages; repeat it for the rest."
        ));
    }
    if rows.is_empty() {
        say("No message matches the filter. Nothing was changed.");
    } else if args.dry_run {
        say(&format!("{what}. Nothing was changed."));
    } else if args.yes || agrees(&what)? {
        let actor = args.actor.unwrap_or_else(default_actor);
        let now = covenant_client::unix_now();
        let record = format!("{verb} by {actor} at {}: {}", time_text(now), args.reason);
        let seen = std::mem::take(&mut rows);
        for chunk in seen.chunks(CHANGES_PER_COMMIT) {
            rows.extend(store.order_all(chunk, to, &record).await?);
        }
        if rows.len() < seen.len() {
            let (left, done) = (seen.len() - rows.len(), rows.len());
            return refuse(format!(
                "{left} message(s) changed meanwhile, and {done} are done; list them again"
            ));
        }
    } else {
        return Ok(Exit::Negative);
    }
    args.output.rows("notifications", COLUMNS, rows, "")
}
