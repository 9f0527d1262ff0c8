//! Answers the requests that come through a [`Handle`](crate::Handle).

use std::task::{Context, Poll, ready};
use std::time::Duration;

use covenant_rules::Xid;
use covenant_rules::participant::Event;

use super::Driver;
use super::shutdown::Shutdown;
use crate::Resource;
use crate::config::{DEFAULT_LEAVE_MS, MAX_LISTED_IN_DOUBT, MAX_SCANNED_BRANCHES};
use crate::handle::{AgedBranch, BranchPage, Command, InDoubtBranch, InDoubtList, Reply};

impl<R: Resource> Driver<R> {
    pub(super) fn poll_command(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.leave.is_some() {
            return Poll::Pending;
        }
        // A reply fails only if its caller has gone away.
        match ready!(self.commands.poll_recv(cx)) {
            Some(Command::InDoubt(reply)) => drop(reply.send(self.in_doubt())),
            Some(Command::Figures(reply)) => {
                let mut figures = Box::new(self.tally.figures(self.now()));
                figures.spans = self.traced.as_ref().map(|traced| traced.figures());
                drop(reply.send(figures));
            }
            Some(Command::Branches(from, limit, reply)) => drop(reply.send(self.branches(from, limit))),
            Some(Command::Forget(xid, by, reply)) => {
                let request = self.ordered(reply);
                self.step(cx, Event::Forget { request, xid, by });
            }
            Some(Command::Resolve(xid, what, by, reply)) => {
                let consult = Event::Consult {
                    request: self.ordered(reply),
                    xid,
                    what,
                    by,
                };
                self.step(cx, consult);
            }
            Some(Command::Shutdown(deadline, reply)) => self.start_leaving(cx, deadline, Some(reply)),
            None => self.start_leaving(cx, Duration::from_millis(DEFAULT_LEAVE_MS), None),
        }
        Poll::Ready(())
    }

    /// Stores `reply` until the machine answers, and returns the request's number.
    fn ordered(&mut self, reply: Reply) -> u64 {
        let request = self.next_request;
        self.next_request += 1;
        self.answers.insert(request, reply);
        request
    }

    fn start_leaving(&mut self, cx: &mut Context<'_>, deadline: Duration, reply: Option<Reply>) {
        tracing::info!(
            calls = self.calls.len(),
            "shutting down: taking no new work, and finishing the calls in progress"
        );
        self.leave = Some(Shutdown::new(deadline, reply));
        self.again = true;
        if self.link.session().is_none() {
            self.link.close();
            self.step(cx, Event::SessionEnded);
        }
    }

    fn branches(&self, from: Option<Xid>, limit: usize) -> BranchPage {
        let now = self.started.elapsed();
        let mut page = BranchPage::default();
        for (looked_at, (xid, branch)) in self.machine.open_branches(from).enumerate() {
            if looked_at == MAX_SCANNED_BRANCHES || page.branches.len() == limit {
                page.next = Some(xid);
                break;
            }
            page.branches.extend(branch.map(|branch| AgedBranch {
                age: now.saturating_sub(Duration::from_millis(branch.since)),
                branch,
            }));
        }
        page
    }

    fn in_doubt(&self) -> InDoubtList {
        let now = self.started.elapsed();
        let branch = |doubt: covenant_rules::participant::Doubt| InDoubtBranch {
            xid: doubt.xid,
            transaction_id: doubt.transaction_id,
            age: now.saturating_sub(Duration::from_millis(doubt.since)),
        };
        InDoubtList {
            total: self.machine.in_doubt().count(),
            branches: self
                .machine
                .in_doubt()
                .take(MAX_LISTED_IN_DOUBT)
                .map(branch)
                .collect(),
        }
    }
}
