//! Checks an admin command about a branch in a database, audits it, and has the agent carry it out.
//!
//! The audit entry is durable before the agent hears of the command. An operator who hangs up does not stop it.

use std::time::Duration;

use covenant_agent::xa::{Tag, XaId};
use covenant_agent::{Undecided, Verdict};
use covenant_codec::Audited;
use covenant_losses::SWEEP_GRACE_MS;
use covenant_proto::v1::{BranchResolution, ResolveDatabaseBranchRequest};
use covenant_rules::{Decision, Name, Operator};
use tonic::{Code, Status};

use crate::clock::unix_millis;
use crate::databases::{MAX_REPORTED_BRANCHES, State, is_prepared, word};
use crate::driver::{Driver, Handle};
use crate::grpc::convert;
use crate::grpc::operators::admin;
use crate::refusal::{self, invalid};

/// How long the audit entry and the agent's result may take together.
const RESULT_TIMEOUT: Duration = Duration::from_secs(8);

struct Command {
    by: Operator,
    database: Name,
    id: XaId,
    resolution: BranchResolution,
}

/// Returns what the command did or, in a dry run, would do.
pub(super) async fn resolve(
    handle: &Handle,
    request: ResolveDatabaseBranchRequest,
) -> Result<String, Status> {
    let command = read(&request)?;
    if request.validate_only {
        let dry_run =
            move |driver: &mut Driver| check(driver, &command).map(|state| command.consequence(state));
        return handle.call(dry_run).await;
    }
    // A task of its own, so that an audited command reaches the agent even if the operator hangs up.
    let run = tokio::time::timeout(RESULT_TIMEOUT, run(handle.clone(), command));
    tokio::spawn(run)
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or_else(|| Err(no_result()))
}

async fn run(handle: Handle, command: Command) -> Result<String, Status> {
    let audit = move |driver: &mut Driver| {
        let state = check(driver, &command)?;
        driver.check_takes_work()?;
        Ok((
            driver.appender().audit(command.audit_entry(state)),
            state,
            command,
        ))
    };
    let (durable, state, command) = handle.call(audit).await?;
    durable.await;
    let what = command.consequence(state);
    let tell = move |driver: &mut Driver| {
        let (name, xa_id) = (&command.database, command.id.to_string());
        let told = match driver.resource_mut(name) {
            Some(resource) => {
                (resource.takes_command(name, &xa_id)).map(|()| resource.command(xa_id, command.decision()))
            }
            None => driver.databases.agents.command(name, xa_id, command.resolution),
        };
        told.map_err(|why| not_resolved(why.message()))
    };
    let place = handle.calls.reserve().await.map_err(|_| no_result())?;
    let result = Handle::call_with(place, tell).await?;
    match &*result.await.map_err(|_| no_result())? {
        "" => Ok(what),
        error => Err(not_resolved(error)),
    }
}

/// The agent may still carry the command out, so there is no ErrorInfo.
fn no_result() -> Status {
    Status::deadline_exceeded(format!(
        "the database's agent or the application gave no result, and the coordinator waits at most {RESULT_TIMEOUT:?}. It is unknown \
         whether the command was carried out; check with `covenant branch list`"
    ))
}

fn not_resolved(why: &str) -> Status {
    let why = format!("the command is in the audit log, but the branch is not in the requested state: {why}");
    refused("BRANCH_NOT_RESOLVED", &why)
}

fn refused(reason: &str, why: &str) -> Status {
    refusal::new(Code::FailedPrecondition, reason, why)
}

fn read(request: &ResolveDatabaseBranchRequest) -> Result<Command, Status> {
    let by = admin::operator(&request.actor, &request.reason)?;
    let database = convert::name("database", &request.database)?;
    if request.resolution() == BranchResolution::Unspecified {
        return Err(invalid("resolution", "give COMMIT, ABORT or FORGET"));
    }
    let text = &request.xa_id;
    let id = XaId::parse(text).or_else(|| XaId::from_postgres(text)).ok_or_else(|| {
        let why = format!(
            "{:?} is not an XA id of Covenant; copy it from `covenant branch list`. Another program's transaction \
             must be finished by that program, or in the database",
            &text[..text.floor_char_boundary(200)]
        );
        invalid("xa_id", why)
    })?;
    Ok(Command {
        by,
        database,
        id,
        resolution: request.resolution(),
    })
}

