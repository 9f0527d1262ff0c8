//! Draws lock waits and trees of shapes and sizes that real servers rarely have, from a coordinator with fixed answers.
//!
//! `databases::operators::waits` has the real servers.

use std::sync::Arc;

use bytes::Bytes;
use covenant_agent::xa::with_tree;
use covenant_client::v1::*;
use prost::Message;
use serde_json::json;

use super::looks::inspect;
use super::*;
use crate::page::troubles::MARKUP;

/// Each method's name and its encoded answer.
type Answers = Vec<(&'static str, Vec<u8>)>;

/// Serves these answers, and returns its URL. It does not implement any other method.
async fn coordinator(answers: Answers) -> Result<String> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let (url, answers) = (format!("http://{}", listener.local_addr()?), Arc::new(answers));
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(answer(socket, Arc::clone(&answers)));
        }
    });
    Ok(url)
}

async fn answer(socket: tokio::net::TcpStream, answers: Arc<Answers>) -> Result<()> {
    let mut connection = h2::server::handshake(socket).await?;
    // Dropping a request that is still arriving would reset its stream.
    let mut requests = Vec::new();
    while let Some((request, mut respond)) = connection.accept().await.transpose()? {
        let found = answers
            .iter()
            .find(|(method, _)| request.uri().path().ends_with(method));
        let head = http::Response::builder().header("content-type", "application/grpc");
        let (mut stream, mut trailers) = (
            respond.send_response(head.body(())?, false)?,
            http::HeaderMap::new(),
        );
        if let Some((_, message)) = found {
            let length = u32::try_from(message.len())?.to_be_bytes();
            stream.send_data(Bytes::from([&[0][..], &length, message].concat()), false)?;
        }
        trailers.insert("grpc-status", if found.is_some() { 0 } else { 12 }.into());
        stream.send_trailers(trailers)?;
        requests.push(request);
    }
    Ok(())
}

fn id(number: u32) -> String {
    format!(
        "{:032x}",
        u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
    )
}

/// Number 0 is another program's session, and number 1 is a branch in doubt.
fn owner(number: u32) -> LockOwner {
    LockOwner {
        transaction_id: if number == 0 { String::new() } else { id(number) },
        session: if number == 0 {
            MARKUP.to_owned()
        } else {
            format!("pid {number}")
        },
        prepared: number == 1,
        foreign: number == 0,
        in_doubt: number == 1,
    }
}

fn wait(waiter: u32, blockers: &[u32]) -> LockWait {
    LockWait {
        participant: ["orders", "stock"][waiter as usize % 2].to_owned(),
        id: waiter.to_string(),
        waiter: Some(owner(waiter)),
        blockers: blockers.iter().copied().map(owner).collect(),
        table: if waiter == 3 {
            format!("{MARKUP}\u{202e}{}", "t".repeat(200))
        } else {
            "item".to_owned()
        },
        waited: Duration::from_millis(9_000 / u64::from(waiter.max(2)))
            .try_into()
            .ok(),
        cancellable: true,
    }
}

/// A branch in doubt, a cycle, a waiter with two blockers, a chain of 20, and a crowd behind one session.
fn waits() -> ListWaitsResponse {
    let mut waits = vec![
        wait(2, &[1]),
        wait(3, &[2]),
        wait(4, &[1, 0]),
        wait(5, &[6]),
        wait(6, &[5]),
    ];
    waits.extend((7..27).map(|one| wait(one, &[if one == 7 { 0 } else { one - 1 }])));
    waits.extend((27..1_002).map(|one| wait(one, &[0])));
    let deadlock = |cycle: Vec<LockWait>| Deadlock {
        time: Some(covenant_client::to_timestamp(covenant_client::unix_now())),
        victim: id(5),
        length: cycle.len() as u32,
        cycle,
        description: String::new(),
    };
    ListWaitsResponse {
        waits,
        total: 1_234,
        deadlocks: vec![
            deadlock(vec![wait(5, &[0]), wait(0, &[3]), wait(3, &[5])]),
            deadlock(vec![wait(5, &[5])]),
        ],
        reporters: vec![WaitReporter {
            participant: "stock".to_owned(),
            problem: format!("its login lacks {MARKUP}"),
        }],
    }
}

/// A trip, and then a chain that is deeper than the drawing.
fn committed() -> Transaction {
    let trip = [(0, ""), (1, "flight"), (2, "airline-b/book"), (1, MARKUP)];
    let node = |(depth, name): (u32, &str)| TreeNode {
        depth,
        name: name.to_owned(),
        call: name.contains('/'),
        participants: vec!["orders".to_owned()],
        events: depth % 2,
    };
    let nodes = trip
        .into_iter()
        .chain((2..14).map(|depth| (depth, "deep")))
        .map(node)
        .collect();
    let branch = BranchStatus {
        participant: "orders".to_owned(),
        operation: with_tree("covenant-sql/1", &Tree { nodes, omitted: 3 }.encode_to_vec()).into(),
        ..BranchStatus::default()
    };
    Transaction {
        transaction_id: id(9),
        outcome: Outcome::Committed.into(),
        state: TransactionState::Committed.into(),
        xid: Some(Xid::default()),
        branches: vec![branch],
        ..Transaction::default()
    }
}

