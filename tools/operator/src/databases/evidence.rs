//! Asks all databases what they know about transactions whose decision is lost, and weighs a command against that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use covenant_client::v1::{DatabaseBranch, DatabaseBranchState as State, DatabaseEvidence};
use covenant_client::{Client, Error};
use covenant_kit::exit::{Exit, Failure};

use super::manual::{Row, is_of_root};
use crate::branches::Action;

/// The coordinator waits 10 s for an agent.
const ASK_TIMEOUT: Duration = Duration::from_secs(20);

/// The databases' answers.
pub struct Evidence(pub(super) Vec<DatabaseEvidence>);

impl Evidence {
    /// Asks about the transactions of those branches that are UNDECIDED. Without any, it makes no call.
    pub async fn ask(
        client: &Client,
        branches: impl Iterator<Item = &DatabaseBranch>,
    ) -> Result<Self, Error> {
        let undecided = branches.filter(|one| one.state() == State::Undecided);
        let asked = BTreeMap::from_iter(undecided.map(|one| (&one.transaction_id, one.xa_id.clone())));
        let xa_ids = Vec::from_iter(asked.into_values());
        Ok(Self(
            client.operators().ask_databases(&xa_ids, ASK_TIMEOUT).await?,
        ))
    }

    /// The transaction's key, and the database that has it.
    pub fn key(&self, id: &str) -> Option<(&str, &str)> {
        self.0.iter().find_map(|one| {
            let used = one.keys.iter().find(|used| used.transaction_id == id)?;
            Some((&*used.key, &*one.database))
        })
    }

    /// The databases in which a proof or a key shows that the transaction has committed.
    pub fn committed_in(&self, id: &str) -> BTreeSet<&str> {
        let has = |one: &&DatabaseEvidence| {
            one.proven.iter().any(|proven| proven == id)
                || one.keys.iter().any(|used| used.transaction_id == id)
        };
        self.0.iter().filter(has).map(|one| &*one.database).collect()
    }

    /// Who could not be asked, and why.
    fn silence(&self) -> Option<String> {
        let silent = self.0.iter().filter(|one| !one.problem.is_empty());
        let silent =
            BTreeSet::from_iter(silent.map(|one| format!("{} was not asked: {}", one.database, one.problem)));
        match self.0.is_empty() {
            true => Some("no database was asked".to_owned()),
            false => (!silent.is_empty()).then(|| Vec::from_iter(silent).join("; ")),
        }
    }

    /// What is known about a transaction, as a sentence.
    pub fn describe(&self, id: &str) -> String {
        let committed = Vec::from_iter(self.committed_in(id)).join(", ");
        match (self.key(id), self.silence()) {
            (Some((key, database)), _) => {
                format!("it committed in {committed}, and {database} has its key {key:?}")
            }
            _ if !committed.is_empty() => format!("it committed in {committed}, as its proof shows"),
            (_, Some(silence)) => format!("no proof or key was found, but {silence}"),
            (_, None) => "no database has a proof or a key of it".to_owned(),
        }
    }

    /// The same for the transaction of a branch, if the databases were asked about that.
    pub fn about(&self, branch: &DatabaseBranch) -> Option<String> {
        (branch.state() == State::Undecided).then(|| self.describe(&branch.transaction_id))
    }

    /// Refuses a planned command that contradicts the evidence, and warns where that cannot tell. `names` are the ids
    /// and XA ids that the operator gave, and are empty for a filter.
    pub fn weigh(&self, row: &mut Row, action: Action, names: &[String]) {
        let (branch, id) = (&row.branch, &row.branch.transaction_id);
        if branch.state() != State::Undecided || row.result.is_some() {
            return;
        }
        let refused = |code, why: String| Some(Err(Failure::new(Exit::WrongState, code, why)));
        let (has_committed, known) = (!self.committed_in(id).is_empty(), self.describe(id));
        let warning = match action {
            Action::Abort if has_committed && is_of_root(branch) => {
                let why = format!("{known}, and every commit includes this branch; commit it");
                return row.result = refused("PEERS_DISAGREE", why);
            }
            Action::Abort if has_committed && !names.contains(&branch.xa_id) => {
                let why =
                    format!("{known}; if the commit left this branch out, name the branch by its XA id");
                return row.result = refused("PEERS_DISAGREE", why);
            }
            Action::Abort if has_committed => {
                "the transaction has committed, so abort only a branch that it left out"
            }
            Action::Abort | Action::Commit
                if !has_committed && names.is_empty() && self.silence().is_some() =>
            {
                let why = format!("{known}; name the transaction, or try again if that database comes back");
                return row.result = refused("PARTICIPANT_SILENT", why);
            }
            Action::Abort => {
                "the databases cannot rule out a commit: check that no ledger has the transaction, that none of its \
                 events was delivered, and that its caller was not told that it committed"
            }
            Action::Commit if !has_committed && names.is_empty() => {
                let why = format!("{known}; abort it or, if you know that it committed, name it");
                return row.result = refused("NO_EVIDENCE", why);
            }
            Action::Commit if !has_committed => {
                "nothing shows that the transaction committed: unless all its branches are still prepared, this applies \
                 only a part of it"
            }
            Action::Commit | Action::Forget => return,
        };
        let earlier = row.warning.take().map(|earlier| earlier + "; also, ");
        row.warning = Some(earlier.unwrap_or_default() + warning);
    }
}
