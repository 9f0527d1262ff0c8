//! Describes what the database holds, for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use covenant_agent::xa::XaId;
use covenant_agent::{BranchId, Finding};
use covenant_client::to_timestamp;
use covenant_proto::v1::{self, AgentReport, DatabaseBranchState as State};
use covenant_rules::{Lineage, Name, UnixMillis};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::servers::prepared::Prepared;
use crate::stored::tables::Tables;

/// The most branches in one report, and the most lost branches that are remembered.
const MAX_REPORTED: usize = 1_000;

/// The longest text of a report, in bytes.
const MAX_TEXT_BYTES: usize = 512;

/// How long a panic is shown. The next session may begin within milliseconds.
const PANIC_SHOWN: Duration = Duration::from_secs(60);

const WAITING: &str = "it waits for its transaction's decision, or for its deadline";
const STUCK: &str = "the agent cannot ask about it or cannot finish it, and keeps trying; its log says why";
const MISMATCH: &str = "it was committed manually, although its transaction aborted or left it out";
const FOREIGN: &str = "it belongs to another coordinator or another agent, and this one never touches it";

/// Builds the reports. It outlives the sessions.
pub(crate) struct Reporter {
    name: Name,
    pub(crate) server: String,
    /// Committed branches that were gone without a proof. The database has no trace of them, so a restart forgets them.
    lost: BTreeSet<XaId>,
    /// When each prepared transaction of another program was first seen.
    others: BTreeMap<String, UnixMillis>,
    /// What is wrong although the agent has a session.
    problem: String,
    last_panic: Option<(Instant, String)>,
    reports: watch::Sender<Option<AgentReport>>,
}

/// What a sweep saw.
pub(crate) struct Survey<'a> {
    pub(crate) tables: Tables,
    /// The logs from whose backups the coordinator's was restored. Their branches count as the agent's own.
    pub(crate) former: &'a [Lineage],
    pub(crate) now: UnixMillis,
    pub(crate) prepared: &'a [Prepared],
    /// The branches that need an operator, and why.
    pub(crate) findings: &'a BTreeMap<BranchId, Finding>,
}

impl Reporter {
    pub(crate) fn new(name: Name) -> (Self, watch::Receiver<Option<AgentReport>>) {
        let (reports, receiver) = watch::channel(None);
        let reporter = Self {
            name,
            server: String::new(),
            lost: BTreeSet::new(),
            others: BTreeMap::new(),
            problem: String::new(),
            last_panic: None,
            reports,
        };
        (reporter, receiver)
    }

    /// Whether there is a report, and it shows no branch and no problem.
    pub(crate) fn is_blank(&self) -> bool {
        self.problem.is_empty()
            && self
                .reports
                .borrow()
                .as_ref()
                .is_some_and(|last| last.branches.is_empty())
    }

    pub(crate) fn note_lost(&mut self, id: XaId) {
        tracing::error!(code = "BRANCH_LOST", xa_id = %id, "a committed branch is gone without a proof");
        if self.lost.len() < MAX_REPORTED {
            self.lost.insert(id);
        }
    }

    /// Stops showing a lost branch, because an operator has dealt with it.
    pub(crate) fn forget(&mut self, id: &XaId) {
        self.lost.remove(id);
    }

    pub(crate) fn note_panic(&mut self, text: String) {
        self.last_panic = Some((Instant::now(), text));
    }

    /// Sets what is wrong during a session. It reports a change at once, because the next sweep may hang on that very
    /// problem.
    pub(crate) fn show_problem(&mut self, problem: Option<String>) {
        let panic = self
            .last_panic
            .as_ref()
            .filter(|(at, _)| at.elapsed() < PANIC_SHOWN);
        let problem = problem.or_else(|| Some(panic?.1.clone())).unwrap_or_default();
        if problem == self.problem {
            return;
        }
        match &*problem {
            "" => tracing::info!("the database has no problem any more"),
            problem => {
                tracing::error!(code = "DATABASE_UNAVAILABLE", "{problem}");
                self.without_survey(Some((problem, v1::Outage::Server)));
            }
        }
        self.problem = problem;
    }

    /// Reports a problem together with the branches that the agent saw last. `None` withdraws the whole report.
    pub(crate) fn without_survey(&self, problem: Option<(&str, v1::Outage)>) {
        self.reports.send_modify(|report| {
            let mut last = report.take().unwrap_or_default();
            *report = problem.map(|(problem, outage)| {
                let database = last.database.get_or_insert_default();
                (database.name, database.server) = (self.name.to_string(), self.server.clone());
                database.problem = shortened(problem);
                database.set_outage(outage);
                last
            });
        });
    }

