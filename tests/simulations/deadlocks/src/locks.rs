//! Simulates the row locks of all databases, and knows the true wait-for graph.

use std::collections::{BTreeMap, BTreeSet};

/// A run of a transaction, or of another program's.
pub(crate) type Run = usize;

/// A database and a row in it.
pub(crate) type Row = (usize, usize);

/// One request for a lock, granted or waiting.
#[derive(Clone, Copy)]
pub(crate) struct Request {
    pub(crate) run: Run,
    pub(crate) is_shared: bool,
    /// Numbers the statement.
    pub(crate) statement: u64,
    /// The connection that runs the statement. A pool gives it to another run afterwards.
    pub(crate) session: usize,
    pub(crate) since: u64,
}

/// Each row's requests in the order of their arrival. A request waits for the earlier ones that it conflicts with,
/// even those of its own run: they come from another service, which has another branch.
#[derive(Default)]
pub(crate) struct Locks(BTreeMap<Row, Vec<Request>>);

pub(crate) struct Wait {
    pub(crate) row: Row,
    pub(crate) request: Request,
    pub(crate) blockers: Vec<Run>,
}

impl Locks {
    pub(crate) fn request(&mut self, row: Row, request: Request) {
        self.0.entry(row).or_default().push(request);
    }

    pub(crate) fn release(&mut self, which: impl Fn(&Request) -> bool) {
        self.0
            .values_mut()
            .for_each(|queue| queue.retain(|one| !which(one)));
    }

    /// The lowest session of the database that no statement is waiting on.
    pub(crate) fn free_session(&self, database: usize) -> usize {
        let waits = self.waits().into_iter().filter(|wait| wait.row.0 == database);
        let busy = BTreeSet::from_iter(waits.map(|wait| wait.request.session));
        (0..=busy.len())
            .find(|session| !busy.contains(session))
            .unwrap_or(0)
    }

    pub(crate) fn waits(&self) -> Vec<Wait> {
        let mut waits = Vec::new();
        for (row, queue) in &self.0 {
            for (at, request) in queue.iter().enumerate() {
                let conflicts = |one: &&Request| !(one.is_shared && request.is_shared);
                let blockers = Vec::from_iter(queue[..at].iter().filter(conflicts).map(|one| one.run));
                if !blockers.is_empty() {
                    let (row, request) = (*row, *request);
                    waits.push(Wait {
                        row,
                        request,
                        blockers,
                    });
                }
            }
        }
        waits
    }
}

/// Whether a run waits for itself along these waits. It shares no code with the graph under test.
pub(crate) fn is_on_cycle(waits: &[Wait], run: Run) -> bool {
    let (mut seen, mut next) = (BTreeSet::new(), vec![run]);
    while let Some(from) = next.pop() {
        let own = waits.iter().filter(|wait| wait.request.run == from);
        next.extend(own.flat_map(|wait| &wait.blockers).filter(|to| seen.insert(**to)));
    }
    seen.contains(&run)
}
