//! `covenant saga resolve resume`: lets sagas with a lost history go on from what their participants remember.
//!
//! The coordinator says whether each saga must be retried or compensated, and checks that again when the command
//! arrives.

use std::collections::BTreeSet;

use covenant_client::v1::{
    ListSagasRequest, ResolveSagaRequest, ResolveSagaResponse, SagaOrder, SagaProblem, SagaState,
};
use covenant_client::{Error, Sagas};
use covenant_kit::progress::Progress;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::resolution::{COLUMNS, row, when_cleared};
use crate::admin::{AdminCommandArgs, COMMAND_TIMEOUT, answered};
use crate::exit::{Exit, Failure};
use crate::output::say;

/// How many sagas are handled at a time.
const AT_ONCE: usize = 8;

/// One saga with what would happen to it, and the command for that unless the saga must be left.
struct Plan {
    shown: ResolveSagaResponse,
    order: Option<SagaOrder>,
}

pub(super) async fn run(ids: &[String], common: &AdminCommandArgs) -> Result<Exit, Failure> {
    let (sagas, confirm) = (common.endpoint.client()?.sagas(), &common.admin.confirm);
    let ids = match ids {
        [] => with_lost_history(&sagas).await?,
        ids => ids.iter().cloned().collect(),
    };
    let progress = Progress::default();
    let plans = stream::iter(ids.iter().enumerate()).map(|(done, id)| {
        progress.show(&format!("asking about saga {} of {}", done + 1, ids.len()));
        plan(&sagas, id)
    });
    let mut plans: Vec<Plan> = plans.buffered(AT_ONCE).try_collect().await?;
    drop(progress);
    let count = |order| plans.iter().filter(|plan| plan.order == Some(order)).count();
    let (retried, compensated) = (count(SagaOrder::Retry), count(SagaOrder::TurnBack));
    let question = format!(
        "continue {retried} sagas, and finish compensating {compensated} that were being compensated"
    );
    if confirm.dry_run {
        say("nothing was done; these would be the consequences");
    } else if retried + compensated > 0 {
        if !confirm.agrees(&question)? {
            say("nothing was done");
            return Ok(Exit::Negative);
        }
        let progress = Progress::default();
        let given = stream::iter(plans.iter_mut()).map(|plan| send(&sagas, common, plan, &progress));
        let look = format!("covenant saga list --state stuck{}", common.endpoint.to_option());
        answered(&look, given.buffer_unordered(AT_ONCE).try_collect::<()>()).await?;
    }
    let left = plans.iter().filter(|plan| plan.order.is_none()).count();
    let rows = plans
        .into_iter()
        .map(|plan| row(plan.shown).with("resumed", plan.order.is_some()));
    common.output.rows("consequences", COLUMNS, rows, "")?;
    match left {
        _ if ids.is_empty() => say("no saga has a lost history, and nothing was done"),
        0 => {}
        _ => say(&format!(
            "{left} of {} sagas were not resumed; follow the advice in their rows, and run this again",
            ids.len()
        )),
    }
    Ok(if left == 0 { Exit::Done } else { Exit::WrongState })
}

async fn with_lost_history(sagas: &Sagas) -> Result<BTreeSet<String>, Failure> {
    let mut request = ListSagasRequest {
        states: vec![SagaState::Stuck.into()],
        ..ListSagasRequest::default()
    };
    let mut ids = BTreeSet::new();
    loop {
        let page = sagas.list(&request, COMMAND_TIMEOUT).await?;
        let lost = page
            .sagas
            .into_iter()
            .filter(|one| one.problem() == SagaProblem::HistoryLost);
        ids.extend(lost.map(|one| one.saga_id));
        if page.next_page_token.is_empty() {
            return Ok(ids);
        }
        request.page_token = page.next_page_token;
    }
}

async fn plan(sagas: &Sagas, id: &str) -> Result<Plan, Failure> {
    let (saga, _) = sagas.get(id, COMMAND_TIMEOUT).await?;
    // Both options rest on the same answers. Of two calls, the first could be refused for a reason that then passes.
    let option = |order| saga.options.iter().find(|one| one.order() == order);
    let both = [SagaOrder::Retry, SagaOrder::TurnBack]
        .into_iter()
        .filter_map(option);
    let chosen = both.min_by_key(|one| !one.allowed);
    let (order, consequence) = match chosen.filter(|_| saga.problem() == SagaProblem::HistoryLost) {
        None => (
            None,
            "its history is not lost, so there is nothing to resume".to_owned(),
        ),
        Some(one) => (one.allowed.then(|| one.order()), one.consequence.clone()),
    };
    let saga = Some(saga);
    Ok(Plan {
        shown: ResolveSagaResponse { saga, consequence },
        order,
    })
}

async fn send(
    sagas: &Sagas,
    common: &AdminCommandArgs,
    plan: &mut Plan,
    progress: &Progress,
) -> Result<(), Error> {
    let (Some(order), Some(saga)) = (plan.order, &plan.shown.saga) else {
        return Ok(());
    };
    let request = ResolveSagaRequest {
        saga_id: saga.saga_id.clone(),
        order: order.into(),
        actor: common.admin.confirm.actor(),
        reason: common.admin.reason.clone(),
        etag: saga.etag.clone(),
        ..ResolveSagaRequest::default()
    };
    progress.show(&format!("resuming {}", request.saga_id));
    match when_cleared(sagas, &request).await {
        Ok(answer) => plan.shown = answer,
        Err(Error::Refused(why)) if matches!(&*why.reason, "OTHER_STATE" | "PAST_PIVOT") => {
            (plan.order, plan.shown.consequence) = (None, why.message);
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
