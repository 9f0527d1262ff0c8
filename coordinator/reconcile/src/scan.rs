//! Pages through the ledgers and the coordinator and collects the differences. It keeps one page of each in memory.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::v1::{self, ListTransactionsRequest, Outcome};
use covenant_client::{Client, Error, Operators, UnixMillis, View, from_timestamp, unix_now};
use covenant_codec::ids;
use covenant_kit::READ_PATIENCE;
use covenant_kit::ledger_client;
use covenant_kit::progress::Progress;
use covenant_kit::table::{Column, Table, column};
use covenant_proto::ledger::v1::{Attempt, Hold};
use covenant_rules::Xid;
use serde::Serialize;

use crate::correction::{self, Remedy};
use crate::difference::{Difference, is_correction};
use crate::judge::{self, CLOCKS_MS, Owed, Verdict};
use crate::ledgers::{Corrections, Done, LOOKED_UP, Ledger, PAGE_SIZE, is_since, one_sided};

/// The maximum number of differences reported. Nobody would settle more one by one.
pub(crate) const MAX_DIFFERENCES: usize = 1_000;

/// A hold is checked from this age on, when its deadline has passed and its participant has been told.
const OLD_HOLD_MS: u64 = 2 * CLOCKS_MS;

/// The columns of a [`Difference`].
pub const DIFFERENCES: &[Column] = &[
    column("DIFFERENCE", "kind"),
    column("TRANSACTION", "transaction_id"),
    column("PARTICIPANT", "participant"),
    column("DETAIL", "detail"),
];

/// The result of a reconciliation.
#[derive(Default, Serialize)]
pub struct Report {
    /// Empty if the books agree with the decisions.
    pub differences: Vec<Difference>,
    /// Whether the comparison stopped early because it found too many differences.
    pub is_cut: bool,
    /// Committed transactions that were looked for at the ledgers.
    transactions: u64,
    /// Effects at ledgers whose decision was looked for.
    effects: u64,
    /// Old holds at ledgers whose transaction was looked for.
    holds: u64,
    /// The number of effects whose decision is lost or not made yet.
    pub untold: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) events: Option<EventCounts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sagas: Option<SagaCounts>,
}

/// What the comparison of sagas has seen; [`Report::tables`] describes each count.
#[derive(Default, Serialize)]
pub(crate) struct SagaCounts {
    pub(crate) sagas: u64,
    pub(crate) by_hand: u64,
    pub(crate) steps: u64,
    pub(crate) not_comparable: u64,
}

/// What the comparison of events has seen; [`Report::tables`] describes each count.
#[derive(Default, Serialize)]
pub(crate) struct EventCounts {
    pub(crate) transfers: u64,
    pub(crate) events: u64,
    pub(crate) notifications: u64,
    pub(crate) no_recipient: u64,
    pub(crate) by_hand: u64,
    pub(crate) possibly_repeated: u64,
    pub(crate) under_way: u64,
    pub(crate) not_comparable: u64,
}

impl Report {
    /// The report as tables: the differences, then the counts.
    pub fn tables(&self) -> Vec<Table> {
        let mut table = Table::new(&["COMPARED", "COUNT"]).right(&[1]);
        let mut counts = vec![
            ("committed transactions", self.transactions),
            ("effects at ledgers", self.effects),
            ("old holds at ledgers", self.holds),
            ("effects without a known decision", self.untold),
        ];
        if let Some(events) = &self.events {
            counts.retain(|(_, count)| *count > 0);
            counts.extend([
                ("committed transfers", events.transfers),
                ("events", events.events),
                ("notifications", events.notifications),
                ("notifications without address or channel", events.no_recipient),
                ("notifications resent or settled by hand", events.by_hand),
                (
                    "notifications that may have arrived twice",
                    events.possibly_repeated,
                ),
                ("not judged: within the grace period", events.under_way),
                ("not judged: past retention, or lost", events.not_comparable),
            ]);
        }
        if let Some(sagas) = &self.sagas {
            counts.extend([
                ("sagas", sagas.sagas),
                ("sagas settled by hand", sagas.by_hand),
                ("transactions of sagas", sagas.steps),
                ("not judged: steps past retention, or lost", sagas.not_comparable),
            ]);
        }
        for (what, count) in counts {
            table.row(vec![what.to_owned(), count.to_string()]);
        }
        vec![Table::of(DIFFERENCES, &self.differences, false), table]
    }
}

