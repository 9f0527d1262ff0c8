//! What operators see, as this command shows it: stable JSON shapes, and columns.

use covenant_client::{from_timestamp, unix_now};
use covenant_codec::ids;
use covenant_proto::{ledger::v1 as ledger, v1};
use serde::Serialize;

use crate::output::Table;
use crate::parse::age_text;
use crate::view::{TransactionView, branch_state, heuristic, or_none, state, strip, text, time};

/// One transaction in full.
#[derive(Serialize)]
pub(crate) struct DetailView {
    transaction: TransactionView,
    /// Names this state; an action on it takes it as `--etag`.
    etag: String,
    /// Who paused the repetition of COMMIT, and why; null: nobody.
    paused: Option<PausedView>,
    branches: Vec<WaitView>,
    timeline: Vec<MomentView>,
    /// Whether times before the first one are forgotten.
    timeline_is_partial: bool,
}

#[derive(Serialize)]
struct PausedView {
    by: String,
    why: String,
}

/// A branch and what it waits for.
#[derive(Serialize)]
struct WaitView {
    participant: String,
    state: String,
    heuristic: String,
    damage: Option<bool>,
    joined: bool,
    held_since: Option<String>,
    held_for_ms: Option<u64>,
    /// How often COMMIT was sent since the coordinator's start.
    attempts: u32,
    next_attempt: Option<String>,
    last_error: Option<ErrorView>,
}

#[derive(Serialize)]
struct ErrorView {
    code: String,
    message: String,
    time: Option<String>,
}

#[derive(Serialize)]
struct MomentView {
    time: Option<String>,
    what: String,
    participant: Option<String>,
}

impl DetailView {
    pub(crate) fn of(answer: &v1::DescribeTransactionResponse) -> Self {
        let transaction = answer.transaction.clone().unwrap_or_default();
        let branches = transaction.branches.iter().zip(&answer.waits);
        Self {
            transaction: TransactionView::of(&transaction),
            etag: answer.etag.clone(),
            paused: text(&answer.paused_by).map(|by| PausedView {
                by,
                why: answer.paused_why.clone(),
            }),
            branches: branches
                .map(|(branch, wait)| WaitView::of(branch, wait))
                .collect(),
            timeline: answer.timeline.iter().map(MomentView::of).collect(),
            timeline_is_partial: answer.timeline_is_partial,
        }
    }

    pub(crate) fn tables(&self, wide: bool) -> Vec<Table> {
        let mut tables = vec![TransactionView::table(
            std::slice::from_ref(&self.transaction),
            wide,
        )];
        if let Some(paused) = &self.paused {
            let mut table = Table::new(&["RETRIES-PAUSED-BY", "WHY"]);
            table.row(vec![paused.by.clone(), paused.why.clone()]);
            tables.push(table);
        }
        if !self.branches.is_empty() {
            tables.push(self.branch_table());
        }
        if !self.timeline.is_empty() || self.timeline_is_partial {
            tables.push(self.timeline_table());
        }
        tables
    }

    fn branch_table(&self) -> Table {
        let header = [
            "PARTICIPANT",
            "STATE",
            "HEURISTIC",
            "JOINED",
            "HELD-FOR",
            "ATTEMPTS",
            "NEXT-ATTEMPT",
            "LAST-ERROR",
        ];
        let mut table = Table::new(&header).right(&[4, 5]);
        for branch in &self.branches {
            let error = branch.last_error.as_ref();
            table.row(vec![
                branch.participant.clone(),
                branch.state.clone(),
                branch.heuristic.clone(),
                yes(branch.joined),
                branch.held_for_ms.map(age_text).unwrap_or_default(),
                branch.attempts.to_string(),
                or_none(branch.next_attempt.as_ref()),
                error
                    .map(|error| format!("{}: {}", error.code, error.message))
                    .unwrap_or_default(),
            ]);
        }
        table
    }

