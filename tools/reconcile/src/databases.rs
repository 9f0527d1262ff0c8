//! Reports what is wrong in the applications' databases, and keeps the comparison of ledgers from misjudging a
//! transaction that also has SQL branches.
//!
//! Covenant does not know what an application's SQL did, and deletes a proof soon after the commit. So the rows cannot be
//! compared. What counts is what the agents have found, and whether each of them can look.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::v1::{
    Database, DatabaseBranch, DatabaseBranchState as State, Heuristic, ListTransactionsRequest, Loss,
    StateFilter,
};
use covenant_client::{Client, Error, from_timestamp, unix_now};
use covenant_kit::READ_TIMEOUT;
use covenant_kit::parse::{option, quoted};
use covenant_operator::databases::evidence::Evidence;
use covenant_operator::view::database::is_resource;
use covenant_rules::is_branch_list;

use crate::Advice;
use crate::affected;
use crate::difference::Difference;
use crate::judge::CLOCKS_MS;
use crate::ledgers::{Ledger, PAGE_SIZE, known};
use crate::report::{DatabaseCounts, MAX_DIFFERENCES, Report};

const UNAVAILABLE: &str = "DATABASE_UNAVAILABLE";
const LOST: &str = "COMMITS_LOST";

/// An older report says nothing about the present, whatever the clocks' skew. In milliseconds.
const MAX_REPORT_AGE_MS: u64 = 2 * CLOCKS_MS;

/// A search for one participant may read all retained transactions. More absent participants than this share one search.
const MAX_SEARCHES: usize = 8;

/// The databases of a coordinator, and what needs an operator in them.
#[derive(Default)]
pub(crate) struct Databases {
    names: Vec<String>,
    found: Vec<Difference>,
    /// Whether an agent has more findings than its report holds.
    is_cut: bool,
    counts: DatabaseCounts,
    /// All that the agents report.
    branches: Vec<DatabaseBranch>,
    /// Sorted by id.
    losses: Vec<Loss>,
}

/// Adds the databases' problems to the report, and returns the names of the databases. `ledgers` are the participants that
/// are known not to be databases. `endpoint` is the `--endpoint` option for the commands that it proposes.
pub async fn reconcile_databases(
    client: &Client,
    ledgers: &[Ledger],
    endpoint: &str,
    report: &mut Report,
) -> Result<Vec<String>, Error> {
    let mut databases = Databases::read(client, ledgers, endpoint).await?;
    let evidence = Evidence::ask(client, databases.branches.iter()).await?;
    report.affected = affected::list(&databases.losses, &databases.branches, &evidence);
    for one in databases
        .branches
        .iter()
        .filter(|one| one.state() == State::Prepared)
    {
        report.skipped.add(&one.database, &one.transaction_id, one.since);
    }
    if !databases.names.is_empty() || !databases.found.is_empty() {
        // They come first, because the ledgers' corrections may wait for them.
        databases.found.append(&mut report.differences);
        report.is_cut |= databases.is_cut || databases.found.len() > MAX_DIFFERENCES;
        databases.found.truncate(MAX_DIFFERENCES);
        (report.differences, report.databases) = (databases.found, Some(databases.counts));
    }
    Ok(databases.names)
}

