//! `covenant in-doubt`: lists the branches that may still hold something.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::Error;
use covenant_client::v1::{BranchState, LocalBranch};
use covenant_codec::ids;
use covenant_proto::ledger::v1::{Hold, ListHoldsResponse};
use futures_util::future::try_join_all;

use super::tx::{self, FilterArgs, State};
use crate::args::{EndpointArgs, PageArgs, READ_PATIENCE, talking};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::view::in_doubt::{self as view, AT_COORDINATOR, AT_PARTICIPANT};
use crate::{ledger_client, participant_client};

/// How many transactions the coordinator is asked about side by side.
const DESCRIBED_AT_ONCE: usize = 16;

/// How many lines of what is held a page has.
const HOLDS_PAGE_SIZE: u32 = 1_000;

/// The most such pages that are read to find what the branches shown hold: the oldest come first.
const MAX_HOLDS_PAGES: usize = 100;

/// List the branches in doubt: they voted YES, and wait for the decision or have not acknowledged it.
#[derive(clap::Args)]
#[command(after_help = "\
With --participant-endpoint the participant itself is asked, which works while its coordinator is down; branches that were
decided by hand and are not forgotten are shown, too. AGE is then how long it has been so since the participant's start.

HOLDS is what a ledger holds for the branch, in minor units; a debit is negative. The coordinator forgets it when it restarts.

AGE is the time since the decision or, without one, since the transaction was first asked for; ATTEMPTS how often COMMIT was
sent since the coordinator's start. A page counts transactions.

`abort decided, not confirmed` is a branch that will never commit, but whose participant has not said that it released it.

Examples:
  covenant in-doubt
  covenant in-doubt --participant ledger-b --older-than 5m -o json
  covenant in-doubt --participant-endpoint http://127.0.0.1:7411")]
pub(crate) struct Args {
    /// Ask this participant, and not the coordinator: its own address, as http://HOST:PORT.
    #[arg(long, value_name = "URL", conflicts_with_all = ["participant", "older_than", "id_prefix"])]
    participant_endpoint: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    page: PageArgs,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    if let Some(url) = &args.participant_endpoint {
        return at_participant(&args, url).await;
    }
    let client = args.endpoint.client()?;
    let page = tx::page(&client, args.filter.request(Some(State::InDoubt)), &args.page).await?;
    let is_nothing_found = page.transactions.is_empty() && args.page.page_token.is_empty();
    args.filter.check(&client, is_nothing_found).await?;
    let participant = args.filter.participant.as_deref();
    let (operators, mut rows) = (client.operators(), Vec::new());
    let mut is_answering = true;
    for some in page.transactions.chunks(DESCRIBED_AT_ONCE) {
        let asked = some
            .iter()
            .map(|one| operators.describe(&one.transaction_id, READ_PATIENCE));
        // The list matters most when the coordinator is in trouble, so it is shown without amounts then.
        let described = try_join_all(asked.filter(|_| is_answering))
            .await
            .unwrap_or_default();
        is_answering = !described.is_empty();
        for (at, one) in some.iter().enumerate() {
            let waits = described.get(at).map_or(&[][..], |described| &described.waits);
            rows.extend(view::at_coordinator(one, waits, participant));
        }
    }
    args.output
        .rows("branches", AT_COORDINATOR, rows, &page.next_page_token)
}

async fn at_participant(args: &Args, url: &str) -> Result<Exit, Failure> {
    let link = talking(url)?;
    let page = participant_client::branches(&link, args.page.page_size, &args.page.page_token).await?;
    if !page.joined {
        say(&format!(
            "{} is away from its coordinator: {}",
            page.participant, page.away
        ));
    }
    let read = async |token| ledger_client::holds_page(&link, HOLDS_PAGE_SIZE, token).await;
    let holds = match held(&page.branches, read).await {
        Ok(holds) => {
            if holds.contains(&None) {
                say("what some of them hold is not shown: older branches hold too much");
            }
            holds
        }
        Err(error) => {
            if !matches!(error, Error::WrongServer { .. }) {
                say(&format!("what they hold is not shown: {error}"));
            }
            vec![None; page.branches.len()]
        }
    };
    let branches = page.branches.iter().zip(&holds);
    let rows = branches.map(|(one, holds)| view::at_participant(one, holds.as_deref()));
    args.output
        .rows("branches", AT_PARTICIPANT, rows, &page.next_page_token)
}

