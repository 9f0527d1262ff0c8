//! Runs the production ledger core on a simulated disk as a participant's resource. A call completes when its record is
//! durable (RC1).

use covenant_fault::CrashPoint;
use covenant_ledger::OpenSpec;
use covenant_ledger::simulated::{Shown, SimulatedLedger};
use covenant_rules::Lsn;
use covenant_rules::participant::Event;

use crate::cluster::{Cluster, Task};
use crate::node::Node;
use crate::participant::Call;
use crate::seen::Seen;

impl Cluster {
    /// Calls the resource. Its in-memory decision and its appends happen at once (RC8).
    pub(crate) fn resource_call(&mut self, who: usize, call: Call) {
        let at = self.participants[who].clock.wall_ms(self.now);
        let forced = self.participants[who].disk.forced;
        let Some(process) = &mut self.participants[who].process else {
            return;
        };
        process.called = true;
        let ledger = &mut process.ledger;
        let done: Result<(Option<Lsn>, Event), _> = match call.clone() {
            Call::Prepare(branch) => ledger
                .vote(&branch, at)
                .map(|(vote, lsn)| (Some(lsn), Event::Prepared(branch.xid, vote))),
            Call::Commit(xid) => ledger
                .commit(xid, at)
                .map(|lsn| (Some(lsn), Event::Committed(xid))),
            Call::Abort(xid) if xid.presumes_commit() => ledger
                .abort_durably(xid)
                .map(|lsn| (Some(lsn), Event::Aborted(xid))),
            Call::Abort(xid) => ledger.abort(xid).map(|()| (None, Event::Aborted(xid))),
            Call::Resolve(xid, what, by) => ledger
                .resolve(xid, what, by, at)
                .map(|lsn| (Some(lsn), Event::Resolved(xid))),
            Call::Forget(xid) => ledger.forget(xid).map(|lsn| (Some(lsn), Event::Forgotten(xid))),
            Call::ForgetByHand(xid, by) => ledger
                .forget_by_hand(xid, &by, at)
                .map(|lsn| (Some(lsn), Event::Forgotten(xid))),
        };
        let node = Node::Participant(who);
        match done {
            Ok((Some(lsn), event)) if lsn > forced => process.waiting.push((lsn, event)),
            Ok((_, event)) => self.timer(node, 0, Task::Complete(who, event)),
            Err(error) => {
                trace!(self, node, "its resource says: {error}");
                self.timer(node, 200_000, Task::CallAgain(who, call));
            }
        }
        self.write_appended(who);
    }

    /// Moves the ledger's new records to the disk.
    pub(crate) fn write_appended(&mut self, who: usize) {
        let node = Node::Participant(who);
        let Some(process) = &mut self.participants[who].process else {
            return;
        };
        let (lineage, records) = (process.lineage, process.ledger.take_appended());
        for record in records {
            let disk = &mut self.participants[who].disk;
            let lsn = disk.append(record.clone());
            if record.is_forced() {
                disk.wanted = lsn;
            } else {
                self.lazy_append(node);
            }
            trace!(self, node, "appends {}", self.history.stored(&record));
            self.see(&Seen::Wrote(who, lineage, record.shown()));
            let point = match record.shown() {
                Shown::Prepared(..) => CrashPoint::PPreparedAppended,
                Shown::Committed(..) => CrashPoint::PCommittedAppended,
                Shown::Aborted(_) => CrashPoint::PAbortedAppended,
                _ => continue,
            };
            if self.reach(node, point) {
                return;
            }
        }
    }

    pub(crate) fn participant_forced(&mut self, who: usize) {
        let node = Node::Participant(who);
        if std::mem::take(&mut self.participants[who].fail_force) {
            self.force_failed(node);
            return;
        }
        let forced = self.participants[who].disk.end_force();
        let upto = *forced.end();
        let id = self.running(node);
        let mut points = Vec::new();
        for lsn in forced {
            let record = self.participants[who].disk.get(lsn).cloned();
            let Some((record, lineage)) = record.zip(self.lineage_of(who)) else {
                continue;
            };
            trace!(self, node, "forced {}", self.history.stored(&record));
            self.see(&Seen::WroteDurably(lineage, record.shown()));
            points.push(match record.shown() {
                Shown::Prepared(..) => CrashPoint::PPreparedForced,
                Shown::Committed(..) => CrashPoint::PCommittedForced,
                Shown::ByHand(..) => CrashPoint::PHeuristicForced,
                Shown::Forgotten(_) => CrashPoint::PForgottenForced,
                _ => continue,
            });
        }
        for point in points {
            self.reach(node, point);
        }
        if self.running(node) != id {
            return;
        }
        self.complete(who, upto);
        self.force_if_wanted(node);
    }

    /// Completes the calls whose records are durable, in random order.
    fn complete(&mut self, who: usize, upto: Lsn) {
        let Some(process) = &mut self.participants[who].process else {
            return;
        };
        let recovered = process.recovered.take_if(|(_, start)| *start <= upto);
        let mut done: Vec<Event> = process
            .waiting
            .extract_if(.., |(lsn, _)| *lsn <= upto)
            .map(|(_, event)| event)
            .collect();
        self.rng.shuffle(&mut done);
        for event in done {
            self.timer(Node::Participant(who), 0, Task::Complete(who, event));
        }
        if let Some((recovered, _)) = recovered {
            self.participant_started(who, recovered);
        }
    }

    pub(crate) fn open_accounts(&self, ledger: &mut SimulatedLedger, at: u64) -> Option<Lsn> {
        let mut last = None;
        for (number, opening) in self.setup.accounts.iter().enumerate() {
            let spec: OpenSpec = format!("a{number}={opening}:THB").parse().expect("an account");
            last = ledger.open_account(&spec, at).expect("it opens").or(last);
        }
        last
    }
}
