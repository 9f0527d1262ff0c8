//! `covenant saga recover`: brings back sagas that only participants remember, from their definition files.

use std::collections::BTreeMap;
use std::path::Path;

use covenant_client::v1::{RecoverSagaRequest, RecoverSagaResponse};
use covenant_kit::object::Object;
use covenant_kit::progress::Progress;
use covenant_kit::table::{Column, column};

use super::{SetArgs, command, file, saga_id};
use crate::admin::{AdminCommandArgs, COMMAND_TIMEOUT, answered};
use crate::exit::{Exit, Failure};
use crate::output::say;

const COLUMNS: &[Column] = &[
    column("ID", "saga_id"),
    column("RESULT", "result"),
    column("WHAT", "what"),
];

#[derive(clap::Args)]
#[command(after_help = "\
Give each saga exactly the definition and the inputs that it was started with, because participants remember
ids but not amounts. A recovered saga is STUCK with a lost history. It sends nothing until you run
`covenant saga resolve resume`.

You can give all the files that you have. A file is skipped if the coordinator already knows its saga, if no
participant remembers the saga, or if the saga is too old. It is safe to run the command again.

Exit codes:
  0   done
  1   you did not confirm
  2   a file is wrong
  4   the request was never sent
  6   a definition does not match what the participants remember (nothing was done), or a participant did not
      answer (its sagas were skipped)
  7   UNKNOWN

Examples:
  covenant saga recover orders/*.yaml --reason 'the log was lost' --dry-run
  covenant saga recover ticket.yaml --id ticket-1 --reason 'the log was lost'")]
pub(crate) struct Args {
    /// The definitions. Each file's name, without its extension, is the saga's id.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<String>,
    /// The saga's id, if you give one file and its name is not the id.
    #[arg(long, value_parser = saga_id)]
    id: Option<String>,
    #[command(flatten)]
    set: SetArgs,
    /// Also recover sagas whose steps are older than the saga retention period, or whose age is unknown (as at a
    /// PostgreSQL participant or an HTTP service). Use it only for sagas that had not ended, because an old saga could run a step again.
    #[arg(long)]
    allow_old: bool,
    #[command(flatten)]
    common: AdminCommandArgs,
}

impl Args {
    /// Reads every file before anything is sent.
    fn dry_runs(&self) -> Result<BTreeMap<String, RecoverSagaRequest>, Failure> {
        let (admin, wrong) = (&self.common.admin, |why| Failure::usage("INVALID_ARGUMENT", why));
        if admin.confirm.etag.is_some() {
            return Err(wrong("a lost saga has no etag; leave --etag out".to_owned()));
        }
        let mut requests = BTreeMap::new();
        for path in &self.files {
            let name = Path::new(path).file_stem().unwrap_or_default().to_string_lossy();
            let id = saga_id(self.id.as_deref().unwrap_or(&name)).map_err(|why| {
                wrong(format!(
                    "the name of {path} is not a valid saga id: {why}; or give --id"
                ))
            })?;
            let request = RecoverSagaRequest {
                saga_id: id.clone(),
                definition: Some(file::read(path, &self.set, &id)?.definition),
                actor: admin.confirm.actor(),
                reason: admin.reason.clone(),
                validate_only: true,
                allow_old: self.allow_old,
            };
            if requests.insert(id.clone(), request).is_some() {
                return Err(wrong(format!(
                    "several files are given for the saga {id}; give one"
                )));
            }
        }
        Ok(requests)
    }
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let (endpoint, confirm) = (&args.common.endpoint, &args.common.admin.confirm);
    let (requests, client) = (args.dry_runs()?, endpoint.client()?);
    let (sagas, progress) = (client.sagas(), Progress::default());
    let (mut rows, mut lost, mut exit) = (Vec::new(), Vec::new(), Exit::Done);
    for (id, request) in requests {
        progress.show(&format!("{} of {} sagas looked up", rows.len(), args.files.len()));
        let recovered = sagas.recover(&request, COMMAND_TIMEOUT).await;
        let (result, what) = match recovered.map_err(Failure::from) {
            Ok(RecoverSagaResponse { known: true, .. }) => {
                ("KNOWN", "the coordinator already has this saga".to_owned())
            }
            Ok(RecoverSagaResponse { remembered, .. }) => {
                lost.push(request);
                let ids = Vec::from_iter(
                    remembered
                        .iter()
                        .map(|one| format!("{} at {}", one.id, one.participant)),
                );
                (
                    if confirm.dry_run { "DRY_RUN" } else { "RECOVERED" },
                    ids.join(", "),
                )
            }
            Err(failure) if failure.exit == Exit::NotFound => ("NOT_FOUND", failure.message),
            Err(failure) if failure.code == "SAGA_TOO_OLD" => ("SAGA_TOO_OLD", failure.message),
            Err(failure) if failure.code == "PARTICIPANT_SILENT" => {
                exit = Exit::WrongState;
                ("PARTICIPANT_SILENT", failure.message)
            }
            Err(failure) => return Err(failure),
        };
        let row = Object::default().with("saga_id", id);
        rows.push(row.with("result", result).with("what", what));
    }
    drop(progress);
    if !confirm.dry_run && !lost.is_empty() {
        if !confirm.agrees(&format!(
            "recover {} sagas, as STUCK with a lost history",
            lost.len()
        ))? {
            say("nothing was done");
            return Ok(Exit::Negative);
        }
        for mut request in lost {
            request.validate_only = false;
            let look = command("get", &request.saga_id, endpoint);
            answered(&look, sagas.recover(&request, COMMAND_TIMEOUT)).await?;
        }
        say(&format!(
            "next: covenant saga resolve resume --all --reason TEXT{}",
            endpoint.to_option()
        ));
    }
    args.common.output.rows("sagas", COLUMNS, rows, "")?;
    Ok(exit)
}