/// What each of these branches holds in its ledger; `None` where [`MAX_HOLDS_PAGES`] do not tell.
async fn held(
    branches: &[LocalBranch],
    page: impl AsyncFn(String) -> Result<ListHoldsResponse, Error>,
) -> Result<Vec<Option<Vec<Hold>>>, Error> {
    let attempt = |branch: &LocalBranch| branch.xid.map(ids::from_xid);
    // What was decided by hand holds nothing any more.
    let prepared = branches.iter().filter(|one| one.state() == BranchState::Prepared);
    let mut awaited: BTreeSet<_> = prepared.filter_map(attempt).collect();
    let mut found: BTreeMap<_, Vec<Hold>> = awaited.iter().map(|xid| (*xid, Vec::new())).collect();
    let (mut token, mut last) = (String::new(), None);
    for _ in 0..MAX_HOLDS_PAGES {
        let read = page(token).await?;
        for hold in read.holds {
            let xid = hold.xid.map(ids::from_xid);
            // The lines of a branch stand together: once another one follows, they are all there.
            if let Some(whole) = last.filter(|last| Some(*last) != xid) {
                awaited.remove(&whole);
            }
            last = xid;
            if let Some(lines) = xid.and_then(|xid| found.get_mut(&xid)) {
                lines.push(hold);
            }
        }
        token = read.next_page_token;
        if token.is_empty() {
            awaited.clear();
        }
        if awaited.is_empty() {
            break;
        }
    }
    let told = |branch: &LocalBranch| {
        let xid = attempt(branch).filter(|xid| !awaited.contains(xid))?;
        Some(found.get(&xid).cloned().unwrap_or_default())
    };
    Ok(branches.iter().map(told).collect())
}

#[cfg(test)]
mod tests {
    use covenant_client::v1::Xid;

    use super::*;

    fn xid(seq: u64) -> Option<Xid> {
        Some(Xid {
            seq,
            ..Xid::default()
        })
    }

    fn branch(seq: u64, state: BranchState) -> LocalBranch {
        LocalBranch {
            xid: xid(seq),
            state: state.into(),
            ..LocalBranch::default()
        }
    }

    /// A page with a line of each of these attempts; the next one has the number `next`.
    fn page(attempts: &[u64], next: usize) -> ListHoldsResponse {
        let hold = |seq: &u64| Hold {
            xid: xid(*seq),
            ..Hold::default()
        };
        ListHoldsResponse {
            holds: attempts.iter().map(hold).collect(),
            next_page_token: next.to_string(),
        }
    }

    async fn counted(shown: &[LocalBranch], pages: &[ListHoldsResponse]) -> Vec<Option<usize>> {
        let read = async |token: String| Ok(pages[token.parse().unwrap_or(0)].clone());
        let held = held(shown, read).await.unwrap();
        held.iter().map(|lines| lines.as_ref().map(Vec::len)).collect()
    }

    #[tokio::test]
    async fn what_a_branch_holds_is_found_on_whatever_page_it_is_and_is_else_not_known() {
        let prepared = |seq| branch(seq, BranchState::Prepared);
        let shown = [prepared(3), branch(4, BranchState::HeuristicAbort), prepared(5)];
        let mut pages = vec![page(&[1, 1, 2], 1), page(&[2, 3], 2), page(&[3, 5, 5, 6], 3)];
        // What comes behind the branches shown is not read.
        assert_eq!(counted(&shown, &pages).await, [Some(2), Some(0), Some(2)]);
        pages[2] = ListHoldsResponse {
            next_page_token: String::new(),
            ..page(&[3], 0)
        };
        assert_eq!(counted(&shown, &pages).await, [Some(2), Some(0), Some(0)]);
        let endless = [page(&[1], 0)];
        assert_eq!(counted(&shown, &endless).await, [None, Some(0), None]);
    }
}