fn answers() -> Answers {
    let undecided = DatabaseBranch {
        database: "orders".to_owned(),
        transaction_id: id(1),
        state: DatabaseBranchState::Undecided.into(),
        ..DatabaseBranch::default()
    };
    let branches = ListDatabaseBranchesResponse {
        branches: vec![undecided],
        next_page_token: String::new(),
    };
    let described = DescribeTransactionResponse {
        transaction: Some(committed()),
        ..DescribeTransactionResponse::default()
    };
    let found = FindTransactionsResponse {
        transactions: vec![committed()],
    };
    vec![
        ("/GetStatus", Vec::new()),
        ("/ListParticipants", Vec::new()),
        ("/ListUndecidable", Vec::new()),
        ("/ListDatabases", Vec::new()),
        ("/GetKeys", Vec::new()),
        ("/ListLosses", Vec::new()),
        ("/AskDatabases", Vec::new()),
        ("/ListWaits", waits().encode_to_vec()),
        ("/ListDatabaseBranches", branches.encode_to_vec()),
        ("/DescribeTransaction", described.encode_to_vec()),
        ("/FindTransactions", found.encode_to_vec()),
    ]
}

/// For each card of the open page's tree, how many cards it hangs below.
const DEPTHS: &str = "[...document.querySelectorAll('.tree .card')].map(card => {
    let depth = 0;
    for (let list = card.closest('ul'); !list.matches('.tree'); list = list.parentNode.closest('ul')) depth++;
    return depth;
})";

/// The links of the open page that lead to no page or to no anchor.
const BROKEN_LINKS: &str = "Promise.all([...document.querySelectorAll('main a')].map(async link => {
    const answer = await fetch(link.href), text = await answer.text();
    return answer.ok && (!link.hash || text.includes(`id=\"${link.hash.slice(1)}\"`)) ? [] : [link.href];
})).then(all => all.flat())";

/// The coordinator needs a thread of its own, because `inspect` blocks this one while the page refreshes.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_thousand_waits_cycles_and_deep_trees_are_drawn_and_names_stay_text() -> Result<()> {
    let (url, browser) = &tokio::try_join!(coordinator(answers()), Browser::start())?;
    let _page = browser.visit(covenant("page --server").arg(url)).await?;
    let next = format!("covenant tx show {}", id(1));
    let texts = [
        "3 waits are blocked by a branch in doubt",
        &next,
        &format!("also waits for {MARKUP}"),
        &format!("{MARKUP}\\u{{202e}}"),
        &format!("its login lacks {MARKUP}"),
        "only 1000 of its 1234 waits",
        "in a cycle",
        "continued below",
        "waited for itself",
    ];
    finds(browser, "Lock waits", &texts).await?;
    let first = browser.eval(&format!("{DEPTHS}.slice(0, 10)")).await?;
    assert_eq!(first, json!([0, 1, 2, 1, 0, 1, 2, 0, 1, 2]));
    inspect(browser).await?;
    assert_eq!(browser.eval(BROKEN_LINKS).await?, json!([]));
    finds(browser, "Next page", &["head blocker"]).await?;
    assert_eq!(
        browser.eval(DEPTHS).await?,
        json!([vec![0], vec![1; 50]].concat())
    );

    browser.open(&format!("/waits?id={}", id(5))).await?;
    browser.sees(&["2 waits are in a cycle"]).await?;
    assert_eq!(browser.eval(DEPTHS).await?, json!([0, 1, 2]));
    inspect(browser).await?;

    browser.open(&format!("/transaction?id={}", id(9))).await?;
    browser
        .sees(&["airline-b/book", MARKUP, "deep (at depth 13)", "3 more parts"])
        .await?;
    assert_eq!(
        browser.eval(DEPTHS).await?,
        json!([0, 1, 2, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 10, 10, 10])
    );
    inspect(browser).await
}

#[tokio::test]
async fn the_command_shows_a_thousand_waits_in_every_format() -> Result<()> {
    let url = coordinator(answers()).await?;
    let run = async |format: &str| {
        covenant("waits --endpoint")
            .args([&url, "-o", format])
            .exits(1)
            .await
    };
    for format in ["table", "wide"] {
        let ran = run(format).await?;
        ran.prints(&[&format!("└─ {}", id(1_001)), "UNDECIDED", "victim", r"\u{202e}"])?;
        ran.says(&[
            "only 1000 of its 1234",
            "stock cannot see or cancel",
            "branch resolve",
        ])?;
        ensure!(!ran.stdout.contains('\u{202e}'));
    }
    let shown = run("json").await?.json()?;
    shown.has("total=1234 waits.1.behind_branch_in_doubt=true waits.3.in_cycle=true deadlocks.0.length=3")?;
    assert_eq!(shown.text("waits.1.table")?, waits().waits[1].table);
    assert_eq!(
        serde_saphyr::from_str::<Value>(&run("yaml").await?.stdout)?["waits"],
        shown["waits"]
    );
    let lines = run("jsonl").await?.stdout;
    let lines: Vec<Value> = lines.lines().map(str::parse).collect::<Result<_, _>>()?;
    let count = |kind: &str| lines.iter().filter(|line| line["kind"] == kind).count();
    assert_eq!(
        ["wait", "branch_in_doubt", "deadlock", "reporter"].map(count),
        [1_000, 1, 2, 1]
    );
    Ok(())
}
