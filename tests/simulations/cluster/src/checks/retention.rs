//! Checks the retention of outcomes (S6, section 6).
//!
//! The retention mark is durable before any outcome is removed, never falls, and stays a minimum distance behind now.
//! No retained outcome is reported as EXPIRED. No call is refused for lack of room if moving the mark would make room.

use super::*;

/// How far the mark stays behind now when it jumps, in addition to the longest deadline.
const MARGIN_MS: Millis = 60_000;

#[derive(Default)]
pub(super) struct Retention {
    /// The highest RETAINED of the present log that is durable.
    durable: UnixMillis,
    /// Attempts whose END is durable.
    ended: BTreeSet<Xid>,
}

impl Retention {
    pub(super) fn see(&mut self, history: &History, seen: &Seen<'_>) -> Result<()> {
        match *seen {
            Seen::Appended(&Record::Retained(since)) => self.appended(history, since)?,
            Seen::Forced(&Record::Retained(since)) => self.durable = self.durable.max(since),
            Seen::Forced(&Record::End(xid)) => drop(self.ended.insert(xid)),
            Seen::TailLost { .. } | Seen::DiskLost(Node::Coordinator) => self.durable = 0,
            Seen::Expired(since) => ensure!(since <= self.durable, "the mark {since} is not durable"),
            Seen::Told(view) if view.outcome == OutcomeKind::Expired => self.told_expired(history, view)?,
            Seen::Refused(Refusal::Exhausted { bound, .. }) if *bound == "max_retained_outcomes" => {
                self.refused(history)?
            }
            _ => {}
        }
        Ok(())
    }

    fn appended(&self, history: &History, since: UnixMillis) -> Result<()> {
        if since < self.durable {
            bail!("the mark falls from {} to {since}", self.durable);
        }
        let (limits, moment) = (&history.limits, history.moment);
        let away = limits.retention_ms.min(limits.max_deadline_ms + MARGIN_MS);
        if since + away > moment.monotonic {
            bail!("the mark moves to {since}, and it is {} now", moment.monotonic);
        }
        Ok(())
    }

    /// The durable outcomes of the present log, with whether they are finished.
    fn outcomes(history: &History) -> impl Iterator<Item = (&Xid, &Outcome, bool)> {
        let commits = history.commits.iter();
        let commits = commits.map(|(xid, outcome)| (xid, &**outcome, history.ended.contains(xid)));
        let all = commits.chain(
            history
                .aborts
                .iter()
                .map(|(xid, outcome)| (xid, &**outcome, true)),
        );
        let known = |xid: &Xid| history.lineage() == Some(xid.lineage) && !history.is_unreadable(*xid);
        all.filter(move |(xid, ..)| known(xid))
    }

    fn told_expired(&self, history: &History, view: &View) -> Result<()> {
        let of_it = |outcome: &Outcome| outcome.transaction_id == view.transaction_id;
        let kept = |outcome: &Outcome, ended: bool| !ended || outcome.retained_by() >= self.durable;
        let mut outcomes = Self::outcomes(history);
        match outcomes.find(|(_, outcome, ended)| of_it(outcome) && kept(outcome, *ended)) {
            Some((xid, ..)) => bail!("{} is told EXPIRED, and it is retained", history.shown(*xid)),
            None => Ok(()),
        }
    }

    /// Checks that the bound is filled by outcomes that a jump of the mark could not remove: unfinished or recent ones.
    fn refused(&self, history: &History) -> Result<()> {
        let (limits, moment) = (&history.limits, history.moment);
        let now = moment.monotonic.min(moment.wall);
        let latest = now.saturating_sub(limits.max_deadline_ms + MARGIN_MS);
        let young = |outcome: &Outcome| (outcome.retained_by() / 1_000 + 1) * 1_000 > latest;
        // An attempt decided by hand is unfinished until its heuristic is forgotten.
        let open = |xid: Xid, outcome: &Outcome| {
            outcome.aborted.is_none() && !self.ended.contains(&xid) || history.by_hand(xid)
        };
        let kept = Self::outcomes(history).filter(|(xid, outcome, _)| open(**xid, outcome) || young(outcome));
        // An outcome that a heuristic reopened also stays in the archive, so it counts twice.
        let twice = Self::outcomes(history).filter(|(xid, ..)| history.by_hand(**xid));
        let kept = (kept.count() + twice.count() + moment.under_way) as u64;
        if kept < limits.max_retained_outcomes {
            bail!(
                "a call is refused for want of room, and only {kept} of {} outcomes must be kept",
                limits.max_retained_outcomes
            );
        }
        Ok(())
    }
}
