//! Shows the tree of the nested transactions and calls that committed.
//!
//! Applications write the tree, and the coordinator stores it unread. So nothing here trusts its depths or its names.

use covenant_agent::xa;
use covenant_client::View;
use covenant_client::v1::{Outcome, Tree, TreeNode};
use covenant_kit::object::Object;
use covenant_kit::table::Table;
use prost::Message;

use super::outline::{self, MAX_DEPTH};
use super::{counted, escape, text};

/// What to say about a tree that is no `Tree` message.
pub(crate) const UNREADABLE: &str = "The application stored a tree of nested transactions that cannot be read. The outcome does not depend on it.";

/// The tree in the first list that has one, if the transaction committed. `view` must have its operations.
///
/// In the result only the first node has the depth 0, and no node is more than one level below the node before it.
pub fn read(view: &View) -> Result<Option<Tree>, prost::DecodeError> {
    let stored = view.branches.iter().find_map(|one| xa::read_tree(&one.operation));
    let Some(bytes) = stored.filter(|_| view.outcome() == Outcome::Committed) else {
        return Ok(None);
    };
    let (mut tree, mut deepest) = (Tree::decode(&*bytes)?, 0);
    for node in &mut tree.nodes {
        node.depth = node.depth.max(1).min(deepest);
        deepest = node.depth + 1;
    }
    Ok(Some(tree).filter(|tree| !tree.nodes.is_empty()))
}

/// A tree. Its nodes are a flat list, because parsers limit how deep objects may be nested.
pub fn object(tree: &Tree) -> Object {
    let node = |one: &TreeNode| {
        Object::default()
            .with("depth", one.depth)
            .with("name", text(&one.name))
            .with("kind", kind(one))
            .with("participants", &one.participants)
            .with("events", one.events)
    };
    Object::default()
        .with_list("nodes", tree.nodes.iter().map(node))
        .with("omitted", tree.omitted)
}

/// `root`, `call` or `nested`.
pub fn kind(node: &TreeNode) -> &'static str {
    match (node.depth, node.call) {
        (0, _) => "root",
        (_, true) => "call",
        (_, false) => "nested",
    }
}

/// A node's name for people, with its depth if the drawing cannot show that.
pub fn name(node: &TreeNode) -> String {
    let name = match (node.name.trim(), node.depth) {
        ("", 0) => "the transaction".to_owned(),
        ("", _) => "(no name)".to_owned(),
        _ => escape(&node.name),
    };
    match node.depth as usize > MAX_DEPTH {
        true => format!("{name} (at depth {})", node.depth),
        false => name,
    }
}

/// The databases and other participants that a node used itself.
pub fn participants(node: &TreeNode) -> String {
    escape(&node.participants.join(", "))
}

/// A sentence about the nodes that the application left out, if there are any.
pub fn omitted(tree: &Tree) -> Option<String> {
    let parts = counted(tree.omitted.into(), "more part");
    (tree.omitted > 0).then(|| format!("The application had no room to record {parts} that also committed."))
}

/// The drawing for a terminal.
pub fn table(tree: &Tree) -> Table {
    let mut table = Table::new(&["WHAT-COMMITTED", "KIND", "PARTICIPANTS", "EVENTS"]).right(&[3]);
    let lines = outline::lines(&Vec::from_iter(tree.nodes.iter().map(|one| one.depth as usize)));
    for (node, line) in tree.nodes.iter().zip(lines) {
        let (kind, events) = (kind(node).to_owned(), node.events.to_string());
        table.row(vec![line + &name(node), kind, participants(node), events]);
    }
    table
}