impl Databases {
    pub(crate) async fn read(client: &Client, ledgers: &[Ledger], endpoint: &str) -> Result<Self, Error> {
        let (operators, mut all) = (client.operators(), Self::default());
        let mut databases = operators.databases(READ_TIMEOUT).await?;
        databases.extend(silent(client, ledgers, &databases).await?);
        all.names = Vec::from_iter(databases.iter().map(|one| one.name.clone()));
        all.read_losses(client, endpoint).await?;
        if all.names.is_empty() {
            return Ok(all);
        }
        let needs = operators.status(READ_TIMEOUT, READ_TIMEOUT).await?.needs;
        for one in &databases {
            all.counts.databases += 1;
            all.counts.prepared += one.prepared;
            all.counts.foreign += one.foreign;
            all.is_cut |= one.findings > u64::from(PAGE_SIZE);
            let own = needs.iter().filter(|need| need.participant == one.name);
            let mut found = Vec::from_iter(own.filter_map(|need| replaced(one, &need.code)));
            found.extend(unavailable(one));
            for mut difference in found {
                difference.next = vec![Advice::Other(format!(
                    "covenant participant show{endpoint} -- {}",
                    quoted(&one.name)
                ))];
                all.found.push(difference);
            }
        }
        for one in operators.all_heuristics(READ_TIMEOUT).await? {
            if all.names.contains(&one.participant) && !one.forgetting && one.damage != Some(false) {
                let kind = match one.what() {
                    Heuristic::Commit | Heuristic::Abort => "HEURISTIC_DAMAGE",
                    _ => "HAZARD",
                };
                let (name, id) = (&one.participant, &one.transaction_id);
                let detail = format!(
                    "a branch in {name} did not end as the coordinator decided, or is gone without a proof: check the rows, \
                     correct them with your own SQL, and then forget the heuristic"
                );
                let mut difference = Difference::new(kind, Some(name), id, one.xid, detail);
                difference.next = vec![Advice::Heuristic(format!("list{endpoint}"))];
                all.found.push(difference);
            }
        }
        let place = |one: &Difference| Some((one.ledger()?.to_owned(), one.transaction_id.clone()));
        let known = BTreeSet::from_iter(all.found.iter().filter_map(place));
        for one in operators.all_database_branches("", "", READ_TIMEOUT).await? {
            // A hazard is the coordinator's record of the same loss.
            if one.state() != State::Lost
                || !known.contains(&(one.database.clone(), one.transaction_id.clone()))
            {
                all.found.extend(finding(&one, endpoint));
            }
            all.branches.push(one);
        }
        Ok(all)
    }

    /// Adds one difference for each database that has lost commits, even if it has been retired since.
    async fn read_losses(&mut self, client: &Client, endpoint: &str) -> Result<(), Error> {
        self.losses = client.operators().all_losses(READ_TIMEOUT).await?;
        let mut counts = BTreeMap::<&String, (usize, bool)>::new();
        for loss in self.losses.iter().filter(|loss| !loss.hazard) {
            let (count, is_certain) = counts.entry(&loss.database).or_default();
            (*count, *is_certain) = (*count + 1, *is_certain || loss.until.is_none());
        }
        for (name, (count, is_certain)) in counts {
            let lacks = if is_certain { "lacks" } else { "may lack" };
            let detail = format!(
                "{name} {lacks} transactions that committed (entries to settle: {count}). Transactions that used only \
                 {name} are not listed"
            );
            let replaced = "the databases have worked with another log, whose outcomes and events this coordinator lacks";
            let mut difference = match name.is_empty() {
                true => Difference::new("LOG_REPLACED", None, "", None, replaced.to_owned()),
                false => Difference::new(LOST, Some(name), "", None, detail),
            };
            difference.next = vec![Advice::Other(format!(
                "covenant reconcile settle{endpoint} --help"
            ))];
            self.found.push(difference);
            if !name.is_empty() && !self.names.contains(name) {
                self.names.push(name.clone());
            }
        }
        Ok(())
    }

    /// Whether this transaction may have branches in databases. The libraries choose ids of 32 hex digits.
    pub(crate) fn may_have(&self, id: &str) -> bool {
        let is_hex = id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        !self.names.is_empty() && id.len() == 32 && is_hex
    }

    /// Why a ledger's part of a transaction must not be corrected yet: its SQL branches may have ended the same way, and
    /// only an operator can correct those.
    pub(crate) fn obstacle(&self, id: &str) -> Option<String> {
        let is_lost = self.losses.binary_search_by_key(&id, |one| &one.id).is_ok();
        let is_in_the_way = |one: &&Difference| {
            one.transaction_id == id || one.kind == UNAVAILABLE || (one.kind == LOST && is_lost)
        };
        let first = self.found.iter().find(is_in_the_way);
        let first = first.filter(|_| self.may_have(id))?;
        Some(format!(
            "first settle {} of the database {}",
            first.kind,
            first.ledger()?
        ))
    }
}

/// The databases whose agents have not reported since the coordinator's start. They are known only as participants
/// whose operations are lists of branches.
async fn silent(client: &Client, ledgers: &[Ledger], reported: &[Database]) -> Result<Vec<Database>, Error> {
    let names = ledgers.iter().map(|ledger| &ledger.name);
    let known = BTreeSet::from_iter(names.chain(reported.iter().map(|database| &database.name)));
    let (mut absent, mut token) = (BTreeSet::new(), Some(String::new()));
    while let Some(next) = token {
        let page = client.participants(PAGE_SIZE, &next, READ_TIMEOUT).await?;
        let away = page.participants.into_iter().filter(|one| !one.joined);
        absent.extend(away.map(|one| one.name).filter(|name| !known.contains(name)));
        token = Some(page.next_page_token).filter(|token| !token.is_empty());
    }
    let searches = match absent.len() > MAX_SEARCHES {
        true => vec![absent],
        false => absent.into_iter().map(|name| [name].into()).collect(),
    };
    let mut found = BTreeSet::new();
    for mut names in searches {
        // After a restart, a commit whose END was lost waits for this very agent.
        for state in [StateFilter::Committing, StateFilter::Committed] {
            names.retain(|name| !found.contains(name));
            found.extend(with_lists(client, names.clone(), state).await?);
        }
    }
    let database = |name| Database {
        name,
        ..Database::default()
    };
    Ok(found.into_iter().map(database).collect())
}

