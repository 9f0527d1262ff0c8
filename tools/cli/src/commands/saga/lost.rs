//! `covenant saga list --lost` and `covenant participant history`: show what participants and services remember.

use std::collections::BTreeMap;

use covenant_client::Sagas;
use covenant_client::v1::{HistoryRecord, ListHistoryRequest};
use covenant_kit::object::Object;
use covenant_kit::progress::Progress;
use covenant_kit::table::{Column, cell, column};
use covenant_saga::Key;
use serde_json::Value;

use crate::admin::COMMAND_TIMEOUT;
use crate::args::EndpointArgs;
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse::time_text;
use crate::view::saga::{REMEMBERED, remembered};

/// The most ids that one command lists.
const MAX_RECORDS: usize = 1_000_000;

const LOST: &[Column] = &[
    column("ID", "saga_id"),
    column("LAST-SEEN", "last_seen"),
    column("REMEMBERED", "remembered").format(steps_text),
];

#[derive(clap::Args)]
#[command(after_help = "\
The records are a participant's commits, or the rows of a service's barrier. The coordinator forwards the
request, so you do not need the participant's address. Aborted transactions leave no record.

Exit codes:
  0   listed
  3   nobody of that name ever joined
  4   the coordinator was not reached
  7   the participant gave no answer")]
pub(crate) struct HistoryArgs {
    /// The name under which the participant or service joined. Default: ask all of them.
    #[arg(value_parser = crate::parse::name)]
    name: Option<String>,
    /// Only ids that begin with this, such as order-7/.
    #[arg(long, value_name = "TEXT", default_value = "")]
    id_prefix: String,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn history(args: HistoryArgs) -> Result<Exit, Failure> {
    let request = ListHistoryRequest {
        participant: args.name.unwrap_or_default(),
        id_prefix: args.id_prefix,
        ..ListHistoryRequest::default()
    };
    let (records, exit) = all(&args.endpoint.client()?.sagas(), request).await?;
    args.output
        .rows("records", REMEMBERED, records.iter().map(remembered), "")?;
    Ok(exit)
}

pub(super) async fn list(sagas: &Sagas, id_prefix: String, output: Output) -> Result<Exit, Failure> {
    let request = ListHistoryRequest {
        id_prefix,
        only_lost_sagas: true,
        ..ListHistoryRequest::default()
    };
    let (mut records, exit) = all(sagas, request).await?;
    records.sort_by_cached_key(|record| Key::parse(&record.id));
    let mut lost = BTreeMap::<_, Vec<_>>::new();
    for record in &records {
        if let Some(key) = Key::parse(&record.id) {
            lost.entry(key.saga).or_default().push(record);
        }
    }
    let rows = lost.iter().map(|(id, records)| {
        let last = records.iter().map(|record| record.time_unix_ms).max();
        Object::default()
            .with("saga_id", &**id)
            .with("last_seen", last.filter(|time| *time > 0).map(time_text))
            .with_list("remembered", records.iter().copied().map(remembered))
    });
    output.rows("sagas", LOST, rows, "")?;
    if !lost.is_empty() && !output.is_for_programs() {
        say(
            "some of these may have ended already. `covenant saga recover` recreates them from their \
             definition files",
        );
    }
    Ok(exit)
}

/// Reads all pages. The exit code says whether everybody answered.
async fn all(sagas: &Sagas, mut request: ListHistoryRequest) -> Result<(Vec<HistoryRecord>, Exit), Failure> {
    let (mut records, mut exit, progress) = (Vec::new(), Exit::Done, Progress::default());
    loop {
        let page = sagas.history(&request, COMMAND_TIMEOUT).await?;
        records.extend(page.records);
        progress.show(&format!("{} ids found", records.len()));
        if !page.unanswered.is_empty() {
            say(&format!(
                "the list may be incomplete: no answer from {}",
                page.unanswered
            ));
            exit = Exit::Unknown;
        }
        if records.len() > MAX_RECORDS {
            let why = format!("there are more than {MAX_RECORDS} ids; give an --id-prefix");
            return Err(Failure::usage("INVALID_ARGUMENT", why));
        }
        if page.next_page_token.is_empty() {
            return Ok((records, exit));
        }
        request.page_token = page.next_page_token;
    }
}

/// Shows a saga's records without its id, as in "1/do DONE at bank, 2/do REFUSED at seats".
fn steps_text(records: &Value) -> String {
    let step = |record: &Value| {
        let id = record["id"].as_str().unwrap_or_default();
        let step = Key::parse(id).map_or(id, |key| &id[key.saga.len() + 1..]);
        let state = cell(&record["state"]);
        format!("{step} {state} at {}", cell(&record["participant"]))
    };
    Vec::from_iter(records.as_array().into_iter().flatten().map(step)).join(", ")
}
