//! Keeps the work of a transaction and of its open *children*, its nested transactions, apart. So an abort can forget
//! exactly its own.

use std::mem::take;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use crate::Error;
use crate::protocol::tree::Node;
use crate::protocol::work::Work;

/// How a child has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Committed,
    Aborted,
}

/// The transaction or child that a handle, a connection or a call belongs to.
#[derive(Default)]
pub(super) struct Scope {
    /// 0 for the transaction itself.
    pub(super) depth: usize,
    /// Set only under the lock of the state. Until then the scope has the level at its depth.
    pub(super) end: OnceLock<End>,
    /// How many of its statements are running, or waiting for their turn.
    pub(super) statements: AtomicUsize,
    /// How many of its calls to other services are neither accepted nor dropped. It cannot commit before this is 0.
    pub(super) open_calls: AtomicUsize,
}

/// What a transaction or an open child has gathered, including the work of its committed children.
#[derive(Default)]
pub(super) struct Level {
    pub(super) scope: Arc<Scope>,
    pub(super) work: Work,
    pub(super) node: Node,
}

/// The transaction, and then its open children from the outermost to the innermost.
pub(super) struct Levels(Vec<Level>);

impl Default for Levels {
    fn default() -> Self {
        Self(vec![Level::default()])
    }
}

impl Levels {
    pub(super) fn root(&mut self) -> &mut Level {
        &mut self.0[0]
    }

    /// The level of a scope that has not ended.
    pub(super) fn of(&mut self, scope: &Scope) -> &mut Level {
        &mut self.0[scope.depth]
    }

    pub(super) fn innermost(&mut self) -> &mut Level {
        self.0.last_mut().expect("the root never ends")
    }

    pub(super) fn depth(&self) -> usize {
        self.0.len() - 1
    }

    pub(super) fn push(&mut self, name: &str) -> Arc<Scope> {
        let scope = Arc::new(Scope {
            depth: self.0.len(),
            ..Scope::default()
        });
        self.0.push(Level {
            scope: scope.clone(),
            work: Work::default(),
            node: Node::named(name),
        });
        scope
    }

    /// Ends an open child and its open descendants, and returns their levels.
    pub(super) fn end(&mut self, scope: &Scope, end: End) -> Vec<Level> {
        assert!(scope.depth > 0, "only a child ends here");
        let ended = self.0.split_off(scope.depth);
        for level in &ended {
            let _ = level.scope.end.set(end);
        }
        ended
    }

    /// Takes the work of all levels, for a rollback.
    pub(super) fn take_work(&mut self) -> Vec<Work> {
        self.0.iter_mut().map(|level| take(&mut level.work)).collect()
    }

    /// Checks the limits that only the work of all levels together can exceed.
    pub(super) fn check_sum(&self) -> Result<(), Error> {
        if self.depth() == 0 {
            return Ok(());
        }
        let mut sum = Work::default();
        self.0
            .iter()
            .try_for_each(|level| sum.absorb(level.work.clone()))?;
        sum.participants().map(drop)
    }
}
