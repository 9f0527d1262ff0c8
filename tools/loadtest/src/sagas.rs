//! Measures sagas of five transfers against plain transfers on the same servers, and what sagas cost while they wait.

use std::time::Duration;

use covenant_client::{Client, Link, Role};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::child::poll;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::object::Object;
use covenant_kit::output::say;
use covenant_kit::progress::Progress;
use covenant_kit::table::{Column, Table, column};
use covenant_monitor::ProcessFigures;
use covenant_proto::v1::action_service_client::ActionServiceClient;
use covenant_proto::v1::*;
use futures_util::stream::{StreamExt, TryStreamExt, iter};
use tokio_stream::wrappers::ReceiverStream;

use crate::callers::{self, Phase};
use crate::events::TURNS;
use crate::options::Options;
use crate::report::PROFILE;
use crate::servers::Servers;
use crate::workload::Workload;

const SERVICE: &str = "bench";
const TIMEOUT: Duration = Duration::from_secs(30);

const COLUMNS: &[Column] = &[
    column("TRANSFERS/S", "plain_per_second").right(),
    column("STEPS/S", "steps_per_second").right(),
    column("RATIO", "steps_to_plain").right(),
    column("WAITING", "waiting").right(),
    column("RESIDENT MB", "waiting_resident_mb").right(),
    column("PEAK MB", "waiting_peak_mb").right(),
    column("CPU %", "waiting_cpu_percent").right(),
];

/// Runs transfers and sagas in turns. Then measures a new coordinator while `waiting` sagas wait for a completion.
pub async fn measure_sagas(options: &Options, waiting: u32) -> Result<(Object, Table), Failure> {
    let [plain, steps] = rates(options.clone()).await?;
    let [before, after] = wait(options, waiting).await?;
    let cpu_share = (after.cpu_us - before.cpu_us) as f64 / options.load.duration.as_micros() as f64;
    let report = Object::default()
        .with("profile", PROFILE)
        .with("concurrency", options.load.concurrency())
        .with("plain_per_second", plain as u64)
        .with("steps_per_second", steps as u64)
        .with("steps_to_plain", (100.0 * steps / plain).round() / 100.0)
        .with("waiting", waiting)
        .with("waiting_resident_mb", after.resident_kib * 1024 / 1_000_000)
        .with("waiting_peak_mb", after.peak_kib * 1024 / 1_000_000)
        .with("waiting_cpu_percent", (1_000.0 * cpu_share).round() / 10.0);
    let table = Table::of(COLUMNS, [&report], false);
    Ok((report, table))
}

async fn rates(mut options: Options) -> Result<[f64; 2], Failure> {
    let servers = Servers::of(&options).await?;
    servers.open_accounts(options.load.accounts).await?;
    callers::run(&servers, &options, Phase::WarmUp).await?;
    let (before, mut sums) = (servers.money().await?[1].customers, [(0, 0.0); 2]);
    for (in_sagas, turn) in TURNS.into_iter().zip(1..) {
        options.load.in_sagas = in_sagas;
        let tally = callers::run(&servers, &options, Phase::Measure).await?;
        let (sum, done) = (&mut sums[usize::from(in_sagas)], tally.outcomes.committed);
        *sum = (sum.0 + done, sum.1 + tally.seconds);
        let rate = done as f64 / tally.seconds;
        let kind = if in_sagas { "steps" } else { "transfers" };
        say(&format!(
            "round {turn} of {}: {rate:.0} {kind} a second",
            TURNS.len()
        ));
    }
    let counted = sums[0].0 + sums[1].0;
    let moved = servers.money().await?[1].customers - before;
    if moved != counted.into() {
        return Err(miscounted(format!(
            "{counted} transfers and steps were reported as done, but the ledgers show {moved}"
        )));
    }
    Ok(sums.map(|(count, seconds)| count as f64 / seconds))
}

fn miscounted(why: String) -> Failure {
    Failure::new(Exit::Negative, "SAGA_COUNT", why)
}

/// The coordinator's CPU and memory figures before and after an idle period, while each saga waits at step 3 of 5.
async fn wait(options: &Options, count: u32) -> Result<[ProcessFigures; 2], Failure> {
    let servers = Servers::of(options).await?;
    servers.open_accounts(options.load.accounts).await?;
    let (url, progress) = (&servers.all[0].url, Progress::default());
    accept_all(url).await?;
    let ledgers = servers.ledgers().iter().map(|one| one.name.clone()).collect();
    let sagas = Client::new(url)?.sagas();
    let workload = Workload::new(options.load.clone(), ledgers);
    say(&format!("starting {count} sagas that wait for a completion"));
    let start = async |number: u32| {
        let mut request = workload.saga("waiting", number.into());
        let action = Some(StepAction {
            service: SERVICE.into(),
            ..StepAction::default()
        });
        request.definition.get_or_insert_default().steps[2].forward = Some(StepWork {
            action,
            ..StepWork::default()
        });
        request.wait = false;
        if number.is_multiple_of(1_000) {
            progress.show(&format!("{number} started"));
        }
        sagas.start(&request, TIMEOUT).await.map(drop)
    };
    iter(0..count).map(Ok).try_for_each_concurrent(64, start).await?;
    let all_wait = async || {
        let (mut request, mut found) = (ListSagasRequest::default(), 0);
        loop {
            let page = sagas.list(&request, READ_TIMEOUT).await?;
            let runs = page
                .sagas
                .iter()
                .filter_map(|saga| saga.steps.get(2)?.forward.as_ref());
            found += runs.filter(|run| run.state() == StepState::Accepted).count();
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return Ok((found == count as usize).then_some(()));
            }
        }
    };
    poll(TIMEOUT, all_wait)
        .await?
        .ok_or_else(|| miscounted(format!("not all {count} sagas reached the waiting step")))?;
    let figures = || {
        ProcessFigures::of(servers.children[0].id())
            .ok_or_else(|| miscounted("the coordinator is gone".into()))
    };
    let before = figures()?;
    tokio::time::sleep(options.load.duration).await;
    Ok([before, figures()?])
}

/// Joins as a service that accepts every action and completes none.
async fn accept_all(url: &str) -> Result<(), Failure> {
    let join = async |to, _| {
        let (sender, later) = tokio::sync::mpsc::channel(16);
        let hello = Some(ServiceHello {
            name: SERVICE.into(),
            barrier: SERVICE.into(),
        });
        let frames = iter([ServeActionsRequest {
            hello,
            answers: Vec::new(),
        }])
        .chain(ReceiverStream::new(later));
        let stream = ActionServiceClient::new(to).serve_actions(frames).await?;
        Ok((sender, stream.into_inner()))
    };
    let link = Link::new(url)?.expecting(Role::Coordinator);
    let (sender, mut frames) = link.ask(READ_TIMEOUT, join).await?;
    let answer = Some(ActionAnswer {
        outcome: ActionOutcome::Accepted.into(),
        ..ActionAnswer::default()
    });
    tokio::spawn(async move {
        while let Ok(Some(frame)) = frames.message().await {
            let accept = |action: &Action| NumberedActionAnswer {
                number: action.number,
                answer: answer.clone(),
            };
            let answers = frame.actions.iter().map(accept).collect();
            // The next read ends the loop if the stream is gone.
            let _ = sender.send(ServeActionsRequest { hello: None, answers }).await;
        }
    });
    Ok(())
}
