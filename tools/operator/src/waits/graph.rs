//! Lays the wait-for graph out as trees, with a head blocker at each root. A head blocker waits for nobody.
//!
//! Each wait is drawn once, so the drawing grows with the number of waits and not with the number of paths. Nothing
//! here recurses, because a chain may be a thousand waits long.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use covenant_client::v1::{LockOwner, LockWait};

use crate::view::outline::MAX_DEPTH;

/// A transaction in all its databases, another program's session, or a branch in doubt.
struct Node {
    /// Where it was first seen.
    participant: String,
    owner: LockOwner,
    /// Its own waits.
    waits: Vec<usize>,
    /// The waits that it blocks.
    blocks: Vec<usize>,
}

/// Waits, and the nodes that they connect. A wait's number is its index in [`Graph::waits`].
pub struct Graph {
    waits: Vec<LockWait>,
    nodes: Vec<Node>,
    /// For each wait, the node of its waiter.
    waiters: Vec<usize>,
    /// For each wait, the nodes of its blockers, each once.
    blockers: Vec<Vec<usize>>,
    in_cycle: Vec<bool>,
    behind_doubt: Vec<bool>,
}

/// Why a row is where it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A root that waits for nobody.
    Head,
    /// A root that is part of a cycle. Its own wait is further down in its tree.
    CycleStart,
    /// A root that goes on with a chain that was too deep for an earlier tree.
    Continuation,
    /// A wait for the row's parent.
    Wait,
    /// A wait whose own waiters are in a later tree.
    WaitContinued,
    /// A wait that an earlier tree has too. It is repeated so that its other head blocker has a tree.
    WaitRepeated,
}

/// One row of the drawing. A row's parent is the nearest row before it with a smaller depth.
pub struct Row<'a> {
    /// 0 for a root, and at most [`MAX_DEPTH`].
    pub depth: usize,
    /// Why it is here.
    pub role: Role,
    /// The blocker at a root, and otherwise the waiter. It is empty if nobody knows who holds the lock.
    pub owner: &'a LockOwner,
    /// Where it waits. At a root, where it blocks its first waiter.
    pub participant: &'a str,
    /// The wait; `None` at a root.
    pub wait: Option<&'a LockWait>,
    /// Whether the wait is part of a cycle.
    pub is_in_cycle: bool,
    /// The wait's blockers other than the row's parent.
    pub others: Vec<&'a LockOwner>,
    /// How many waits the owner blocks directly.
    pub blocks: usize,
}

/// What is drawn so far.
struct Progress {
    /// For each wait, whether it has a row.
    drawn: Vec<bool>,
    /// For each node, whether the waits that it blocks have their place.
    expanded: Vec<bool>,
}

impl Graph {
    /// Connects the waits.
    pub fn new(waits: Vec<LockWait>) -> Self {
        let (mut nodes, mut numbers) = (Vec::<Node>::new(), BTreeMap::new());
        let (mut waiters, mut blockers) = (Vec::new(), Vec::new());
        let unknown = [LockOwner::default()];
        for (number, wait) in waits.iter().enumerate() {
            let mut node = |owner: &LockOwner, is_waiter: bool| {
                let at = *numbers
                    .entry(key(number, wait, owner, is_waiter))
                    .or_insert(nodes.len());
                if at == nodes.len() {
                    nodes.push(Node {
                        participant: wait.participant.clone(),
                        owner: owner.clone(),
                        waits: Vec::new(),
                        blocks: Vec::new(),
                    });
                }
                let node = &mut nodes[at];
                let list = if is_waiter {
                    &mut node.waits
                } else {
                    &mut node.blocks
                };
                (list.last() != Some(&number)).then(|| {
                    list.push(number);
                    at
                })
            };
            waiters.extend(node(wait.waiter.as_ref().unwrap_or(&unknown[0]), true));
            let named = if wait.blockers.is_empty() {
                &unknown[..]
            } else {
                &wait.blockers
            };
            blockers.push(named.iter().filter_map(|one| node(one, false)).collect());
        }
        let mut graph = Self {
            waits,
            nodes,
            waiters,
            blockers,
            in_cycle: Vec::new(),
            behind_doubt: Vec::new(),
        };
        graph.in_cycle = graph.find_cycles();
        graph.behind_doubt = graph.behind(|owner| owner.in_doubt);
        graph
    }

    /// The waits, in the coordinator's order.
    pub fn waits(&self) -> &[LockWait] {
        &self.waits
    }

    /// Whether the wait with this number is part of a cycle.
    pub fn is_in_cycle(&self, wait: usize) -> bool {
        self.in_cycle[wait]
    }

    /// Whether the wait with this number is behind a branch in doubt, directly or through other waits.
    pub(crate) fn is_behind_branch_in_doubt(&self, wait: usize) -> bool {
        self.behind_doubt[wait]
    }

