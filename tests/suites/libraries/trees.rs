//! Runs seeded random trees of children over the services of all four languages, and compares the result with a model.
//!
//! The model is one rule: the work of a node exists if that node and all its ancestors committed. `SEED` and `TREES`
//! choose the seed and the number of trees, and `FIRST_TREE` begins at the tree that failed.

use covenant_tests::databases::{ORDERS, STOCK};
use covenant_tests::faults::dice::Dice;
use covenant_tests::prelude::*;
use futures_util::future::try_join_all;

use crate::script::Script;
use crate::service::{Language, Service};
use crate::shop::Shop;
use crate::traps::Trap;

const LANGUAGES: [Language; 4] = [Language::Rust, Language::Python, Language::Go, Language::Java];

/// The index of the fifth service, which is started for one tree and killed in it.
const DOOMED: usize = LANGUAGES.len();

/// One tree in so many has a kill.
const KILL_EVERY: u64 = 4;

const MAX_NODES: usize = 12;
const MAX_DEPTH: usize = 4;

/// How a node's own steps end.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Succeeds,
    Raises,
    BadSql(&'static str),
    /// It ignores the error of its statement, and tries to commit.
    Careless(&'static str),
}

struct Node {
    parent: Option<usize>,
    /// The service that it begins in, if it is the root or a call.
    service: Option<usize>,
    /// Whether this call runs while the parent's other children do.
    is_parallel: bool,
    /// The database that it writes before its children, and the one after them.
    writes: [Option<&'static str>; 2],
    emits: bool,
    pays: bool,
    fate: Fate,
    /// Whether its parent goes on if it fails.
    is_caught: bool,
}

/// The service of `host` is killed while the node `at` waits, before or after its children.
#[derive(Clone, Copy)]
struct Kill {
    host: usize,
    at: usize,
    is_early: bool,
}

struct Tree {
    number: u64,
    /// A parent comes before its children.
    nodes: Vec<Node>,
    kill: Option<Kill>,
}

fn pick<T: Copy>(dice: &mut Dice, choices: &[T]) -> T {
    choices[dice.below(choices.len())]
}

impl Tree {
    fn roll(seed: u64, number: u64) -> Self {
        let (dice, nodes) = (&mut Dice::new(seed, number), Vec::new());
        let mut tree = Self {
            number,
            nodes,
            kill: None,
        };
        let count = 2 + dice.below(MAX_NODES - 1);
        let payer = dice.below(count);
        for index in 0..count {
            let parents = Vec::from_iter((0..index).filter(|&one| tree.line(one).count() <= MAX_DEPTH));
            let parent = (index > 0).then(|| pick(dice, &parents));
            let service = (index == 0 || dice.below(2) == 0).then(|| dice.below(LANGUAGES.len()));
            let (database, any) = (pick(dice, &[ORDERS, STOCK]), [None, Some(ORDERS), Some(STOCK)]);
            let failures = [Fate::Raises, Fate::BadSql(database), Fate::Careless(database)];
            let fails = dice.below(if index == 0 { 10 } else { 4 }) == 0;
            tree.nodes.push(Node {
                parent,
                service,
                is_parallel: service.is_some() && dice.below(3) == 0,
                // Events need a branch, so the root always writes.
                writes: [pick(dice, &any), pick(dice, &any[usize::from(index == 0)..])],
                emits: dice.below(3) == 0,
                pays: index == payer,
                fate: if fails {
                    pick(dice, &failures)
                } else {
                    Fate::Succeeds
                },
                is_caught: dice.below(6) > 0,
            });
        }
        if number % KILL_EVERY == KILL_EVERY - 1 {
            let victim = dice.below(count);
            let host = tree.line(victim).find(|&one| tree.nodes[one].service.is_some());
            let host = host.expect("the root has a service");
            tree.nodes[host].service = Some(DOOMED);
            // At the root's end, a called service has returned its receipt, and its death must change nothing.
            let (at, is_early) = pick(
                dice,
                &[(victim, true), (victim, false), (victim, false), (0, false)],
            );
            tree.kill = Some(Kill { host, at, is_early });
        }
        tree
    }

    /// A node and its ancestors.
    fn line(&self, index: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(index), |&one| self.nodes[one].parent)
    }

    fn children(&self, index: usize) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(move |&one| self.nodes[one].parent == Some(index))
    }

    fn label(&self, index: usize) -> String {
        format!("tree {} node {index}", self.number)
    }

    /// Whether a node commits into its parent, if it is run.
    fn commits(&self, index: usize) -> bool {
        let is_killed = |kill: Kill| kill.host == index && self.line(kill.at).any(|one| one == index);
        self.nodes[index].fate == Fate::Succeeds
            && !self.kill.is_some_and(is_killed)
            && self
                .children(index)
                .all(|child| self.nodes[child].is_caught || self.commits(child))
    }

    fn script(&self, index: usize, urls: &[String], trap: &str) -> Script {
        let (node, label) = (&self.nodes[index], self.label(index));
        let own = |mut script: Script, is_early: bool| {
            if let Some(database) = node.writes[usize::from(!is_early)] {
                script = script.insert(database, &label);
            }
            match self.kill {
                Some(kill) if (kill.at, kill.is_early) == (index, is_early) => script.wait(trap),
                _ => script,
            }
        };
        let mut script = own(Script::default(), true);
        script = if node.emits { script.emit(&label) } else { script };
        let [calls, in_turn] = [true, false].map(|is_parallel| {
            let children = self
                .children(index)
                .filter(|&one| self.nodes[one].is_parallel == is_parallel);
            children.fold(Script::default(), |script, child| {
                let steps = self.script(child, urls, trap);
                let script = match self.nodes[child].service {
                    Some(service) => script.call(&urls[service], steps),
                    None => script.nested(&self.label(child), steps),
                };
                if self.nodes[child].is_caught {
                    script.swallowed()
                } else {
                    script
                }
            })
        });
        script = own(script.parallel(calls, in_turn), false);
        script = if node.pays { script.pay(1) } else { script };
        match node.fate {
            Fate::Succeeds => script,
            Fate::Raises => script.fail(),
            Fate::BadSql(database) => script.bad_sql(database),
            Fate::Careless(database) => script.bad_sql(database).swallowed(),
        }
    }
}