/// Those of these participants whose operation in their first transaction in this state is a list of branches.
async fn with_lists(
    client: &Client,
    mut names: BTreeSet<String>,
    state: StateFilter,
) -> Result<Vec<String>, Error> {
    let only = names.first().filter(|_| names.len() == 1).cloned();
    let mut request = ListTransactionsRequest {
        state: state.into(),
        page_size: if only.is_some() { 1 } else { PAGE_SIZE },
        participant: only.unwrap_or_default(),
        ..ListTransactionsRequest::default()
    };
    let (mut ids, wanted) = (Vec::new(), names.clone());
    while !names.is_empty() {
        let page = client.search(&request, READ_TIMEOUT).await?;
        for one in page.transactions {
            let before = names.len();
            for branch in &one.branches {
                names.remove(&branch.participant);
            }
            ids.extend((names.len() < before).then_some(one.transaction_id));
        }
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    let views = known(&client.operators(), ids.into_iter()).await?;
    let branches = views.iter().flat_map(|view| &view.branches);
    let listed = branches.filter(|one| wanted.contains(&one.participant) && is_branch_list(&one.operation));
    Ok(listed.map(|one| one.participant.clone()).collect())
}

/// The difference for a need that says that the database lacks earlier commits.
fn replaced(database: &Database, code: &str) -> Option<Difference> {
    let (kind, what) = match code {
        "STATE_ROLLED_BACK" => (
            "STATE_ROLLED_BACK",
            "was restored from an old copy, and is not allowed to join",
        ),
        "LINEAGE_CHANGED" => ("LINEAGE_CHANGED", "is another database than before"),
        _ => return None,
    };
    let detail = format!("{} {what}: it lacks transactions that committed", database.name);
    Some(Difference::new(kind, Some(&database.name), "", None, detail))
}

fn unavailable(database: &Database) -> Option<Difference> {
    let reported = database.reported.as_ref().and_then(from_timestamp);
    let why = match reported {
        _ if is_resource(database) && database.problem.is_empty() => match database.connected {
            true => return None,
            false => "no replica of the application scans it",
        },
        None => "its agent has not reported since the coordinator started",
        _ if !database.problem.is_empty() => &database.problem,
        _ if !database.connected => "its agent is disconnected",
        Some(time) if time + MAX_REPORT_AGE_MS < unix_now() => "its agent has stopped reporting",
        Some(_) => return None,
    };
    let detail = format!("{} could not be checked: {why}", database.name);
    Some(Difference::new(
        UNAVAILABLE,
        Some(&database.name),
        "",
        None,
        detail,
    ))
}

fn finding(branch: &DatabaseBranch, endpoint: &str) -> Option<Difference> {
    let (kind, what) = match branch.state() {
        State::Prepared | State::Foreign => return None,
        State::Undecided => (
            "BRANCH_UNDECIDED",
            "is prepared, and the coordinator cannot say what was decided",
        ),
        State::Unexplained => (
            "BRANCH_UNDECIDED",
            "is committed, and the coordinator has no decision for it",
        ),
        State::Mismatch => (
            "BRANCH_COMMITTED_MANUALLY",
            "was committed manually, although it had to be rolled back",
        ),
        State::Lost => (
            "BRANCH_LOST",
            "is gone without a proof, although its transaction committed",
        ),
        State::Stuck | State::Unspecified => ("BRANCH_STUCK", "cannot be finished by its agent"),
    };
    let (name, id) = (&branch.database, &branch.transaction_id);
    let mut one = Difference::new(kind, Some(name), id, None, format!("a branch in {name} {what}"));
    one.next = vec![Advice::Other(match id.is_empty() {
        true => format!("covenant branch list {}{endpoint}", option("--database", name)),
        false => format!("covenant tx show{endpoint} -- {}", quoted(id)),
    })];
    Some(one)
}
