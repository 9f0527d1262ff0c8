//! Asks the other ledgers how the same attempts ended there, and says which decision agrees with them.

use std::collections::{HashMap, HashSet};

use covenant_client::{Error, Link};
use covenant_kit::ledger_client;
use covenant_proto::ledger::v1::{Attempt, Direction};
use covenant_proto::v1::{BranchState, LocalBranch, Xid};

use super::Action;
use crate::participant_client;

/// The maximum number of attempts in one ListEffects call.
const MAX_ATTEMPTS: usize = 256;

/// What one peer knows of an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum AtPeer {
    /// The attempt took effect at the peer.
    Committed,
    /// The peer aborted it manually, or committed another attempt of the same id.
    Aborted,
    /// The attempt is in doubt at the peer too.
    Prepared,
    /// The peer has no record: it aborted the attempt, never took part, or was restored from an older copy.
    NoTrace,
}

/// What a peer knows of each of these branches.
pub(super) async fn ask(peer: &Link, branches: &[&LocalBranch]) -> Result<Vec<AtPeer>, Error> {
    // Open branches are read before effects, so that one that commits in between is not missed.
    let open = participant_client::find(peer, |_| true).await?;
    let open: HashMap<_, _> = open.iter().map(|one| (one.xid, one.state())).collect();
    let mut found = Vec::new();
    for branches in branches.chunks(MAX_ATTEMPTS) {
        let attempts = branches.iter().map(|one| Attempt {
            xid: one.xid,
            transaction_id: one.transaction_id.clone(),
        });
        let size = MAX_ATTEMPTS as u32;
        let page = ledger_client::effects_page(peer, attempts.collect(), size, String::new()).await?;
        found.extend(branches.iter().map(|branch| {
            let mut effects = page.effects.iter();
            let effect = effects.find(|one| one.transaction_id == branch.transaction_id);
            match (effect.map(|one| one.xid == branch.xid), open.get(&branch.xid)) {
                (Some(true), _) | (_, Some(BranchState::HeuristicCommit)) => AtPeer::Committed,
                (Some(false), _) | (_, Some(BranchState::HeuristicAbort)) => AtPeer::Aborted,
                (None, Some(_)) => AtPeer::Prepared,
                _ if page.withheld.iter().any(|one| one.xid == branch.xid) => AtPeer::Aborted,
                (None, None) => AtPeer::NoTrace,
            }
        }));
    }
    Ok(found)
}

/// The prepared branches whose movements add up to 0 within this ledger. They need no other ledger, so a peer's
/// `NoTrace` proves nothing about them.
pub(super) async fn self_contained(link: &Link) -> Result<HashSet<Option<Xid>>, Error> {
    let holds = match ledger_client::holds(link).await {
        Err(Error::WrongServer { .. }) => Vec::new(),
        listed => listed?.items,
    };
    let mut sums = HashMap::<_, HashMap<_, i128>>::new();
    for hold in holds.into_iter().filter(|hold| !hold.account.starts_with('@')) {
        let sign = if hold.direction() == Direction::Debit {
            -1
        } else {
            1
        };
        let sum = sums.entry(hold.xid).or_default();
        *sum.entry(hold.currency).or_default() += sign * i128::from(hold.amount);
    }
    sums.retain(|_, sums| sums.values().all(|sum| *sum == 0));
    Ok(sums.into_keys().collect())
}

/// The decision to carry out, or a code and the reason why there is none. Without `wanted`, the peers decide.
pub(super) fn decide(
    peers: &[AtPeer],
    wanted: Option<Action>,
) -> Result<Action, (&'static str, &'static str)> {
    let (ended, why) = match (
        peers.contains(&AtPeer::Committed),
        peers.contains(&AtPeer::Aborted),
    ) {
        (true, true) => return Err(("PEERS_DISAGREE", "one peer committed it and another aborted it")),
        (true, false) => (Action::Commit, "a peer committed it"),
        (false, false) if peers.is_empty() || peers.contains(&AtPeer::Prepared) => {
            let why = "no peer knows how it ended: choose --commit or --abort";
            return wanted.ok_or(("PEERS_IN_DOUBT", why));
        }
        (false, false) if wanted.is_none() => {
            let why = "no peer has a record of it, but that does not prove that it aborted: choose --abort unless its caller was told COMMITTED";
            return Err(("PEERS_IN_DOUBT", why));
        }
        (false, _) => (Action::Abort, "the peers aborted it or have no record of it"),
    };
    match wanted {
        Some(wanted) if wanted != ended => Err(("PEERS_DISAGREE", why)),
        _ => Ok(ended),
    }
}

#[cfg(test)]
mod tests {
    use super::AtPeer::*;
    use super::*;

    #[test]
    fn no_decision_contradicts_a_peer_and_none_is_guessed() {
        let (commit, abort) = (Some(Action::Commit), Some(Action::Abort));
        for (peers, expected) in [
            ([Committed, NoTrace], [commit, commit, None]),
            ([Committed, Prepared], [commit, commit, None]),
            ([Committed, Aborted], [None, None, None]),
            ([Aborted, Prepared], [abort, None, abort]),
            ([NoTrace, NoTrace], [None, None, abort]),
            ([Prepared, NoTrace], [None, commit, abort]),
        ] {
            let decided = [None, commit, abort].map(|wanted| decide(&peers, wanted).ok());
            assert_eq!(decided, expected, "{peers:?}");
        }
    }
}
