//! Finds the next step from a lost or restored log, or a restored database, back to a green status.
//!
//! The order matters, and the runbook's "After a lost log" has the same one. A step is derived from what is true now, so an
//! operator can stop and go on at any point.

use covenant_client::v1::{DatabaseBranch, DatabaseBranchState as State, GetStatusResponse, Need};
use covenant_client::{Client, Error};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::parse::quoted;
use covenant_proto::v1::Outage;
use serde::Serialize;

use crate::branches::Action;
use crate::databases::evidence::Evidence;
use crate::databases::manual;

/// What an operator must do next.
#[derive(Serialize)]
pub struct Step {
    /// What to check or do, as sentences.
    pub what: String,
    /// The commands, in order. The word WHY stands for the operator's reason.
    pub commands: Vec<String>,
}

const RETIRE: &str =
    "A database lacks commits. If its URL leads to the newest copy that you have, accept that copy.";
const CLEAR: &str = "The end of the log is lost. If a newer copy exists, start on that one, and if the log was corrupt, \
    first follow the runbook. Otherwise go on with this copy, once no coordinator runs on another.";
const BRING_BACK: &str = "Bring back the databases and participants above, because the next steps need their evidence. If one is \
    gone for good, end its name with `covenant participant retire`.";
const OTHER_LOG: &str = "If this coordinator runs on the wrong directory or URL, stop it and do nothing else. If the other \
    log is lost, go on. ";
const WAIT: &str = "Wait for up to a minute, until every earlier transaction is past its deadline.";
const COMMIT: &str =
    "Commit the prepared branches of the transactions that have committed in another database.";
const ABORT: &str = "No database shows that these transactions committed. If one did, because its caller was told so or its \
    event was delivered, commit it by its id. If another coordinator began them, start that one. Abort the others.";
const BY_HAND: &str = "Decide the remaining branches one by one, by your own tables and logs. The dry run says why each is left.";
const SETTLE: &str = "List the transactions and the time ranges that a database lacks, and complete them with your own SQL, \
    including their keys. Then settle them. If you undo them instead, give --reversed.";
const CORRECT: &str =
    "Correct the data of each branch that is MISMATCH or LOST, and then forget it by its id.";
const FORGET: &str = "Everything is decided and settled. Delete the proofs that the log does not know.";

/// The next step, if there is such a loss. `endpoint` is the option to add to each command.
///
/// # Errors
/// If the branches or their evidence cannot be read.
pub async fn next_step(
    client: &Client,
    status: &GetStatusResponse,
    endpoint: &str,
) -> Result<Option<Step>, Error> {
    let need = |code: &str| status.needs.iter().find(|one| one.code == code);
    let step = |what: &str, commands: &[&str]| {
        let commands = commands
            .iter()
            .map(|one| format!("covenant {one}{endpoint}"))
            .collect();
        let what = [need("LOG_REPLACED").map_or("", |_| OTHER_LOG), what].concat();
        Ok(Some(Step { what, commands }))
    };
    if need("SUSPECT").is_some() {
        return step(CLEAR, &["coordinator clear-suspect --reason WHY"]);
    }
    let retire = |need: &Need| {
        step(
            RETIRE,
            &[&format!(
                "participant retire {} --reason WHY",
                quoted(&need.participant)
            )],
        )
    };
    if let Some(need) = need("STATE_ROLLED_BACK") {
        return retire(need);
    }
    let has_loss = ["BRANCH_UNDECIDED", "COMMITS_LOST", "LOG_REPLACED"]
        .map(need)
        .iter()
        .any(Option::is_some);
    if need("FENCES_WAIT").is_some() || has_loss && need("DATABASE_UNAVAILABLE").is_some() {
        let is_other_copy =
            |one: &&Need| one.code == "DATABASE_UNAVAILABLE" && one.outage() == Outage::OtherCopy;
        return match status.needs.iter().find(is_other_copy) {
            Some(need) => retire(need),
            None => step(BRING_BACK, &["status"]),
        };
    }
    if need("SUSPECT_CLEARED").is_some() {
        return step(WAIT, &["status"]);
    }
    let mut branches = Vec::new();
    if need("BRANCH_UNDECIDED").is_some() {
        branches = client
            .operators()
            .all_database_branches("", "", READ_TIMEOUT)
            .await?;
    }
    let has = |state| branches.iter().any(|one| one.state() == state);
    if has(State::Undecided) {
        let (what, commands) = decide(&branches, &Evidence::ask(client, branches.iter()).await?);
        return step(what, &Vec::from_iter(commands.iter().map(String::as_str)));
    }
    if need("COMMITS_LOST").or(need("LOG_REPLACED")).is_some() {
        return step(
            SETTLE,
            &[
                "reconcile --csv",
                "reconcile settle --all --completed --reason WHY",
            ],
        );
    }
    match has(State::Unexplained) {
        // The command for all would forget these too.
        true if has(State::Mismatch) || has(State::Lost) => step(CORRECT, &["branch list"]),
        true => step(FORGET, &["branch forget --all --all-databases --reason WHY"]),
        false => Ok(None),
    }
}

/// The step for the branches that are still prepared.
fn decide(all: &[DatabaseBranch], evidence: &Evidence) -> (&'static str, Vec<String>) {
    let resolve = |rest| format!("branch resolve --all --all-databases --unchecked {rest} --reason WHY");
    match [Action::Commit, Action::Abort].map(|action| applies(action, all, evidence)) {
        [true, _] => (COMMIT, vec![resolve("--commit")]),
        [_, true] => (ABORT, vec!["reconcile".into(), resolve("--abort")]),
        _ => (
            BY_HAND,
            vec![resolve("--commit --dry-run"), "branch list -o wide".into()],
        ),
    }
}

/// Whether the command for all branches would end one.
fn applies(action: Action, all: &[DatabaseBranch], evidence: &Evidence) -> bool {
    all.iter()
        .filter(|one| manual::waits_for(one, action))
        .any(|one| {
            let mut row = manual::row(all, one, action, false);
            evidence.weigh(&mut row, action, &[]);
            row.result.is_none()
        })
}
