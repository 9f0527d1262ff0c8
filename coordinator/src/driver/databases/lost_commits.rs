//! Connects the loop to the list of losses, and keeps a lost key from being used again (A15, A16).

use covenant_agent::xa::{Tag, XaId};
use covenant_losses::{self as losses, Loss, LossRecord, LostKey};
use covenant_rules::coordinator::Execute;
use covenant_rules::{AbortReason, Floor, Heuristic, Name, NoReason, UnixMillis, Xid, is_branch_list};
use tonic::{Code, Status};

use crate::clock::unix_millis;
use crate::databases::{Report, State};
use crate::driver::{Driver, TOO_LONG_MS};
use crate::refusal;

/// How long after its deadline a coordinator that works has certainly ended a branch.
pub(crate) const SWEEP_GRACE_MS: UnixMillis = 5_000;

const KEY_LOST: &str = "KEY_LOST";

impl Driver {
    /// Appends a change of the list, with its entry for the audit if an operator settles the loss.
    pub(crate) fn change_loss(&mut self, mut record: LossRecord, audit: Option<Vec<u8>>) {
        let lsn = self.machine.reserve_lsn();
        if audit.is_some() {
            record.settled_at = lsn;
        }
        self.feed.change_loss(lsn, record, &mut self.storage.records);
        if let Some(entry) = audit {
            self.storage.records.keep(entry);
        }
    }

    /// The hazards of databases that no operator has forgotten, each with its attempt.
    pub(crate) fn hazards(&self) -> impl Iterator<Item = (Xid, Loss)> {
        let all = self.machine.durable_state().heuristics.iter();
        let open = all.filter(|(_, entry)| entry.what == Heuristic::Hazard && entry.forget.is_none());
        open.filter_map(|((xid, name), _)| {
            let view = self.machine.view_of_attempt(*xid)?;
            let own = view.branches.iter().find(|one| one.participant == *name)?;
            let hazard = is_branch_list(own.operation.0.as_deref()?);
            hazard.then(|| {
                let loss = losses::of_view(&view, name);
                (*xid, Loss { hazard, ..loss })
            })
        })
    }

    /// If outcomes above this mark may have expired or belong to an earlier log, the time since which none is missing.
    pub(crate) fn known_since(&self, mark: Floor) -> Option<UnixMillis> {
        let archive = &self.transactions.archive;
        let oldest = archive
            .attempts(self.machine.lineage(), Floor::default(), None)
            .next();
        losses::known_since(&self.machine, mark, oldest, archive.bounds().0 > 0)
    }

    /// Refuses a new transaction whose key an earlier one has used.
    pub(crate) fn claim_keys(&mut self, execute: &Execute) -> Result<(), Status> {
        let claimed = (self.databases.claims).claim(&self.machine, &self.feed.losses, execute);
        claimed.map_err(|LostKey { database, earlier }| {
            // After an early answer the application may have deleted the key. Only the proof tells that from a loss.
            if self.awaits_proof(&earlier, &database) {
                let why = format!("{database} has yet to confirm {earlier}, which used this key; send the request again");
                return refusal::new(Code::Unavailable, "KEY_UNCONFIRMED", why);
            }
            let lost = match earlier.contains('-') {
                true => format!("may have lost keys that cannot be named ({earlier}), so even a new key is refused"),
                false => format!("has lost its part of {earlier}, which may have used this key"),
            };
            let why = format!(
                "the database {database} {lost}, and this call \
                 ran nothing. The key can be used again when an operator has settled that with `covenant reconcile`"
            );
            refusal::new(Code::FailedPrecondition, KEY_LOST, why)
        })
    }

    /// Aborts the transaction that claimed this loss's key again before the loss was known.
    pub(crate) fn abort_second_claim(&mut self, database: &Name, loss: &Loss) {
        if let Some(id) = self.databases.claims.second(&self.machine, database, loss) {
            // Its caller must learn of the loss, and only a NO can carry that code in the released formats.
            let why = "it has lost its part of an earlier transaction with this key, and an operator must settle that \
                       with `covenant reconcile`";
            let no = AbortReason::VoteNo(database.clone(), NoReason::new(KEY_LOST, why));
            drop(self.abort(id, None, no));
        }
    }

    /// Shows as UNDECIDED the branches that were prepared for this database under another log, if no coordinator seems to
    /// end them (A17). That log is lost, or its coordinator is down.
    pub(crate) fn expose_orphans(&self, name: &Name, report: &mut Report) {
        let (now, created) = (unix_millis(), losses::log_created(&self.machine));
        let is_orphan = |id: XaId| {
            let is_inherited = id.branch.created < created && id.branch.created + SWEEP_GRACE_MS < now;
            id.tag == Tag::of(name.as_str()) && (is_inherited || id.branch.deadline + TOO_LONG_MS < now)
        };
        let summary = &mut report.summary;
        for one in &mut report.branches {
            if one.state() == State::Foreign && XaId::parse(&one.xa_id).is_some_and(is_orphan) {
                one.set_state(State::Undecided);
                one.detail = "it belongs to another log, which is lost or whose coordinator is down".into();
                summary.foreign = summary.foreign.saturating_sub(1);
                summary.prepared = summary.prepared.saturating_add(1);
                summary.findings = summary.findings.saturating_add(1);
            }
        }
    }
}
