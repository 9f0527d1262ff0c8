//! `covenant saga resolve`: sends one admin command to STUCK sagas, after a dry run of all of them.

use std::collections::BTreeSet;

use covenant_client::Sagas;
use covenant_client::v1::{ResolveSagaRequest, SagaOrder, SagaState};

use super::resolution::{COLUMNS, row, when_cleared};
use super::{command, saga_id};
use crate::admin::{AdminCommandArgs, COMMAND_TIMEOUT, answered, with_next_step};
use crate::exit::{Exit, Failure};
use crate::output::say;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Order {
    /// Try the step again, with a new attempt count and a new deadline.
    Retry = SagaOrder::Retry as isize,
    /// Record that the step was done by other means. Needs --evidence. If the saga's history is lost, mark the whole saga COMPLETED.
    Done = SagaOrder::Done as isize,
    /// Continue without the step. If the step is the pivot, the saga is compensated instead. If the saga's history is lost, mark
    /// the whole saga COMPENSATED without compensating anything.
    Skip = SagaOrder::Skip as isize,
    /// Compensate the steps that are done.
    TurnBack = SagaOrder::TurnBack as isize,
    /// After a lost log: rebuild the history from what the participants remember, and continue running or
    /// compensating as before.
    Resume = 0,
}

#[derive(clap::Args)]
#[command(after_help = "\
The command first does a dry run for every saga. If any dry run is refused, nothing is changed. If a later
request fails, the command stops and reports which sagas it has changed.

There are two exceptions. With several sagas, `turn-back` skips those that are already compensating or
compensated. `resume` skips the sagas that it cannot resume, lists them, and continues with the others.

Exit codes:
  0   the command was accepted (`covenant saga watch ID` shows how the saga ends)
  1   you did not confirm
  3   not found
  4   the request was never sent
  6   the saga is not STUCK, has changed, or does not allow this command
  7   UNKNOWN

Examples:
  covenant saga resolve retry order-7 order-8 --reason 'the kitchen is back' --dry-run
  covenant saga resolve done order-7 --reason 'refunded by phone' --evidence 'receipt 4711'
  covenant saga resolve resume --all --reason 'the log was restored'")]
pub(crate) struct Args {
    /// What to do.
    #[arg(value_enum, value_name = "COMMAND")]
    order: Order,
    /// The ids of the sagas.
    #[arg(value_name = "ID", required_unless_present = "all", value_parser = saga_id)]
    ids: Vec<String>,
    /// With resume: every saga whose history is lost.
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    /// The stuck step; needed only if a saga has several.
    #[arg(long, value_name = "NAME")]
    step: Option<String>,
    /// Your evidence that the step was done, which is recorded. For a saga whose history is lost, describe what you
    /// found at any participant that the coordinator cannot ask.
    #[arg(long, value_name = "TEXT", required_if_eq("order", "done"))]
    evidence: Option<String>,
    /// With done: the action's result, for its compensation and for later steps.
    #[arg(long, value_name = "TEXT")]
    result: Option<String>,
    #[command(flatten)]
    common: AdminCommandArgs,
}

impl Args {
    /// Refuses the flags that `resume` does not take, and the one that only it takes.
    fn check(&self) -> Result<(), Failure> {
        let etag = &self.common.admin.confirm.etag;
        let is_particular =
            self.step.is_some() || self.result.is_some() || self.evidence.is_some() || etag.is_some();
        let why = match (self.order == Order::Resume, self.all) {
            (true, _) if is_particular => {
                "`resume` takes no --step, --result, --evidence or --etag; use `retry` or `turn-back` with them"
            }
            (false, true) => "only `resume` takes --all; name the sagas",
            _ => return Ok(()),
        };
        Err(Failure::usage("INVALID_ARGUMENT", why))
    }

    fn dry_run(&self, id: &str) -> Result<ResolveSagaRequest, Failure> {
        let (reason, confirm) = (&self.common.admin.reason, &self.common.admin.confirm);
        let wrong = |why| Err(Failure::usage("INVALID_ARGUMENT", why));
        if self.ids.len() > 1 && (confirm.etag.is_some() || self.result.is_some()) {
            return wrong("--etag and --result belong to one saga; give one id");
        }
        if self.result.is_some() && self.order != Order::Done {
            return wrong("only `done` takes a --result");
        }
        if confirm.etag.as_deref() == Some("") {
            return wrong("--etag is empty; give the one that `covenant saga get` shows");
        }
        Ok(ResolveSagaRequest {
            saga_id: id.into(),
            order: self.order as i32,
            step: self.step.clone().unwrap_or_default(),
            actor: confirm.actor(),
            reason: reason.clone(),
            evidence: self.evidence.clone().unwrap_or_default(),
            result: self.result.clone().unwrap_or_default().into(),
            etag: confirm.etag.clone().unwrap_or_default(),
            validate_only: true,
        })
    }
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let (endpoint, confirm) = (&args.common.endpoint, &args.common.admin.confirm);
    args.check()?;
    if args.order == Order::Resume {
        return super::resume::run(&args.ids, &args.common).await;
    }
    let (sagas, look) = (endpoint.client()?.sagas(), |id: &str| {
        command("get", id, endpoint)
    });
    let (mut orders, mut question) = (Vec::new(), Vec::new());
    for id in BTreeSet::from_iter(&args.ids) {
        let mut request = args.dry_run(id)?;
        let answer = when_cleared(&sagas, &request).await;
        if answer.is_err()
            && args.order == Order::TurnBack
            && args.ids.len() > 1
            && is_compensating(&sagas, id).await
        {
            say(&format!(
                "{id} is already compensating or compensated, and is skipped"
            ));
            continue;
        }
        let answer = answer.map_err(|error| with_next_step(error.into(), &look(id)))?;
        let etag = answer.saga.as_ref().map(|saga| saga.etag.clone());
        request.etag = etag.unwrap_or_default();
        request.validate_only = false;
        question.push(format!("{id}: {}", answer.consequence));
        orders.push((request, answer));
    }
    if confirm.dry_run {
        say("nothing was done; these would be the consequences");
    } else if confirm.agrees(&question.join("\n"))? {
        let mut given = Vec::new();
        for (request, answer) in &mut orders {
            let id = &*request.saga_id;
            *answer = answered(&look(id), sagas.resolve(request, COMMAND_TIMEOUT))
                .await
                .map_err(|mut failure| {
                    if !given.is_empty() {
                        failure.message += &format!(
                            "; stopped at {id}, after the command was applied to {}",
                            given.join(", ")
                        );
                        failure.metadata.insert("given".into(), given.join(" "));
                    }
                    failure
                })?;
            given.push(id);
        }
    } else {
        say("nothing was done");
        return Ok(Exit::Negative);
    }
    let rows = orders.into_iter().map(|(_, answer)| row(answer));
    args.common.output.rows("consequences", COLUMNS, rows, "")
}

/// Whether the saga is compensated or being compensated, and waits for no operator.
async fn is_compensating(sagas: &Sagas, id: &str) -> bool {
    let found = sagas.get(id, COMMAND_TIMEOUT).await;
    found.is_ok_and(|(saga, _)| matches!(saga.state(), SagaState::Compensating | SagaState::Compensated))
}