/// Checks that the command is allowed and can be sent, and returns the state of its branch.
fn check(driver: &mut Driver, command: &Command) -> Result<State, Status> {
    let Command { database, id, .. } = command;
    if driver.databases.agents.report(database).is_none() && driver.roster().identity(database).is_none() {
        return Err(driver.databases.agents.unknown(database));
    }
    let is_own_log = id.branch.log == driver.machine.lineage();
    if !is_own_log && !driver.machine.durable_state().former.contains(&id.branch.log) {
        check_orphan(id)?;
    }
    if id.tag != Tag::of(database.as_str()) {
        let why = format!(
            "the branch was not prepared for the database {database}; name the database that it is listed for"
        );
        return Err(refused("BRANCH_FOREIGN", &why));
    }
    let is_forget = command.resolution == BranchResolution::Forget;
    if !is_forget {
        let view = driver.transaction_of(&id.branch)?.view;
        check_undecided(
            driver.feed.losses.verdict(database, &id.branch, &view),
            is_own_log,
        )?;
    }
    match driver.resource_mut(database) {
        Some(resource) => resource.takes_command(database, &id.to_string())?,
        None => driver.databases.agents.takes_command(database)?,
    }
    let report = driver.databases.agents.report(database);
    let reported = report.and_then(|report| report.branch(&id.to_string()));
    let is_cut_off = report.is_some_and(|report| report.branches.len() == MAX_REPORTED_BRANCHES);
    let Some(state) = reported
        .map(|one| one.state())
        .or((is_cut_off && !is_forget).then_some(State::Undecided))
    else {
        let why = format!("the agent of {database} does not report this branch; see `covenant branch list`");
        return Err(refused("BRANCH_UNKNOWN", &why));
    };
    if is_forget && state == State::Unexplained {
        check_proof_is_needless(driver, id)?;
    }
    let is_finding = matches!(state, State::Unexplained | State::Mismatch | State::Lost);
    let (reason, rule) = match is_forget {
        true if !is_finding => (
            "NOT_BY_HAND",
            "only one that is UNEXPLAINED, MISMATCH or LOST can be forgotten",
        ),
        false if state == State::Foreign => ("BRANCH_FOREIGN", "its own coordinator must decide it"),
        false if !is_prepared(state) => ("NOT_PREPARED", "only a prepared one can be committed or aborted"),
        _ => return Ok(state),
    };
    Err(refused(
        reason,
        &format!("the branch is {}, and {rule}", word(state)),
    ))
}

/// A proof of a lost log may be all that shows that another database lacks its part (A23).
fn check_proof_is_needless(driver: &Driver, id: &XaId) -> Result<(), Status> {
    let is_database = |name: &&Name| driver.is_database(name) && !driver.roster().is_connected(name);
    let why = match (
        driver.feed.losses.needing_proof(&id.branch),
        driver.machine.away().find(is_database),
    ) {
        (Some(loss), _) => format!(
            "{} may lack this transaction; first correct and settle what `covenant reconcile` lists",
            loss.database
        ),
        (None, Some(name)) => {
            format!("{name} must be compared with it; first bring its agent back, or retire it")
        }
        (None, None) => return Ok(()),
    };
    Err(refused(
        "PROOF_NEEDED",
        &format!("the proof stays, because {why}"),
    ))
}

/// Another log's coordinator may be at work until the branch is overdue (A17).
fn check_orphan(id: &XaId) -> Result<(), Status> {
    match (id.branch.deadline + SWEEP_GRACE_MS)
        .saturating_sub(unix_millis())
        .div_ceil(1_000)
    {
        0 => Ok(()),
        seconds => {
            let why = format!(
                "the branch belongs to another coordinator's log, and nothing was done. Resolve it at that coordinator \
                 or, if its log is lost, run this command again in {seconds} s"
            );
            Err(refused("BRANCH_FOREIGN", &why))
        }
    }
}

/// An operator may decide only what the coordinator never will.
fn check_undecided(verdict: Verdict, is_own_log: bool) -> Result<(), Status> {
    let pending = "its transaction is not decided yet; wait for its deadline, after which it is aborted unless \
        `covenant status` shows FENCES_WAIT";
    let (reason, why) = match verdict {
        Verdict::Commit(_) => (
            "COORDINATOR_SAYS_COMMIT",
            "its transaction committed with this branch, which is committed as soon as possible",
        ),
        Verdict::Rollback => (
            "COORDINATOR_SAYS_ABORT",
            "its transaction aborted or committed without this branch, which is rolled back as soon as possible",
        ),
        Verdict::InProgress => ("COORDINATOR_SAYS_PENDING", pending),
        // A former log's branch cannot commit any more: Execute refuses its list.
        Verdict::Undecided(Undecided::NotFound) if is_own_log => ("COORDINATOR_SAYS_PENDING", pending),
        Verdict::Undecided(_) => return Ok(()),
    };
    Err(refused(
        reason,
        &format!("the coordinator decides this branch, and nothing was done: {why}"),
    ))
}

impl Command {
    /// For an XA resource, which has no branch that could be forgotten.
    fn decision(&self) -> Decision {
        match self.resolution {
            BranchResolution::Commit => Decision::Commit,
            _ => Decision::Abort,
        }
    }

    fn consequence(&self, state: State) -> String {
        let (id, database) = (&self.id.branch.transaction_id, &self.database);
        let verb = match self.resolution {
            BranchResolution::Commit => "committed",
            BranchResolution::Abort => "rolled back",
            BranchResolution::Forget | BranchResolution::Unspecified => {
                return format!(
                    "the {} branch of transaction {id} in {database} is no longer reported; the data does not change",
                    word(state)
                );
            }
        };
        format!(
            "the branch of transaction {id} in {database} is {verb} manually; this cannot be undone, and the \
             transaction's other branches must be decided the same way"
        )
    }

    fn audit_entry(&self, state: State) -> Vec<u8> {
        let (order, after) = match self.resolution {
            BranchResolution::Commit => ("Resolve", "HEURISTIC_COMMIT"),
            BranchResolution::Abort => ("Resolve", "HEURISTIC_ABORT"),
            BranchResolution::Forget | BranchResolution::Unspecified => ("ForgetBranch", "FORGOTTEN"),
        };
        Audited {
            at: unix_millis(),
            by: &self.by,
            order,
            transaction_id: Some(&self.id.branch.transaction_id),
            xid: None,
            participants: std::slice::from_ref(&self.database),
            before: &format!("{}: {}", self.id, word(state)),
            after,
        }
        .encode()
    }
}