    fn timeline_table(&self) -> Table {
        let mut table = Table::new(&["TIME", "WHAT", "PARTICIPANT"]);
        if self.timeline_is_partial {
            let what =
                "earlier times are not kept: the coordinator started since, or 1,024 others ended since";
            table.row(vec![String::new(), what.to_owned(), String::new()]);
        }
        for moment in &self.timeline {
            table.row(vec![
                or_none(moment.time.as_ref()),
                moment.what.clone(),
                or_none(moment.participant.as_ref()),
            ]);
        }
        table
    }
}

impl WaitView {
    fn of(branch: &v1::BranchStatus, wait: &v1::BranchWait) -> Self {
        Self {
            participant: branch.participant.clone(),
            state: branch_state(branch.state),
            heuristic: heuristic(branch.heuristic),
            damage: branch.damage,
            joined: wait.joined,
            held_since: wait.held_since.as_ref().and_then(time),
            held_for_ms: wait.held_since.as_ref().and_then(age_ms),
            attempts: branch.deliveries,
            next_attempt: wait.next_attempt.as_ref().and_then(time),
            last_error: wait.last_error.as_ref().map(ErrorView::of),
        }
    }
}

impl ErrorView {
    fn of(error: &v1::ParticipantError) -> Self {
        Self {
            code: error.code.clone(),
            message: error.message.clone(),
            time: error.time.as_ref().and_then(time),
        }
    }
}

impl MomentView {
    fn of(moment: &v1::Moment) -> Self {
        Self {
            time: moment.time.as_ref().and_then(time),
            what: strip(moment.kind().as_str_name(), "MOMENT_KIND_").to_owned(),
            participant: text(&moment.participant),
        }
    }
}

/// A branch in doubt, as its coordinator sees it.
#[derive(Serialize)]
pub(crate) struct InDoubtView {
    participant: String,
    transaction_id: String,
    state: String,
    /// When the transaction was decided or, without a decision, first asked for.
    since: Option<String>,
    age_ms: Option<u64>,
    attempts: u32,
    xid: Option<String>,
}

impl InDoubtView {
    /// The branches in doubt of a transaction, of one participant if it is named.
    pub(crate) fn of(transaction: &v1::Transaction, participant: Option<&str>) -> Vec<Self> {
        let since = transaction.decided.as_ref().or(transaction.created.as_ref());
        let is_wanted = |branch: &&v1::BranchStatus| {
            let in_doubt = [v1::BranchState::Prepared, v1::BranchState::Committing];
            in_doubt.contains(&branch.state()) && participant.is_none_or(|name| name == branch.participant)
        };
        let view = |branch: &v1::BranchStatus| Self {
            participant: branch.participant.clone(),
            transaction_id: transaction.transaction_id.clone(),
            state: branch_state(branch.state),
            since: since.and_then(time),
            age_ms: since.and_then(age_ms),
            attempts: branch.deliveries,
            xid: transaction.xid.map(|xid| ids::from_xid(xid).to_string()),
        };
        transaction.branches.iter().filter(is_wanted).map(view).collect()
    }

    pub(crate) fn table(branches: &[Self], wide: bool) -> Table {
        let mut header = vec!["PARTICIPANT", "TRANSACTION", "STATE", "AGE", "ATTEMPTS"];
        if wide {
            header.extend(["SINCE", "XID"]);
        }
        let mut table = Table::new(&header).right(&[3, 4]);
        for branch in branches {
            let mut row = vec![
                branch.participant.clone(),
                branch.transaction_id.clone(),
                branch.state.clone(),
                branch.age_ms.map(age_text).unwrap_or_default(),
                branch.attempts.to_string(),
            ];
            if wide {
                row.extend([or_none(branch.since.as_ref()), or_none(branch.xid.as_ref())]);
            }
            table.row(row);
        }
        table
    }
}

/// A branch that waits, as its participant keeps it.
#[derive(Serialize)]
pub(crate) struct LocalBranchView {
    transaction_id: String,
    /// PREPARED: in doubt. HEURISTIC_COMMIT or HEURISTIC_ABORT: decided by hand, not forgotten.
    state: String,
    since: Option<String>,
    age_ms: Option<u64>,
    /// How often the coordinator was asked or told in this session; 0 once it has recorded a report, which is repeated seldom.
    attempts: u32,
    /// What it holds in a ledger; null if that is not known, as for a participant that is none.
    holds: Option<Vec<HoldView>>,
    xid: Option<String>,
    etag: String,
}

