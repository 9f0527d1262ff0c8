//! `covenant saga get`, `list` and `watch`: the verbs that only read.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use covenant_client::Sagas;
use covenant_client::v1::{ListSagasRequest, Saga, SagaState};
use covenant_operator::search;

use super::view::{self, COLUMNS};
use super::{command, saga_id};
use crate::args::{self, EndpointArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Reader, Table, say};
use crate::reconnect;
use crate::stop::{Stop, unless_stopped};

#[derive(clap::Args)]
pub(crate) struct GetArgs {
    /// The saga's id.
    #[arg(value_parser = saga_id)]
    pub(super) id: String,
    #[command(flatten)]
    pub(super) endpoint: EndpointArgs,
    #[command(flatten)]
    pub(super) output: Output,
}

pub(super) async fn get(args: GetArgs) -> Result<Exit, Failure> {
    let client = args.endpoint.client()?;
    let (saga, _) = client.sagas().get(&args.id, READ_TIMEOUT).await?;
    let exit = view::show(args.output, &saga)?;
    if saga.state() == SagaState::Stuck {
        let words = format!("resolve COMMAND --reason TEXT --etag {}", saga.etag);
        say(&format!(
            "to resolve it: {}",
            command(&words, &args.id, &args.endpoint)
        ));
    }
    Ok(exit)
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum State {
    Running = SagaState::Running as isize,
    #[value(alias = "forward_only")]
    ForwardOnly = SagaState::ForwardOnly as isize,
    Compensating = SagaState::Compensating as isize,
    Completed = SagaState::Completed as isize,
    Compensated = SagaState::Compensated as isize,
    Stuck = SagaState::Stuck as isize,
}

#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct ListArgs {
    /// Only those in one of these states, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',', ignore_case = true)]
    state: Vec<State>,
    /// Only those whose id begins with this.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    id_prefix: Option<String>,
    /// List the sagas that only participants remember, because they were lost with the coordinator's log. The exit code is 7 if
    /// a participant gives no answer.
    #[arg(long, conflicts_with_all = ["state", "page_token"])]
    lost: bool,
    #[command(flatten)]
    list: args::ListArgs,
}

pub(super) async fn list(args: ListArgs) -> Result<Exit, Failure> {
    let sagas = args.list.endpoint.client()?.sagas();
    if args.lost {
        return super::lost::list(&sagas, args.id_prefix.unwrap_or_default(), args.list.output).await;
    }
    let request = ListSagasRequest {
        states: args.state.iter().map(|state| *state as i32).collect(),
        id_prefix: args.id_prefix.unwrap_or_default(),
        page_size: args.list.page.page_size,
        page_token: args.list.page.page_token,
    };
    let page = search::sagas(&sagas, request, Duration::MAX).await?;
    let rows = page.sagas.iter().map(view::object);
    args.list
        .output
        .rows("sagas", COLUMNS, rows, &page.next_page_token)
}

#[derive(clap::Args)]
pub(crate) struct WatchArgs {
    /// Watch only this saga, until it has ended or is STUCK. Default: watch all sagas until Ctrl-C, then exit with
    /// code 0.
    #[arg(value_parser = saga_id)]
    id: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn watch(args: WatchArgs) -> Result<Exit, Failure> {
    let (sagas, id) = (args.endpoint.client()?.sagas(), args.id.unwrap_or_default());
    let cut_short = if id.is_empty() { Exit::Done } else { Exit::Unknown };
    let mut is_first = true;
    let print = |saga: Saga| {
        let shown = view::object(&saga);
        let table = |wide| Table::of(COLUMNS, [&shown], wide).at_least(&[16, 12, 12, 20, 16]);
        match args.output.item(&shown, std::mem::take(&mut is_first), table) {
            Ok(_) if !id.is_empty() && is_settled(&saga) => Some(Ok(view::exit(&saga))),
            Ok(Reader::There) => None,
            Ok(Reader::Gone) => Some(Ok(cut_short)),
            Err(failure) => Some(Err(failure)),
        }
    };
    match unless_stopped(Stop::on_signal()?, follow(&sagas, &id, false, print)).await {
        Some(ended) => ended?,
        None => Ok(cut_short),
    }
}

/// Whether the saga has ended or is STUCK.
pub(super) fn is_settled(saga: &Saga) -> bool {
    covenant_saga::has_ended(saga.state()) || saga.state() == SagaState::Stuck
}

/// Passes each change to `each` until it returns a value. Once the coordinator has answered (`has_answered`),
/// reconnecting waits much longer.
pub(super) async fn follow<T>(
    sagas: &Sagas,
    id: &str,
    mut has_answered: bool,
    mut each: impl FnMut(Saga) -> Option<T>,
) -> Result<T, Failure> {
    loop {
        let mut watch = if has_answered {
            sagas
                .watch(id, reconnect::TIMEOUT)
                .await
                .map_err(reconnect::failed)?
        } else {
            sagas.watch(id, READ_TIMEOUT).await?
        };
        has_answered = true;
        while let Ok(saga) = watch.next().await {
            if let Some(end) = each(saga) {
                return Ok(end);
            }
        }
        reconnect::after_cut().await;
    }
}
