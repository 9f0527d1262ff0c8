//! Records which nested transactions and calls are part of a commit. The tree is only shown, so nothing here can fail.

use std::collections::BTreeSet;

use covenant_agent::xa::MAX_TREE_BYTES;
use covenant_proto::v1::{Tree, TreeNode};
use prost::Message;

/// The longest name of a nested transaction or a call, in bytes. A longer one is cut.
pub const MAX_NAME_BYTES: usize = 64;

/// A node below the root takes at least four bytes, so more than these can never be stored.
const MAX_NODES: usize = MAX_TREE_BYTES / 4;

/// A transaction or a child, with everything that has committed into it.
#[derive(Default, PartialEq, Debug)]
pub(crate) struct Node {
    name: String,
    participants: BTreeSet<String>,
    pub(crate) events: u32,
    /// Their depths count from this node.
    below: Vec<TreeNode>,
    omitted: u32,
}

impl Node {
    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: cut(name),
            ..Self::default()
        }
    }

    pub(crate) fn uses(&mut self, participant: &str) {
        if !self.participants.contains(participant) {
            self.participants.insert(participant.to_owned());
        }
    }

    pub(crate) fn has_children(&self) -> bool {
        !self.below.is_empty()
    }

    pub(crate) fn add_child(&mut self, child: &Self) {
        self.add(child.whole());
    }

    /// Adds the tree of a receipt. One that is missing or malformed counts as one node.
    pub(crate) fn add_call(&mut self, target: &str, tree: Option<Tree>) {
        let is_tree = |tree: &Tree| {
            let follows = |pair: &[TreeNode]| (1..=pair[0].depth + 1).contains(&pair[1].depth);
            tree.nodes.first().is_some_and(|root| root.depth == 0) && tree.nodes.windows(2).all(follows)
        };
        let mut tree = tree.filter(is_tree).unwrap_or_else(|| Self::default().whole());
        target.clone_into(&mut tree.nodes[0].name);
        tree.nodes[0].call = true;
        self.add(tree);
    }

    /// The tree without as many of its last nodes as its bound requires. `None` if not even the root fits.
    pub(crate) fn fitted(&self) -> Option<Tree> {
        let mut tree = self.whole();
        while tree.encoded_len() > MAX_TREE_BYTES {
            tree.nodes.pop();
            tree.omitted = tree.omitted.saturating_add(1);
        }
        (!tree.nodes.is_empty()).then_some(tree)
    }

    fn whole(&self) -> Tree {
        let own = TreeNode {
            depth: 0,
            name: self.name.clone(),
            call: false,
            participants: self.participants.iter().cloned().collect(),
            events: self.events,
        };
        Tree {
            nodes: [own].into_iter().chain(self.below.iter().cloned()).collect(),
            omitted: self.omitted,
        }
    }

    fn add(&mut self, tree: Tree) {
        self.omitted = self.omitted.saturating_add(tree.omitted);
        for node in tree.nodes {
            if self.below.len() == MAX_NODES {
                self.omitted = self.omitted.saturating_add(1);
                continue;
            }
            self.below.push(TreeNode {
                depth: node.depth + 1,
                name: cut(&node.name),
                ..node
            });
        }
    }
}

fn cut(name: &str) -> String {
    name[..name.floor_char_boundary(MAX_NAME_BYTES)].to_owned()
}

#[cfg(test)]
mod tests {
    use covenant_agent::xa::with_tree;

    use super::*;
    use crate::protocol::wire::tests::vector;

    #[test]
    fn a_child_with_a_call_gives_the_tree_of_the_vectors() {
        let (mut root, mut flight, mut called) = (Node::default(), Node::named("flight"), Node::default());
        root.uses("orders");
        called.uses("seats");
        flight.events = 1;
        flight.add_call("airline/book", called.fitted());
        root.add_child(&flight);
        let text = with_tree("", &root.fitted().unwrap().encode_to_vec());
        assert_eq!(text.trim_start(), vector("tree"));
    }

    #[test]
    fn a_large_tree_loses_its_last_nodes_and_counts_them() {
        let mut root = Node::default();
        (0..1_000).for_each(|n| root.add_child(&Node::named(&format!("{n:03}{}", "é".repeat(40)))));
        let tree = root.fitted().unwrap();
        assert!(tree.encoded_len() <= MAX_TREE_BYTES);
        assert_eq!(tree.nodes.len() + tree.omitted as usize, 1_001);
        assert_eq!(tree.nodes[1].name, format!("000{}", "é".repeat(30)));
    }

    #[test]
    fn a_receipt_without_a_sound_tree_counts_as_one_node() {
        for depths in [&[][..], &[1], &[0, 0], &[0, 2], &[0, u32::MAX, 1]] {
            let node = |&depth| TreeNode {
                depth,
                ..TreeNode::default()
            };
            let (mut root, nodes) = (Node::default(), depths.iter().map(node).collect());
            root.add_call("hotel", Some(Tree { nodes, omitted: 0 }));
            let expected = TreeNode {
                name: "hotel".into(),
                call: true,
                ..node(&1)
            };
            assert_eq!(root.below, [expected], "{depths:?}");
        }
    }
}