    /// Each blocker that is in doubt, with its participant and the number of waits directly behind it.
    pub fn branches_in_doubt(&self) -> impl Iterator<Item = (&str, &LockOwner, usize)> {
        let doubted = self
            .nodes
            .iter()
            .filter(|node| node.owner.in_doubt && !node.blocks.is_empty());
        doubted.map(|node| (&*node.participant, &node.owner, node.blocks.len()))
    }

    /// Keeps the wanted waits, and with a transaction's id only its own and those behind it. It also keeps everything
    /// that those wait for, so that each root is a true head blocker.
    pub fn around(self, id: &str, is_wanted: impl Fn(&LockWait) -> bool) -> Self {
        let behind = self.behind(|owner| owner.transaction_id == id);
        let is_own = |wait: usize| self.nodes[self.waiters[wait]].owner.transaction_id == id;
        let is_kept =
            |wait: usize| (id.is_empty() || behind[wait] || is_own(wait)) && is_wanted(&self.waits[wait]);
        let mut kept = Vec::from_iter((0..self.waits.len()).map(is_kept));
        if !kept.contains(&false) {
            return self;
        }
        let mut seen = vec![false; self.nodes.len()];
        let starts = (0..kept.len()).filter(|wait| kept[*wait]);
        for node in walk(
            starts.flat_map(|wait| self.blockers[wait].clone()),
            &mut seen,
            |node| self.awaited(node),
        ) {
            self.nodes[node].waits.iter().for_each(|wait| kept[*wait] = true);
        }
        let waits = self.waits.into_iter().zip(kept);
        let kept = waits.filter_map(|(wait, is_kept)| is_kept.then_some(wait));
        Self::new(kept.collect())
    }

    /// The trees: first those of branches in doubt, then cycles, then the head blockers with the most waits.
    pub fn rows(&self) -> Vec<Row<'_>> {
        let is_in_cycle = |node: &Node| node.waits.iter().any(|wait| self.in_cycle[*wait]);
        let mut roots = Vec::from_iter(self.nodes.iter().enumerate().filter_map(
            |(at, node)| match node.waits[..] {
                [] => Some((at, Role::Head)),
                _ => is_in_cycle(node).then_some((at, Role::CycleStart)),
            },
        ));
        roots.sort_by_key(|(at, role)| {
            let node = &self.nodes[*at];
            (
                !node.owner.in_doubt,
                *role == Role::Head,
                Reverse(node.blocks.len()),
            )
        });
        let (mut roots, mut rows) = (VecDeque::from(roots), Vec::new());
        let mut progress = Progress {
            drawn: vec![false; self.waits.len()],
            expanded: vec![false; self.nodes.len()],
        };
        while let Some((root, role)) = roots.pop_front() {
            if role == Role::CycleStart && progress.expanded[root] {
                continue;
            }
            let first = rows.len();
            let deeper = self.tree(root, role, &mut progress, &mut rows);
            deeper
                .into_iter()
                .rev()
                .for_each(|node| roots.push_front((node, Role::Continuation)));
            match (rows.len() - first, role) {
                (1, Role::Head) => {
                    rows.push(self.row(self.nodes[root].blocks[0], root, 1, Role::WaitRepeated))
                }
                (1, _) => rows.truncate(first),
                _ => {}
            }
        }
        rows
    }

    /// Adds the tree of one root, and returns the nodes whose waiters lie too deep for it. It goes breadth first,
    /// because in a queue each waiter is also blocked by those before it.
    fn tree<'a>(
        &'a self,
        root: usize,
        role: Role,
        progress: &mut Progress,
        rows: &mut Vec<Row<'a>>,
    ) -> Vec<usize> {
        let (mut children, mut deeper) = (BTreeMap::<Option<usize>, Vec<_>>::new(), Vec::new());
        let mut queue = VecDeque::from([(None, root, 1)]);
        progress.expanded[root] = true;
        while let Some((parent, blocker, depth)) = queue.pop_front() {
            for &wait in &self.nodes[blocker].blocks {
                if std::mem::replace(&mut progress.drawn[wait], true) {
                    continue;
                }
                let (waiter, mut role) = (self.waiters[wait], Role::Wait);
                if !std::mem::replace(&mut progress.expanded[waiter], true) {
                    if depth < MAX_DEPTH {
                        queue.push_back((Some(wait), waiter, depth + 1));
                    } else if self.nodes[waiter]
                        .blocks
                        .iter()
                        .any(|next| !progress.drawn[*next])
                    {
                        deeper.push(waiter);
                        role = Role::WaitContinued;
                    }
                }
                children
                    .entry(parent)
                    .or_default()
                    .push((wait, self.row(wait, blocker, depth, role)));
            }
        }
        rows.push(self.root(root, role));
        let mut stack = Vec::from_iter(children.remove(&None).into_iter().flatten().rev());
        while let Some((wait, row)) = stack.pop() {
            rows.push(row);
            stack.extend(children.remove(&Some(wait)).into_iter().flatten().rev());
        }
        deeper
    }

    fn root(&self, node: usize, role: Role) -> Row<'_> {
        let wait = self.nodes[node].blocks[0];
        Row {
            depth: 0,
            role,
            owner: self.blocker(wait, node),
            participant: &self.waits[wait].participant,
            wait: None,
            is_in_cycle: false,
            others: Vec::new(),
            blocks: self.nodes[node].blocks.len(),
        }
    }

    fn row(&self, number: usize, parent: usize, depth: usize, role: Role) -> Row<'_> {
        let (wait, waiter) = (&self.waits[number], &self.nodes[self.waiters[number]]);
        let others = self.blockers[number].iter().filter(|node| **node != parent);
        Row {
            depth,
            role,
            owner: wait.waiter.as_ref().unwrap_or(&waiter.owner),
            participant: &wait.participant,
            wait: Some(wait),
            is_in_cycle: self.in_cycle[number],
            others: others.map(|node| &self.nodes[*node].owner).collect(),
            blocks: waiter.blocks.len(),
        }
    }

    /// A node as this wait names it. A transaction has another session in each database.
    fn blocker(&self, wait: usize, node: usize) -> &LockOwner {
        let (one, known) = (&self.waits[wait], &self.nodes[node].owner);
        let is_it = |owner: &&LockOwner| key(wait, one, owner, false) == key(wait, one, known, false);
        one.blockers.iter().find(is_it).unwrap_or(known)
    }

    /// The nodes that this one waits for.
    fn awaited(&self, node: usize) -> Vec<usize> {
        let waits = self.nodes[node].waits.iter();
        waits.flat_map(|wait| &self.blockers[*wait]).copied().collect()
    }

    /// The nodes that wait for this one.
    fn awaiting(&self, node: usize) -> Vec<usize> {
        let blocked = self.nodes[node].blocks.iter();
        blocked.map(|wait| self.waiters[*wait]).collect()
    }

    /// For each wait, whether it is behind such an owner, directly or through other waits.
    fn behind(&self, is_start: impl Fn(&LockOwner) -> bool) -> Vec<bool> {
        let mut seen = vec![false; self.nodes.len()];
        let starts = (0..seen.len()).filter(|node| is_start(&self.nodes[*node].owner));
        walk(starts, &mut seen, |node| self.awaiting(node));
        let is_behind = |blockers: &Vec<usize>| blockers.iter().any(|node| seen[*node]);
        self.blockers.iter().map(is_behind).collect()
    }

    /// For each wait, whether it stays within one strongly connected component. This is Kosaraju's algorithm.
    fn find_cycles(&self) -> Vec<bool> {
        let count = self.nodes.len();
        let order = walk(0..count, &mut vec![false; count], |node| self.awaited(node));
        let (mut seen, mut components) = (vec![false; count], vec![0; count]);
        for first in order.into_iter().rev() {
            for node in walk([first], &mut seen, |node| self.awaiting(node)) {
                components[node] = first;
            }
        }
        let is_inside = |(waiter, blockers): (&usize, &Vec<usize>)| {
            blockers
                .iter()
                .any(|node| components[*node] == components[*waiter])
        };
        self.waiters.iter().zip(&self.blockers).map(is_inside).collect()
    }
}

