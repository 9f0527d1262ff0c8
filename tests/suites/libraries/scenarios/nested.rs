//! Local children, and calls that run beside them.

use covenant_tests::databases::{Kind, ORDERS, STOCK};
use covenant_tests::prelude::*;

use super::Stage;
use crate::contract;
use crate::script::{Script, only, write};
use crate::traps::Trap;

pub(super) async fn a_childs_abort_undoes_all_its_work_and_the_parent_goes_on(
    stage: &mut Stage,
) -> Result<()> {
    let child = write("aborted child").pay(100).emit("aborted child");
    let child = child.call(&stage.second.join_url(), write("its call").emit("its call"));
    let child = child.nested("grandchild", write("its child"));
    for child in [
        child.clone().fail(),
        child.clone().bad_sql(ORDERS),
        child.clone().bad_sql(STOCK),
        child.clone().bad_sql(ORDERS).swallowed(),
        child.bad_sql(STOCK).swallowed(),
    ] {
        // The parent has not used the stock yet, so that branch begins inside the child.
        let script = Script::default().insert(ORDERS, "parent").nested("first", child);
        stage.first.run(&script).is("failed").await?;
        // A second operation for the ledger is allowed, because the first one is forgotten.
        let second = write("second child").pay(1).emit("second child");
        let script = script
            .swallowed()
            .nested("second", second)
            .insert(STOCK, "parent");
        stage.first.run(&script).is("committed").await?;
        stage.shop.gained(&["parent", "second child"]).await?;
        stage.shop.published("second child").await?;
    }
    stage.shop.bob_got(5).await
}

pub(super) async fn a_childs_commit_is_unseen_and_the_root_decides(stage: &mut Stage) -> Result<()> {
    let child = write("child").pay(1).emit("child");
    let child = child.call(&stage.second.join_url(), write("call of a child"));
    for root_commits in [false, true] {
        let mut trap = Trap::new().await?;
        let script = Script::default().nested("", child.clone()).wait(&trap.url);
        let mut running = stage
            .first
            .run(&if root_commits { script } else { script.fail() });
        let held = running.reaches(trap.hold()).await?;
        stage.shop.has_its_rows().await?;
        stage.shop.has_its_events().await?;
        stage.shop.bob_got(0).await?;
        held.release().await?;
        if !root_commits {
            running.is("failed").await?;
            stage.shop.settles().await?;
            continue;
        }
        running.is("committed").await?;
    }
    stage.shop.gained(&["child", "call of a child"]).await?;
    stage.shop.published("child").await?;
    stage.shop.bob_got(1).await
}

pub(super) async fn a_dropped_childs_locks_at_another_service_go_with_its_receipt(
    stage: &mut Stage,
) -> Result<()> {
    let [mut in_child, mut in_parent] = [Trap::new().await?, Trap::new().await?];
    let called = Script::default().lock(ORDERS).lock(STOCK);
    let child = Script::default().call(&stage.second.join_url(), called);
    let script = write("dropped a child").nested("", child.wait(&in_child.url).fail());
    let mut running = stage.first.run(&script.swallowed().wait(&in_parent.url));

    let held = running.reaches(in_child.hold()).await?;
    let (orders, stock) = (&stage.shop.databases.orders, &stage.shop.databases.stock);
    for database in [orders, stock] {
        let free = database.run("SELECT n FROM hot FOR UPDATE NOWAIT").await;
        ensure!(free.is_err(), "the call holds no lock in {}", database.name);
    }
    held.release().await?;
    let held = running.reaches(in_parent.hold()).await?;
    // The root is held and the sweep comes much later, so only the receipt can free the locks in this time. The promised
    // second is printed and not asserted, because four languages share the processors here.
    let began = std::time::Instant::now();
    tokio::try_join!(
        orders.run("SET LOCAL lock_timeout = 10000; SELECT n FROM hot FOR UPDATE"),
        stock.run("SET innodb_lock_wait_timeout = 10; SELECT n FROM hot FOR UPDATE")
    )?;
    eprintln!("the dropped child's locks were free after {:?}", began.elapsed());
    held.release().await?;
    running.is("committed").await?;
    stage.shop.gained(&["dropped a child"]).await?;
    stage.shop.was_locked(0).await
}

