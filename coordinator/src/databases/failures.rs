//! Finds the databases and the clients whose transactions keep failing, from the agents' votes and the libraries' reports
//! (A20).
//!
//! Nothing here is stored, and no decision depends on it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use covenant_rules::{AbortReason, Name, Record};
use tokio::time::Instant;

/// Fewer failures than this are never shown. One may be a manual decision, or a broken connection.
const ENOUGH: usize = 3;

/// They are shown if the first and the last of them are younger than this, although other transactions commit.
const FREQUENT: [Duration; 2] = [Duration::from_secs(15), Duration::from_secs(5)];

/// The same if nothing has committed since the first, as in a database with little traffic.
const UNBROKEN: [Duration; 2] = [Duration::from_secs(600), Duration::from_secs(60)];

/// The most clients that are remembered for one database. A new one replaces the one that has been quiet the longest.
const MAX_CLIENTS: usize = 64;

#[derive(Default)]
pub(crate) struct Failures(BTreeMap<Name, OfDatabase>);

#[derive(Default)]
struct OfDatabase {
    /// Counts the commits since its first failure.
    commits: u64,
    /// A vote does not say which client has prepared the branch.
    votes: Recent,
    clients: BTreeMap<String, Recent>,
}

#[derive(Default)]
struct Recent {
    /// The time of each, and the count of commits then. The newest is first.
    failures: VecDeque<(Instant, u64)>,
    why: String,
}

impl Recent {
    fn add(&mut self, why: String, at: (Instant, u64)) {
        self.failures.push_front(at);
        self.failures.truncate(ENOUGH);
        self.why = why;
    }

    fn is_within(&self, limits: [Duration; 2], now: Instant) -> bool {
        let first = self.failures.get(ENOUGH - 1);
        first.is_some_and(|(at, _)| now - *at < limits[0] && now - self.failures[0].0 < limits[1])
    }

    fn is_unbroken(&self, commits: u64, now: Instant) -> bool {
        self.is_within(UNBROKEN, now) && self.failures[ENOUGH - 1].1 == commits
    }
}

impl Failures {
    pub(crate) fn record(&mut self, record: &Record) {
        match record {
            Record::Commit(outcome) if !self.0.is_empty() => {
                for branch in &outcome.branches {
                    if let Some(database) = self.0.get_mut(&branch.participant) {
                        database.commits += 1;
                    }
                }
            }
            Record::Abort(outcome) => {
                if let Some(AbortReason::VoteNo(name, no)) = &outcome.aborted {
                    self.vote(name, &no.code, Instant::now());
                }
            }
            _ => {}
        }
    }

    fn vote(&mut self, name: &Name, code: &str, now: Instant) {
        let why = match code {
            "BRANCH_MISSING" | "BRANCH_NOT_PREPARED" => {
                "does not find their branches; some may still be connected to another server, such as a former primary"
            }
            "BRANCH_NOT_ALLOWED" => {
                "may not finish their branches; make its login a member of the applications' role"
            }
            _ => return,
        };
        let database = self.0.entry(name.clone()).or_default();
        let why = format!("transactions abort because the agent {why}");
        database.votes.add(why, (now, database.commits));
    }

    /// Takes a library's report. The database must be known, which bounds the list.
    pub(crate) fn report(&mut self, name: &Name, client: &str, code: &str, now: Instant) {
        let meaning = match code {
            "LOGIN_REFUSED" => "the database refuses its login; correct its user or password",
            "DATABASE_UNREACHABLE" => "it gets no connection, or loses it",
            "WRONG_DATABASE" => "its pool leads to another database than the agent's",
            "SETUP" => "its login lacks a right on the agent's tables, or no branch can be prepared",
            "25006" | "1290" | "1792" | "1836" => {
                "it writes in a read-only transaction, or is connected to a read-only server such as a former primary"
            }
            _ => "the database lacks a resource for it, such as disk space or connections",
        };
        let OfDatabase { commits, clients, .. } = self.0.entry(name.clone()).or_default();
        let why = format!("the client {client} fails ({code}): {meaning}");
        clients
            .entry(client.to_owned())
            .or_default()
            .add(why, (now, *commits));
        let quietest = clients.iter().min_by_key(|(_, recent)| recent.failures[0]);
        if let Some((quietest, _)) = quietest.filter(|_| clients.len() > MAX_CLIENTS) {
            clients.remove(&quietest.clone());
        }
    }

