//! Finds what stops commits or keeps locks in the applications' databases.

use std::collections::BTreeMap;

use covenant_rules::{Millis, Name, TransactionId, UnixMillis};
use tokio::time::Instant;

use super::Needs;
use crate::databases::Outage;
use crate::databases::{self, DatabaseBranch, State};
use crate::driver::Driver;

/// The most needs of each code that are listed for databases, so that they leave room for the others.
const MAX_DATABASE_NEEDS: usize = 10;

/// How long an agent may be away, and a branch prepared after its deadline. A restart or a sweep takes less.
const GRACE_MS: Millis = 8_000;

impl Needs {
    pub(super) fn of_databases(&mut self, driver: &Driver, now: UnixMillis, too_long_ms: Millis) {
        for (name, report) in driver.databases.agents.reports_from(None) {
            let (is_connected, resource) =
                (driver.roster().is_attended(name), driver.roster().resource(name));
            if let Some((age, address)) = driver.roster().unscanned(name)
                && age.as_millis() > too_long_ms.max(GRACE_MS).into()
            {
                let detail = || match address.filter(|_| is_connected) {
                    Some(address) => format!(
                        "no replica has scanned the resource manager at {} for {} s, and the scans under this name \
                         reach another address. Start its application, and give each resource manager its own name",
                        if address.is_empty() {
                            "an unknown address"
                        } else {
                            address
                        },
                        age.as_secs()
                    ),
                    None => format!(
                        "no replica has scanned this XA resource for {} s, so its prepared branches stay as they are. \
                         Start the application before their outcomes expire",
                        age.as_secs()
                    ),
                };
                self.add_of_database("RESOURCE_NOT_SCANNED", detail, name, "");
            }
            if let Some(problem) = driver.roster().database_problem(name) {
                let detail = || match is_connected || resource.is_some() {
                    true => problem.to_owned(),
                    false => format!("its agent cannot work: {problem}"),
                };
                let reported = driver
                    .databases
                    .agents
                    .report(name)
                    .filter(|one| !one.summary.problem.is_empty());
                self.add_outage(
                    reported.map_or(Outage::Server, |one| one.summary.outage()),
                    detail,
                    name,
                );
            }
            for why in driver.operators.tally.failures.of_clients(name, Instant::now()) {
                self.add_of_database("CLIENT_FAILING", || why.to_owned(), name, "");
            }
            // An agent without a session shows the branches that it saw last.
            let late_from = now.saturating_sub(GRACE_MS.min(too_long_ms));
            for one in report
                .branches
                .iter()
                .filter(|one| is_connected || one.state() != State::Prepared)
            {
                self.of_branch(name, one, late_from);
            }
        }
        for (name, since) in &driver.sessions.disconnected {
            let is_silent = match driver.databases.agents.report(name) {
                Some(report) => report.summary.problem.is_empty(),
                None => driver.databases.agents.used.contains(name),
            };
            if is_silent && now.saturating_sub(*since) > GRACE_MS {
                let detail = || {
                    "its agent is not connected, so no transaction can commit in it; start the agent".into()
                };
                self.add_outage(Outage::Server, detail, name);
            }
        }
    }

    pub(super) fn of_standbys(&mut self, driver: &Driver) {
        let leadership = driver.lifecycle.leadership.iter();
        for lacked in leadership.flat_map(|one| one.member().lacked_databases()) {
            let detail = || {
                format!(
                    "the standby {} could not commit in it: {}",
                    lacked.standby, lacked.problem
                )
            };
            if let Ok(name) = Name::new(&lacked.database) {
                self.add_of_database("STANDBY_LACKS_DATABASE", detail, &name, "");
            }
        }
    }

    fn of_branch(&mut self, name: &Name, one: &DatabaseBranch, late_from: UnixMillis) {
        let deadline = databases::millis(one.deadline);
        let (code, what) = match one.state() {
            State::Undecided => ("BRANCH_UNDECIDED", "is prepared, and the decision is not known"),
            State::Unexplained => ("BRANCH_UNDECIDED", "is committed, and the decision is not known"),
            State::Stuck if deadline.is_none_or(|at| at < late_from) => {
                ("BRANCH_STUCK", "cannot be finished")
            }
            State::Prepared if deadline.is_some_and(|at| at < late_from) => {
                ("BRANCH_STUCK", "keeps its locks after its deadline")
            }
            State::Mismatch => (
                "BRANCH_COMMITTED_MANUALLY",
                "was committed manually, against the decision",
            ),
            State::Lost => ("BRANCH_LOST", "is gone, although its transaction committed"),
            State::Stuck | State::Prepared | State::Foreign | State::Unspecified => return,
        };
        let colon = if one.detail.is_empty() { "" } else { ": " };
        let detail = || {
            let id = one.xa_id.escape_debug();
            format!("its branch {id} {what}{colon}{}", one.detail)
        };
        self.add_of_database(code, detail, name, &one.transaction_id);
    }

    pub(super) fn of_losses(&mut self, driver: &Driver) {
        let mut counts = BTreeMap::<&str, (usize, bool)>::new();
        for loss in driver.feed.losses.open_from(std::ops::Bound::Unbounded) {
            let (count, is_certain) = counts.entry(&loss.database).or_default();
            (*count, *is_certain) = (*count + 1, *is_certain || loss.until.is_none());
        }
        for (database, (count, is_certain)) in counts {
            let Ok(name) = Name::new(database) else {
                let detail = "its databases have worked with another log, whose outcomes and events it lacks; check that \
                              it runs on the right data directory";
                self.add("LOG_REPLACED", detail, None, None);
                continue;
            };
            let lacks = if is_certain { "lacks" } else { "may lack" };
            let detail = format!(
                "it {lacks} transactions that committed (entries to settle: {count}); `covenant reconcile` lists them"
            );
            self.add_of_database("COMMITS_LOST", || detail.clone(), &name, "");
        }
    }

    fn add_outage(&mut self, outage: Outage, detail: impl Fn() -> String, name: &Name) {
        let before = self.listed.len();
        self.add_of_database("DATABASE_UNAVAILABLE", detail, name, "");
        if let Some(added) = self.listed.get_mut(before) {
            added.outage = outage;
        }
    }

    fn add_of_database(&mut self, code: &'static str, detail: impl Fn() -> String, name: &Name, id: &str) {
        match self.by_code.entry(code).or_default() {
            count if *count >= MAX_DATABASE_NEEDS => *count += 1,
            _ => self.add(code, &detail(), Some(name), TransactionId::new(id).ok().as_ref()),
        }
    }
}