    /// Replaces the report by this sweep's. If there are too many branches, those that need an operator are kept.
    pub(crate) fn report(&mut self, survey: &Survey<'_>) {
        let mut branches = self.branches(survey);
        let count = |is: fn(State) -> bool| branches.iter().filter(|one| is(one.state())).count() as u64;
        let is_own = |one: &&Prepared| matches!(one, Prepared::Branch(id) if survey.is_ours(id));
        let database = v1::Database {
            name: self.name.to_string(),
            server: self.server.clone(),
            problem: shortened(&self.problem),
            outage: if self.problem.is_empty() {
                v1::Outage::Unspecified
            } else {
                v1::Outage::Server
            }
            .into(),
            prepared: survey.prepared.iter().filter(is_own).count() as u64,
            findings: count(needs_operator),
            foreign: count(|state| state == State::Foreign),
            ..v1::Database::default()
        };
        branches.sort_by_key(|one| (!needs_operator(one.state()), one.since.map(|since| since.seconds)));
        branches.truncate(MAX_REPORTED);
        let database = Some(database);
        self.reports
            .send_replace(Some(AgentReport { database, branches }));
    }

    fn branches(&mut self, survey: &Survey<'_>) -> Vec<v1::DatabaseBranch> {
        let (mut shown, mut others) = (BTreeMap::new(), BTreeMap::new());
        for prepared in survey.prepared {
            match prepared {
                Prepared::Other(id) => {
                    others.insert(id.clone(), *self.others.get(id).unwrap_or(&survey.now));
                }
                Prepared::Branch(id) if survey.is_ours(id) => {
                    shown.insert(id.clone(), explain(survey.findings.get(&id.branch), true));
                }
                // MySQL lists the branches of the server's other schemas too. Their own agents show them.
                Prepared::Branch(id)
                    if id.branch.log == survey.tables.log && id.branch.deadline >= survey.now => {}
                Prepared::Branch(id) => {
                    shown.insert(id.clone(), explain(Some(&Finding::Foreign), true));
                }
            }
        }
        for (branch, finding) in survey
            .findings
            .iter()
            .filter(|(_, finding)| **finding != Finding::Foreign)
        {
            let (branch, tag) = (branch.clone(), survey.tables.tag);
            shown
                .entry(XaId { branch, tag })
                .or_insert_with(|| explain(Some(finding), false));
        }
        // A branch that is prepared again, as after a restart of MariaDB, is committed by the sweep.
        self.lost.retain(|id| !shown.contains_key(id));
        let lost = "its transaction committed, but this branch was rolled back manually or lost";
        shown.extend(self.lost.iter().map(|id| (id.clone(), (State::Lost, lost))));
        self.others = others;
        let branch = |(id, (state, detail)): (XaId, (State, &str))| v1::DatabaseBranch {
            database: self.name.to_string(),
            xa_id: id.to_string(),
            transaction_id: id.branch.transaction_id.as_str().into(),
            state: state.into(),
            since: Some(to_timestamp(id.branch.created)),
            deadline: Some(to_timestamp(id.branch.deadline)),
            detail: detail.into(),
        };
        let other = |(id, since): (&String, &UnixMillis)| v1::DatabaseBranch {
            database: self.name.to_string(),
            xa_id: shortened(id),
            state: State::Foreign.into(),
            since: Some(to_timestamp(*since)),
            detail: "another program prepared it, and Covenant never touches it".into(),
            ..v1::DatabaseBranch::default()
        };
        let others = self.others.iter().map(other);
        shown.into_iter().map(branch).chain(others).collect()
    }
}

impl Survey<'_> {
    fn is_ours(&self, id: &XaId) -> bool {
        id.tag == self.tables.tag
            && (id.branch.log == self.tables.log || self.former.contains(&id.branch.log))
    }
}

fn needs_operator(state: State) -> bool {
    !matches!(state, State::Prepared | State::Foreign)
}

fn explain(finding: Option<&Finding>, is_prepared: bool) -> (State, &'static str) {
    match finding {
        None => (State::Prepared, WAITING),
        Some(Finding::Stuck) => (State::Stuck, STUCK),
        Some(Finding::Mismatch) => (State::Mismatch, MISMATCH),
        Some(Finding::Foreign) => (State::Foreign, FOREIGN),
        Some(Finding::Undecided(why)) if is_prepared => (State::Undecided, why.explanation()),
        Some(Finding::Undecided(why)) => (State::Unexplained, why.explanation()),
    }
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}