pub(super) async fn a_call_of_the_parent_outlives_a_child_that_was_open_at_its_end(
    stage: &mut Stage,
) -> Result<()> {
    let [mut in_call, mut after_call, mut in_child] =
        [Trap::new().await?, Trap::new().await?, Trap::new().await?];
    let url = stage.second.join_url();
    let hotel = Script::default().call(&url, write("hotel").wait(&in_call.url));
    let calls = Script::default().in_turn(hotel.wait(&after_call.url));
    let calls = calls.call(&url, write("car").fail()).swallowed();
    let airlines = Script::default().nested("full", write("full").wait(&in_child.url).fail());
    let airlines = airlines.swallowed().nested("flight", write("flight"));
    let mut running = stage.first.run(&Script::default().parallel(calls, airlines));

    let (call, child) = (
        running.reaches(in_call.hold()).await?,
        running.reaches(in_child.hold()).await?,
    );
    call.release().await?;
    // The caller has added the receipt, and the child is still open.
    running.reaches(after_call.hold()).await?.release().await?;
    child.release().await?;
    running.is("committed").await?;
    stage.shop.gained(&["hotel", "flight"]).await
}

pub(super) async fn children_nest_to_their_bound_and_no_deeper(stage: &mut Stage) -> Result<()> {
    let depth = contract::number("depth")?;
    let deepest = (0..depth).fold(write("deepest"), |inner, _| Script::default().nested("", inner));
    stage.first.run(&deepest).is("committed").await?;
    let too_deep = write("too deep").nested("", deepest);
    let answer = stage.first.run(&too_deep).fails_with("TOO_DEEP").await?;
    contains(answer.text("message")?, &[&depth.to_string()])?;
    stage.shop.gained(&["deepest"]).await
}

pub(super) async fn the_tree_of_what_committed_is_stored(stage: &mut Stage) -> Result<()> {
    let url = stage.second.join_url();
    let called = Script::default().nested("seat", only(STOCK, "tree"));
    // MySQL would keep the gap of an undone insert locked against the call below.
    let full = match stage.shop.databases.stock.kind {
        Kind::Mysql => only(ORDERS, "full"),
        _ => write("full"),
    };
    let script = only(ORDERS, "tree").nested("full", full.fail()).swallowed();
    let script = script.call(&url, write("full").fail()).swallowed();
    let script = script.nested("flight", Script::default().emit("tree").call(&url, called));
    let script = script.nested(&format!("a{}", "é".repeat(40)), Script::default().pay(1));
    let answer = stage.first.run(&script).is("committed").await?;
    stage.shop.gained(&["tree"]).await?;
    stage.shop.published("tree").await?;
    stage.shop.bob_got(1).await?;

    let show = format!("tx show {}", answer.text("id")?);
    let shown = stage.shop.databases.json(0, &show).await?;
    let line = |node: &Value| {
        let fields = ["depth", "kind", "name", "participants", "events"];
        let fields = fields.map(|field| node[field].to_string().replace('"', ""));
        fields.join(" ")
    };
    let lines = Vec::from_iter(shown.list("tree.nodes")?.iter().map(line));
    let expected = [
        "0 root null [orders] 0".to_owned(),
        "1 nested flight [] 1".to_owned(),
        format!("2 call {}/join [] 0", stage.second.address.ip()),
        "3 nested seat [stock] 0".to_owned(),
        format!("1 nested a{} [{LEDGER_A}] 0", "é".repeat(31)),
    ];
    ensure!(lines == expected, "the tree is {lines:#?}");
    Ok(())
}