/// What a branch will do to an account of a ledger; amounts are in minor units.
#[derive(Serialize)]
struct HoldView {
    account: String,
    currency: String,
    /// Below 0 for a debit; 0 for an assertion.
    amount: i64,
}

impl HoldView {
    fn of(hold: &ledger::Hold) -> Self {
        let is_debit = hold.direction() == ledger::Direction::Debit;
        Self {
            account: hold.account.clone(),
            currency: hold.currency.clone(),
            amount: if is_debit { -hold.amount } else { hold.amount },
        }
    }
}

impl LocalBranchView {
    /// `holds` are its own at its ledger, if they are known.
    pub(crate) fn of(branch: &v1::LocalBranch, holds: Option<&[ledger::Hold]>) -> Self {
        let of_branch = |holds: &[ledger::Hold]| {
            // The other side of each movement is the ledger's own.
            let holds = holds.iter().filter(|hold| !hold.account.starts_with('@'));
            holds.map(HoldView::of).collect()
        };
        Self {
            holds: holds.map(of_branch),
            transaction_id: branch.transaction_id.clone(),
            state: branch_state(branch.state),
            since: branch.since.as_ref().and_then(time),
            age_ms: branch.since.as_ref().and_then(age_ms),
            attempts: branch.attempts,
            xid: branch.xid.map(|xid| ids::from_xid(xid).to_string()),
            etag: branch.etag.clone(),
        }
    }

    pub(crate) fn table(branches: &[Self], wide: bool) -> Table {
        let mut header = vec!["TRANSACTION", "STATE", "AGE", "ATTEMPTS", "HOLDS", "XID"];
        if wide {
            header.extend(["SINCE", "ETAG"]);
        }
        let mut table = Table::new(&header).right(&[2, 3]);
        for branch in branches {
            let mut row = vec![
                branch.transaction_id.clone(),
                branch.state.clone(),
                branch.age_ms.map(age_text).unwrap_or_default(),
                branch.attempts.to_string(),
                branch.holds_text(),
                or_none(branch.xid.as_ref()),
            ];
            if wide {
                row.extend([or_none(branch.since.as_ref()), branch.etag.clone()]);
            }
            table.row(row);
        }
        table
    }

    fn holds_text(&self) -> String {
        let holds = self.holds.iter().flatten();
        let text = |hold: &HoldView| format!("{} {:+} {}", hold.account, hold.amount, hold.currency);
        holds.map(text).collect::<Vec<_>>().join(", ")
    }
}

/// How a coordinator is.
#[derive(Serialize)]
pub(crate) struct StatusView {
    /// SERVING, SUSPECT or DRAINED.
    state: String,
    store: String,
    started: Option<String>,
    lineage: Option<String>,
    incarnation: Option<u64>,
    /// Transactions that are not finished, by state.
    transactions: std::collections::BTreeMap<String, u64>,
    in_doubt: u64,
    oldest_in_doubt: Option<String>,
    heuristics: u64,
    quarantined: u64,
    joined: u64,
    participants: u64,
    needs: Vec<NeedView>,
    total_needs: u64,
    /// Names this state; an order to the coordinator takes it as `--etag`.
    etag: String,
}

#[derive(Serialize)]
struct NeedView {
    code: String,
    detail: String,
    participant: Option<String>,
    transaction_id: Option<String>,
    /// The command to look closer.
    next: String,
}