#[derive(Default, Debug)]
struct Tally {
    nodes: usize,
    surviving: usize,
    kills: usize,
    dead_roots: usize,
    paid: i64,
}

#[tokio::test]
async fn the_databases_hold_the_work_of_those_whose_ancestors_all_committed() -> Result<()> {
    let (seed, first, count) = (
        tier::seed(1)?,
        tier::number("FIRST_TREE", 0)?,
        tier::number("TREES", 32)?,
    );
    let (mut shop, mut tally) = (Shop::start().await?, Tally::default());
    let start = |language| Service::start(language, &shop.databases, None);
    let mut services = try_join_all(LANGUAGES.map(start)).await?;
    for number in first..first + count {
        let played = play(&mut shop, &mut services, Tree::roll(seed, number), &mut tally).await;
        played.with_context(|| {
            let tails = Vec::from_iter(services.iter().map(|service| service.process.tail())).join("\n");
            format!("{tails}\nto repeat it, set SEED={seed} FIRST_TREE={number} TREES=1")
        })?;
    }
    if tally.dead_roots > 0 {
        wait_until("the sweep", 2 * WAIT_LIMIT, async || shop.settles().await).await?;
    }
    shop.settles().await?;
    shop.has_its_events().await?;
    shop.bob_got(tally.paid).await?;
    println!("{count} trees with the seed {seed}: {tally:?}");
    ensure!(count < 32 || tally.kills > 0 && tally.surviving > 0, "{tally:?}");
    Ok(())
}

async fn play(shop: &mut Shop, services: &mut Vec<Service>, tree: Tree, tally: &mut Tally) -> Result<()> {
    services.truncate(DOOMED);
    if tree.kill.is_some() {
        let language = LANGUAGES[(tree.number / KILL_EVERY) as usize % LANGUAGES.len()];
        services.push(Service::start(language, &shop.databases, None).await?);
    }
    let (mut trap, urls) = (
        Trap::new().await?,
        Vec::from_iter(services.iter().map(Service::join_url)),
    );
    let (script, root) = (tree.script(0, &urls, &trap.url), tree.nodes[0].service);
    // A root that lives ends its whole tree. Only a dead one leaves branches to the sweep after the deadline.
    let script = if root == Some(DOOMED) {
        script.within(WAIT_LIMIT)
    } else {
        script
    };
    let mut running = services[root.expect("the root has a service")].run(&script);

    // If a failure ends a node before it waits, its host has failed anyway or commits without it.
    let (mut tree, mut is_root_dead) = (tree, false);
    match running.unless_answered(trap.hold()).await? {
        Some(held) => {
            services[DOOMED].process.kill()?;
            tally.kills += 1;
            is_root_dead = root == Some(DOOMED);
            // Its receiver may be the process that was killed.
            let _ = held.release().await;
        }
        None => tree.kill = None,
    }
    if is_root_dead {
        tally.dead_roots += 1;
        running.has_no_answer().await?;
    } else {
        running
            .is(if tree.commits(0) { "committed" } else { "failed" })
            .await?;
    }

    tally.nodes += tree.nodes.len();
    for (index, node) in tree.nodes.iter().enumerate() {
        if tree.line(index).all(|one| tree.commits(one)) {
            let label = tree.label(index);
            node.writes
                .iter()
                .flatten()
                .for_each(|database| shop.expect_in(database, &label));
            if node.emits {
                shop.expect_event(&label);
            }
            tally.surviving += 1;
            tally.paid += i64::from(node.pays);
        }
    }
    shop.has_its_rows()
        .await
        .with_context(|| format!("after {}", script.request()))
}