    /// Forgets the votes of the agent's earlier sessions. It may have been the one that was connected to a former primary.
    pub(crate) fn note_session(&mut self, name: &Name) {
        if let Some(database) = self.0.get_mut(name) {
            database.votes = Recent::default();
        }
    }

    /// Keeps only the failures that the agent does not explain itself, so that they do not outlast an outage.
    pub(crate) fn retain(&mut self, is_unexplained: impl Fn(&Name) -> bool) {
        self.0.retain(|name, _| is_unexplained(name));
    }

    /// Why nothing commits in this database, if its agent has refused every recent transaction.
    pub(crate) fn of_database(&self, name: &Name, now: Instant) -> Option<&str> {
        let OfDatabase { commits, votes, .. } = self.0.get(name)?;
        votes.is_unbroken(*commits, now).then_some(&votes.why)
    }

    /// What fails for some of this database's clients. It says nothing about the others.
    pub(crate) fn of_clients(&self, name: &Name, now: Instant) -> impl Iterator<Item = &str> {
        self.0.get(name).into_iter().flat_map(move |database| {
            let votes = self.of_database(name, now).is_none().then_some(&database.votes);
            let is_shown =
                move |one: &&Recent| one.is_within(FREQUENT, now) || one.is_unbroken(database.commits, now);
            let all = votes.into_iter().chain(database.clients.values());
            all.filter(is_shown).map(|one| &*one.why)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a20_failures_are_shown_while_they_are_frequent_or_nothing_commits() {
        let (name, start) = (Name::new("orders").unwrap(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        for (seconds, has_committed, now, is_shown) in [
            (&[0, 1][..], false, 1, false),
            (&[0, 1, 2], true, 6, true),
            (&[0, 1, 2], true, 7, false),
            (&[0, 30, 60], true, 60, false),
            (&[0, 30, 60], false, 119, true),
            (&[0, 30, 60], false, 120, false),
            (&[0, 400, 800], false, 800, false),
        ] {
            let [mut reports, mut votes] = [Failures::default(), Failures::default()];
            for second in seconds {
                reports.report(&name, "a", "25006", at(*second));
                reports.report(&name, &format!("once-{second}"), "25006", at(*second));
                votes.vote(&name, "BRANCH_MISSING", at(*second));
            }
            let shown = [reports, votes].map(|mut failures| {
                failures.0.get_mut(&name).unwrap().commits += u64::from(has_committed);
                let is_down = failures.of_database(&name, at(now)).is_some();
                (is_down, failures.of_clients(&name, at(now)).count())
            });
            let of_votes = (is_shown && !has_committed, (is_shown && has_committed).into());
            assert_eq!(
                shown,
                [(false, is_shown.into()), of_votes],
                "{seconds:?} at {now}"
            );
        }
    }

    #[test]
    fn a20_an_agent_that_has_moved_leaves_its_votes_behind() {
        let (name, now, mut failures) = (Name::new("orders").unwrap(), Instant::now(), Failures::default());
        (0..ENOUGH).for_each(|_| failures.vote(&name, "BRANCH_MISSING", now));
        assert!(failures.of_database(&name, now).is_some());
        failures.note_session(&name);
        assert_eq!(
            failures
                .of_database(&name, now)
                .or(failures.of_clients(&name, now).next()),
            None
        );
    }

    #[test]
    fn clients_that_have_gone_make_room_for_one_that_keeps_failing() {
        let (name, start, mut failures) = (Name::new("orders").unwrap(), Instant::now(), Failures::default());
        let at = |ms| start + Duration::from_millis(ms);
        for ms in 0..200 {
            failures.report(&name, &ms.min(197).to_string(), "LOGIN_REFUSED", at(ms));
        }
        assert_eq!(failures.0[&name].clients.len(), MAX_CLIENTS);
        let shown = Vec::from_iter(failures.of_clients(&name, at(200)));
        assert!(
            matches!(shown[..], [one] if one.contains("client 197 ")),
            "{shown:?}"
        );
    }
}