struct Scan<'a> {
    client: Client,
    operators: Operators,
    ledgers: &'a [Ledger],
    /// The option that names the coordinator in a command.
    endpoint: String,
    /// The coordinator's lineage. It cannot know what other lineages decided.
    home: Option<v1::Lineage>,
    /// Branches that were decided by hand or lost and are not forgotten; at most the coordinator's `max_heuristics`.
    /// The value says whether the coordinator could judge it against a decision.
    damage: BTreeMap<(Xid, String), bool>,
    /// The ids of the corrections found at the ledgers. People make them, so they are few.
    corrected: BTreeSet<String>,
    booked: Corrections,
    report: Report,
    progress: Progress,
}

/// Compares these ledgers with the coordinator. `endpoint` is the `--endpoint` option for the commands that it proposes.
/// With `since`, effects from then on are compared between the ledgers even if the coordinator no longer knows them.
pub async fn reconcile(
    client: Client,
    ledgers: &[Ledger],
    endpoint: String,
    since: Option<UnixMillis>,
) -> Result<Report, Error> {
    let operators = client.operators();
    let home = operators.status(READ_PATIENCE, READ_PATIENCE).await?.lineage;
    let heuristics = operators.all_heuristics(READ_PATIENCE).await?.into_iter();
    let damage = heuristics.filter(|one| one.damage != Some(false));
    let damage =
        damage.filter_map(|one| Some(((ids::from_xid(one.xid?), one.participant), one.damage.is_some())));
    let booked = Corrections::read(ledgers, since).await?;
    let mut scan = Scan {
        client,
        operators,
        ledgers,
        endpoint,
        home,
        damage: damage.collect(),
        corrected: booked.movements.keys().cloned().collect(),
        booked,
        report: Report::default(),
        progress: Progress::default(),
    };
    let mut found = Vec::new();
    for at in 0..ledgers.len() {
        scan.effects(at, &mut found).await?;
    }
    // Only now have all corrections been seen.
    scan.add(found).await?;
    for ledger in ledgers {
        scan.holds(ledger).await?;
    }
    scan.transactions().await?;
    // A debit may need the money that a credit brings.
    scan.report.differences.sort_by_key(Difference::is_debit);
    Ok(scan.report)
}

/// Looks up these ids at the coordinator.
pub(crate) async fn known(
    operators: &Operators,
    ids: impl Iterator<Item = String>,
) -> Result<Vec<View>, Error> {
    let mut known = Vec::new();
    for ids in Vec::from_iter(ids).chunks(LOOKED_UP) {
        known.extend(operators.find(ids.to_vec(), READ_PATIENCE).await?);
    }
    Ok(known)
}