impl StatusView {
    /// `endpoint` is the option that repeats where the coordinator is.
    pub(crate) fn of(answer: &v1::GetStatusResponse, endpoint: &str) -> Self {
        let counts = answer.counts.iter();
        let counts = counts.filter_map(|count| Some((state(count.state)?, count.count)));
        Self {
            state: strip(answer.state().as_str_name(), "SERVER_STATE_").to_owned(),
            store: answer.store.clone(),
            started: answer.started.as_ref().and_then(time),
            lineage: answer
                .lineage
                .map(|lineage| ids::from_lineage(lineage).to_string()),
            incarnation: answer.incarnation.map(|incarnation| incarnation.counter),
            transactions: counts.collect(),
            in_doubt: answer.in_doubt,
            oldest_in_doubt: answer.oldest_in_doubt.as_ref().and_then(time),
            heuristics: answer.heuristics,
            quarantined: answer.quarantined,
            joined: answer.joined,
            participants: answer.participants,
            needs: answer
                .needs
                .iter()
                .map(|need| NeedView::of(need, endpoint))
                .collect(),
            total_needs: answer.total_needs,
            etag: answer.etag.clone(),
        }
    }

    /// Whether nothing needs a person.
    pub(crate) fn is_well(&self) -> bool {
        self.total_needs == 0
    }

    pub(crate) fn tables(&self) -> Vec<Table> {
        let header = [
            "STATE",
            "SINCE",
            "UNFINISHED",
            "IN-DOUBT",
            "HEURISTICS",
            "QUARANTINED",
            "JOINED",
            "STORE",
        ];
        let mut table = Table::new(&header).right(&[2, 3, 4, 5]);
        table.row(vec![
            self.state.clone(),
            or_none(self.started.as_ref()),
            self.transactions.values().sum::<u64>().to_string(),
            self.in_doubt.to_string(),
            self.heuristics.to_string(),
            self.quarantined.to_string(),
            format!("{}/{}", self.joined, self.participants),
            self.store.clone(),
        ]);
        if self.needs.is_empty() {
            return vec![table];
        }
        let mut needs = Table::new(&["NEEDS-A-PERSON", "PARTICIPANT", "TRANSACTION", "WHY", "NEXT"]);
        for need in &self.needs {
            needs.row(vec![
                need.code.clone(),
                or_none(need.participant.as_ref()),
                or_none(need.transaction_id.as_ref()),
                need.detail.clone(),
                need.next.clone(),
            ]);
        }
        vec![table, needs]
    }
}

impl NeedView {
    fn of(need: &v1::Need, endpoint: &str) -> Self {
        use crate::parse::{option, quoted};
        let next = match (&*need.code, &*need.transaction_id, &*need.participant) {
            ("QUARANTINED", ..) => format!("covenant quarantine list{endpoint}"),
            ("DISK_FULL", ..) => "df".to_owned(),
            ("SUSPECT_CLEARED", ..) => format!("covenant status{endpoint}"),
            ("PARTICIPANT_EXHAUSTED", _, name) => format!(
                "covenant tx list --reason RESOURCE_EXHAUSTED {}{endpoint}",
                option("--participant", name)
            ),
            // The coordinator does not know these branches, nor where their participant listens.
            ("UNDECIDABLE", ..) => "covenant in-doubt --participant-endpoint URL".to_owned(),
            ("IN_DOUBT_TOO_LONG", _, name) => {
                format!("covenant in-doubt {}{endpoint}", option("--participant", name))
            }
            // Who drains the coordinator itself, and why, is an order like any other.
            ("DRAINED", _, "") => format!("covenant audit list{endpoint}"),
            ("HEURISTIC_DAMAGE" | "HAZARD", "", _) => format!("covenant heuristic list{endpoint}"),
            (_, "", "") => format!("covenant in-doubt{endpoint}"),
            (_, "", name) => format!("covenant participant show{endpoint} -- {}", quoted(name)),
            (_, id, _) => format!("covenant tx show{endpoint} -- {}", quoted(id)),
        };
        Self {
            code: need.code.clone(),
            detail: need.detail.clone(),
            participant: text(&need.participant),
            transaction_id: text(&need.transaction_id),
            next,
        }
    }
}

/// How long ago a time of the coordinator is, by this machine's clock.
fn age_ms(timestamp: &prost_types::Timestamp) -> Option<u64> {
    from_timestamp(timestamp).map(|at| unix_now().saturating_sub(at))
}

fn yes(is_so: bool) -> String {
    if is_so { "yes" } else { "no" }.to_owned()
}

#[cfg(test)]
mod tests;