/// What makes two owners the same node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    /// An id, and whether it is foreign.
    Transaction(String, bool),
    /// A participant and a session.
    Session(String, String),
    /// A participant and an id. The branch does not end when its transaction's waits do, so it is a node of its own.
    InDoubt(String, String),
    /// The number of a wait that does not name its waiter.
    Nameless(usize),
}

fn key(number: usize, wait: &LockWait, owner: &LockOwner, is_waiter: bool) -> Key {
    let (participant, id) = (&wait.participant, &owner.transaction_id);
    match (&**id, &*owner.session) {
        ("", "") if is_waiter => Key::Nameless(number),
        ("", session) if owner.in_doubt && !is_waiter => {
            Key::InDoubt(participant.clone(), session.to_owned())
        }
        ("", session) => Key::Session(participant.clone(), session.to_owned()),
        _ if owner.in_doubt && !is_waiter => Key::InDoubt(participant.clone(), id.clone()),
        _ => Key::Transaction(id.clone(), owner.foreign),
    }
}

/// Visits the unseen nodes that can be reached from `starts`, depth first, and returns each after its successors.
fn walk(
    starts: impl IntoIterator<Item = usize>,
    seen: &mut [bool],
    next: impl Fn(usize) -> Vec<usize>,
) -> Vec<usize> {
    let (mut order, mut stack) = (Vec::new(), vec![(None, Vec::from_iter(starts))]);
    while let Some((node, rest)) = stack.last_mut() {
        match rest.pop() {
            Some(one) if std::mem::replace(&mut seen[one], true) => {}
            Some(one) => stack.push((Some(one), next(one))),
            None => {
                order.extend(*node);
                stack.pop();
            }
        }
    }
    order
}