impl Scan<'_> {
    fn show(&self) {
        let (effects, transactions) = (self.report.effects, self.report.transactions);
        self.progress.show(&format!(
            "{effects} effects and {transactions} transactions compared"
        ));
    }

    async fn known(&self, ids: impl Iterator<Item = &String>) -> Result<Vec<View>, Error> {
        known(&self.operators, ids.cloned()).await
    }

    /// Adds the unsettled differences to the report, each with its remedy.
    async fn add(&mut self, mut found: Vec<Difference>) -> Result<(), Error> {
        // All corrections after `booked.since` were read from the ledgers, so expiry cannot hide one of them.
        for one in found
            .iter_mut()
            .filter(|one| self.booked.since.is_some_and(|since| since <= one.since))
        {
            one.since = UnixMillis::MAX;
        }
        let known = async |ids: Vec<String>| self.known(ids.iter()).await;
        let unsettled = correction::unsettled(found, &self.corrected, known).await?;
        for (mut one, way) in unsettled {
            let participant = one.participant.clone().unwrap_or_default();
            match way {
                Remedy::Correct(id) => one.settle_by(id, &self.endpoint),
                Remedy::Look(id) => {
                    let ledger = self.ledgers.iter().find(|ledger| ledger.name == participant);
                    one.look_first(&id, ledger.map(|ledger| ledger.link.endpoint()));
                }
                Remedy::ByItself => {}
            }
            if self.damage(one.attempt, &participant).is_some() {
                one.then_forget(&self.endpoint);
            }
            self.report.differences.push(one);
        }
        if self.report.differences.len() > MAX_DIFFERENCES {
            self.report.differences.truncate(MAX_DIFFERENCES);
            self.report.is_cut = true;
        }
        Ok(())
    }

    /// Checks that each effect at a ledger was decided, and adds the others to `found`.
    async fn effects(&mut self, at: usize, found: &mut Vec<Difference>) -> Result<(), Error> {
        let mut token = String::new();
        while !self.report.is_cut {
            let ledger = &self.ledgers[at];
            let page = ledger_client::effects_page(&ledger.link, Vec::new(), PAGE_SIZE, token).await?;
            let ids = page.effects.iter().map(|effect| &effect.transaction_id);
            self.corrected.extend(ids.filter(|id| is_correction(id)).cloned());
            let known = self.known(page.effects.iter().map(|effect| &effect.transaction_id));
            let (mut lost, mut told) = (Vec::new(), 0);
            for (effect, known) in page.effects.iter().zip(known.await?) {
                let is_judged = self.damage(effect.xid, &ledger.name);
                match judge::effect(effect, &ledger.name, self.home, &known) {
                    Verdict::Expired if is_judged.is_none() && is_since(effect, self.booked.since) => {
                        lost.push(effect)
                    }
                    // Decided by hand after a log was lost, so the effect may be correct.
                    Verdict::Expired if is_judged == Some(false) => lost.push(effect),
                    // Skip expired effects, unless the coordinator has them on record as damage.
                    Verdict::Expired if is_judged.is_none() => continue,
                    Verdict::Decided => {}
                    Verdict::Untold => self.report.untold += 1,
                    Verdict::Lost => lost.push(effect),
                    Verdict::Contradicted => found.push(Difference::contradicted(&ledger.name, effect)),
                    Verdict::Expired | Verdict::NotDecided => {
                        found.push(Difference::not_decided(&ledger.name, effect))
                    }
                }
                told += 1;
            }
            self.report.effects += told;
            self.show();
            self.report.untold += lost.len() as u64;
            found.extend(one_sided(self.ledgers, at, &lost, &self.booked).await?);
            if found.len() > MAX_DIFFERENCES {
                self.add(std::mem::take(found)).await?;
            }
            token = page.next_page_token;
            // Effects come newest first, so after a page that has wholly expired, all others have too.
            if token.is_empty() || (told == 0 && !page.effects.is_empty()) {
                break;
            }
        }
        Ok(())
    }

    /// Checks that each old hold at a ledger belongs to a running or committed transaction.
    async fn holds(&mut self, ledger: &Ledger) -> Result<(), Error> {
        if !self.is_steady(ledger).await? {
            return Ok(());
        }
        let mut token = String::new();
        let mut last = None;
        while !self.report.is_cut {
            let page = ledger_client::holds_page(&ledger.link, PAGE_SIZE, token).await?;
            let is_old = |hold: &&Hold| {
                let since = hold.since.as_ref().and_then(from_timestamp);
                since.is_some_and(|since| since + OLD_HOLD_MS < unix_now())
            };
            let mut holds: Vec<&Hold> = page.holds.iter().filter(is_old).collect();
            // One branch may hold several accounts.
            holds.dedup_by_key(|hold| hold.xid);
            let known = self.known(holds.iter().map(|hold| &hold.transaction_id)).await?;
            let mut found = Vec::new();
            for (hold, known) in holds.iter().zip(known) {
                if hold.xid != last && !judge::is_held_for_a_reason(hold.xid, &known) {
                    let (name, url) = (&ledger.name, ledger.link.endpoint());
                    found.push(Difference::held(name, url, &hold.transaction_id, hold.xid));
                }
                last = hold.xid;
            }
            self.report.holds += holds.len() as u64;
            self.add(found).await?;
            token = page.next_page_token;
            if token.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Whether the coordinator, and the ledger's session if it has one, are old enough to have settled every old hold.
    async fn is_steady(&self, ledger: &Ledger) -> Result<bool, Error> {
        let is_old = |time: Option<UnixMillis>| time.is_some_and(|time| time + CLOCKS_MS < unix_now());
        let status = self.operators.status(READ_PATIENCE, READ_PATIENCE).await?;
        let participant = self.operators.participant(&ledger.name, READ_PATIENCE).await?;
        let joined = participant.and_then(|participant| participant.joined_since);
        let is_joined_lately = joined.is_some_and(|joined| !is_old(from_timestamp(&joined)));
        Ok(is_old(status.started.as_ref().and_then(from_timestamp)) && !is_joined_lately)
    }

    /// Checks that each committed transaction has its effect wherever it was acknowledged, and that the amounts add up.
    async fn transactions(&mut self) -> Result<(), Error> {
        let mut request = ListTransactionsRequest {
            page_size: PAGE_SIZE,
            ..ListTransactionsRequest::default()
        };
        while !self.report.is_cut {
            let page = self.client.search(&request, READ_PATIENCE).await?;
            let is_committed = |view: &&View| view.outcome() == Outcome::Committed;
            let committed: Vec<&View> = page.transactions.iter().filter(is_committed).collect();
            let done = self.done(&committed).await?;
            let of = |view: &&View| {
                let found = self.differences(view, &done).into_iter();
                let found = found.map(|one| one.since(view.decided.as_ref()));
                found.collect::<Vec<_>>()
            };
            let found = committed.iter().flat_map(of).collect();
            self.report.transactions += committed.len() as u64;
            self.show();
            self.add(found).await?;
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Fetches the effects of these transactions, and those withheld by an abort by hand.
    async fn done(&self, committed: &[&View]) -> Result<Done, Error> {
        let mut done = Done::default();
        for (at, ledger) in self.ledgers.iter().enumerate() {
            let is_owed = |view: &&&View| {
                let mut branches = view.branches.iter();
                branches.any(|one| one.participant == ledger.name && judge::owed(one) == Owed::Effect)
            };
            let attempt = |view: &&View| Attempt {
                xid: view.xid,
                transaction_id: view.transaction_id.clone(),
            };
            let attempts: Vec<Attempt> = committed.iter().filter(is_owed).map(attempt).collect();
            done.look_up(self.ledgers, at, &attempts).await?;
        }
        Ok(done)
    }

    fn differences(&self, view: &View, done: &Done) -> Vec<Difference> {
        let (mut moved, mut missing, mut parts, mut is_whole) = (Vec::new(), Vec::new(), 0, true);
        for branch in &view.branches {
            let at = self.ledgers.iter().position(|one| one.name == branch.participant);
            match (judge::owed(branch), at) {
                (Owed::Nothing, _) => {}
                (Owed::Effect, Some(at)) => {
                    let part = (at, view.transaction_id.clone());
                    match done.effects.get(&part) {
                        Some(effect) => moved.extend(effect.movements.iter().cloned()),
                        None => missing.push((&self.ledgers[at].name, done.withheld.get(&part))),
                    }
                    parts += 1;
                }
                (Owed::NotYet, _) | (Owed::Effect, None) => is_whole = false,
            }
        }
        let id = &view.transaction_id;
        // Operators edit corrections by hand, so an amount may be wrong.
        if let ([(ledger, _)], true) = (&missing[..], is_whole && parts > 1)
            && let booked @ [_, ..] = &self.booked.of(id, self.ledgers)[..]
        {
            moved.extend_from_slice(booked);
            let rest = Difference::amounts(id, view.xid, &moved).lacking_at(ledger, &moved);
            return Vec::from_iter((!judge::net_amounts(&moved).is_empty()).then(|| self.booked.after(rest)));
        }
        if !missing.is_empty() {
            let missing = missing.into_iter().map(|(ledger, withheld)| {
                Difference::missing(ledger, (id, view.xid), withheld, &moved, is_whole)
            });
            return missing.collect();
        }
        // A single ledger's other side may be external, and a correction offsets another transaction.
        if is_whole && parts > 1 && !is_correction(id) && !judge::net_amounts(&moved).is_empty() {
            return vec![Difference::amounts(id, view.xid, &moved)];
        }
        Vec::new()
    }

    fn damage(&self, xid: Option<v1::Xid>, ledger: &str) -> Option<bool> {
        self.damage
            .get(&(ids::from_xid(xid?), ledger.to_owned()))
            .copied()
    }
}
