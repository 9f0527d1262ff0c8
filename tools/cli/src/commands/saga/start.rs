//! `covenant saga start` and `cancel`: start a saga from a definition file, or cancel it.

use std::time::Duration;

use covenant_client::v1::{Saga, StartSagaRequest, StartStoredSagaRequest};
use covenant_client::{Sagas, TraceContext, UnixMillis, to_timestamp, unix_now};
use covenant_kit::progress::Progress;

use super::inspect::{GetArgs, follow, is_settled};
use super::{SetArgs, command, file, saga_id, stored, view};
use crate::admin::{COMMAND_TIMEOUT, answered};
use crate::args::EndpointArgs;
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse::{self, quoted, time_text};
use crate::stop::{Stop, unless_stopped};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The definition, in YAML or JSON; - reads stdin. `covenant saga check --help` has an example.
    file: String,
    /// Take FILE as NAME or NAME@VERSION of a definition that is stored at the coordinator.
    #[arg(long)]
    stored: bool,
    /// The saga's id, 1 to 109 printable ASCII characters. Default: a new UUID (version 7).
    #[arg(long, value_parser = saga_id)]
    id: Option<String>,
    #[command(flatten)]
    set: SetArgs,
    /// When this id was first sent (RFC 3339 with milliseconds). Give the same time in every retry. Default: now.
    #[arg(long, value_name = "TIME", requires = "id", value_parser = parse::time)]
    created: Option<UnixMillis>,
    /// Wait until the saga is COMPLETED, COMPENSATED or STUCK.
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time. The saga keeps running, as it does after Ctrl-C.
    #[arg(long, value_name = "DURATION", requires = "wait", value_parser = parse::duration)]
    timeout: Option<Duration>,
    /// The parent trace, in W3C Trace Context format: 00-<32 digits>-<16 digits>-01.
    #[arg(long, value_parser = parse::traceparent)]
    traceparent: Option<TraceContext>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

enum Source {
    File(StartSagaRequest),
    Stored(StartStoredSagaRequest),
}

impl Source {
    fn of(args: &Args, id: &str, created: UnixMillis) -> Result<Self, Failure> {
        let saga_id = id.to_owned();
        let created = Some(to_timestamp(created));
        let trace = args.traceparent.clone();
        if !args.stored {
            let read = file::read(&args.file, &args.set, id)?;
            let request = StartSagaRequest {
                saga_id,
                created,
                definition: Some(read.definition),
                wait: false,
                trace,
            };
            return Ok(Self::File(request));
        }
        let wrong = |why: String| Failure::usage("INVALID_ARGUMENT", why);
        let (name, version) = stored::label(&args.file).map_err(wrong)?;
        args.set.refuse_lists().map_err(wrong)?;
        let inputs_json = args.set.to_json().map_err(wrong)?;
        Ok(Self::Stored(StartStoredSagaRequest {
            saga_id,
            created,
            name,
            version,
            inputs_json,
            wait: false,
            trace,
        }))
    }

    async fn start(self, sagas: &Sagas, again: &str) -> Result<Saga, Failure> {
        match self {
            Self::File(request) => answered(again, sagas.start(&request, COMMAND_TIMEOUT)).await,
            Self::Stored(request) => answered(again, sagas.start_stored(&request, COMMAND_TIMEOUT)).await,
        }
    }
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let id = args
        .id
        .clone()
        .unwrap_or_else(|| uuid::Uuid::now_v7().to_string());
    let created = args.created.unwrap_or_else(unix_now);
    let source = Source::of(&args, &id, created)?;
    let client = args.endpoint.client()?;
    let (sagas, stop) = (client.sagas(), Stop::on_signal()?);
    let created = time_text(created);
    say(&format!("saga {}, created {created}", quoted(&id)));
    let flags = [(args.wait, " --wait"), (args.stored, " --stored")];
    let flags = String::from_iter(
        flags
            .into_iter()
            .filter_map(|(is_given, flag)| is_given.then_some(flag)),
    );
    let options = args.set.to_options();
    let again = format!("start --id={} --created {created}{flags}{options}", quoted(&id));
    let again = command(&again, &args.file, &args.endpoint);
    let started = source.start(&sagas, &again).await;
    let saga = started.map_err(|mut failure| {
        match failure.exit {
            _ if failure.code == "SAGA_MAY_HAVE_RUN" => {
                (failure.exit, failure.next) = (Exit::Unknown, Vec::new())
            }
            Exit::NeverSent => failure.next.push(again),
            Exit::Negative => failure.next.push(command("get", &id, &args.endpoint)),
            _ => {}
        }
        failure
    })?;
    if args.wait && !is_settled(&saga) {
        return wait(&args, &sagas, saga, stop).await;
    }
    view::show(args.output, &saga)
}

async fn wait(args: &Args, sagas: &Sagas, mut saga: Saga, stop: Stop) -> Result<Exit, Failure> {
    let (id, progress) = (saga.saga_id.clone(), Progress::default());
    let settled = follow(sagas, &id, true, |change| {
        saga = change;
        let note = saga.history.last().map_or("", |note| &note.text);
        let note = note.replace(char::is_control, " ");
        progress.show(&format!("{} {note:.64}", covenant_saga::word(saga.state())));
        is_settled(&saga).then_some(())
    });
    let settled = tokio::time::timeout(args.timeout.unwrap_or(Duration::MAX), settled);
    let ended = unless_stopped(stop, settled).await;
    drop(progress);
    let exit = view::show(args.output, &saga)?;
    match ended {
        Some(Ok(Ok(()))) => return Ok(exit),
        Some(Ok(Err(failure))) => say(&failure.message),
        Some(Err(_)) | None => say("stopped waiting; the saga keeps running"),
    }
    say(&format!("next: {}", command("watch", &id, &args.endpoint)));
    Ok(Exit::Unknown)
}

#[derive(clap::Args)]
#[command(after_help = "\
This command does not ask for confirmation, and does not wait for the compensation. To wait for it, run
`covenant saga watch ID`.

Exit codes:
  0   the saga is compensating or compensated
  3   not found
  4   the request was never sent
  6   it is too late to cancel
  7   UNKNOWN
  8   STUCK, or an operator settled a step manually")]
pub(crate) struct CancelArgs {
    /// The reason, for the saga's history.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Has no effect. It is accepted because scripts pass it to every admin command.
    #[arg(long, short = 'y', hide = true)]
    yes: bool,
    #[command(flatten)]
    args: GetArgs,
}

pub(super) async fn cancel(CancelArgs { reason, args, .. }: CancelArgs) -> Result<Exit, Failure> {
    let sagas = args.endpoint.client()?.sagas();
    let look = command("get", &args.id, &args.endpoint);
    let reason = reason.unwrap_or_default();
    let saga = answered(&look, sagas.cancel(&args.id, &reason, COMMAND_TIMEOUT)).await?;
    Ok(match view::show(args.output, &saga)? {
        Exit::Negative => Exit::Done,
        other => other,
    })
}
