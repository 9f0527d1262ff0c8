//! Counts votes, decisions and alarms for the metrics. The driver owns the counters, so they need no lock.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_monitor::Histogram;
use covenant_rules::participant::{AlarmCode, Effect, Event};
use covenant_rules::{Millis, Participant, ToCoordinator, Vote, Xid, XidMap};

/// A participant's metrics since its start. All are counters, except those about branches in doubt.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Figures {
    /// YES votes, those that were sent again included.
    pub votes_yes: u64,
    /// NO votes.
    pub votes_no: u64,
    /// READ_ONLY votes.
    pub votes_read_only: u64,
    /// Branches committed on the coordinator's decision.
    pub commits: u64,
    /// Branches aborted on the coordinator's decision.
    pub aborts: u64,
    /// Branches that were decided by hand.
    pub by_hand: u64,
    /// Inquiries about branches in doubt.
    pub inquiries: u64,
    /// Alarms, by code.
    pub alarms: BTreeMap<AlarmCode, u64>,
    /// How long branches kept their holds, from YES to the decision, in milliseconds.
    pub held_ms: Histogram,
    /// Branches in doubt now.
    pub in_doubt: usize,
    /// How long the oldest branch has been in doubt, at most since this process started.
    pub oldest_in_doubt: Option<Duration>,
    /// The span exporter's counters; `None` if tracing is off.
    pub spans: Option<covenant_trace::Figures>,
}

pub(crate) struct Tally {
    figures: Figures,
    /// When each branch became in doubt; 0 for recovered branches.
    in_doubt: XidMap<Millis>,
}

impl Tally {
    pub(crate) fn new(machine: &Participant) -> Self {
        let figures = Figures {
            // Start every code at 0, or monitoring would miss the first alarm.
            alarms: AlarmCode::ALL.map(|code| (code, 0)).into(),
            ..Figures::default()
        };
        let mut in_doubt = XidMap::new();
        for doubt in machine.in_doubt() {
            in_doubt.insert(doubt.xid, 0);
        }
        Self { figures, in_doubt }
    }

    pub(crate) fn event(&mut self, now: Millis, event: &Event) {
        if let Event::Prepared(xid, Vote::Yes) = event {
            self.in_doubt.insert(*xid, now);
        }
    }

    pub(crate) fn effect(&mut self, now: Millis, effect: &Effect) {
        let figures = &mut self.figures;
        match effect {
            Effect::Send(ToCoordinator::Vote(_, vote)) => match vote {
                Vote::Yes => figures.votes_yes += 1,
                Vote::No(_) => figures.votes_no += 1,
                Vote::ReadOnly => figures.votes_read_only += 1,
            },
            Effect::Send(ToCoordinator::Inquire(_)) => figures.inquiries += 1,
            Effect::Commit(xid) => {
                figures.commits += 1;
                self.released(now, xid);
            }
            Effect::Abort(xid) => {
                figures.aborts += 1;
                self.released(now, xid);
            }
            Effect::Resolve { xid, .. } => {
                figures.by_hand += 1;
                self.released(now, xid);
            }
            Effect::Alarm(alarm) => *figures.alarms.entry(alarm.code).or_default() += 1,
            _ => {}
        }
    }

    fn released(&mut self, now: Millis, xid: &Xid) {
        if let Some(since) = self.in_doubt.remove(xid) {
            self.figures.held_ms.add(now.saturating_sub(*since));
        }
    }

    pub(crate) fn figures(&self, now: Millis) -> Figures {
        let oldest = self.in_doubt.values().min();
        Figures {
            in_doubt: self.in_doubt.len(),
            oldest_in_doubt: oldest.map(|since| Duration::from_millis(now.saturating_sub(*since))),
            ..self.figures.clone()
        }
    }
}
