//! Connects the loop to the hold of a snapshot, and refuses a snapshot that could be torn (section 18).

use covenant_agent::xa::XaId;
use covenant_rules::coordinator::NoHold;
use covenant_rules::{Millis, Name};
use tokio::sync::oneshot;
use tonic::{Code, Status};

use crate::databases::not_whole;
use crate::driver::{Driver, Handle};
use crate::refusal;

pub(crate) fn hold_broken(why: &str) -> Status {
    let why = format!("the hold on commits did not last, so there is no snapshot: {why}");
    refusal::new(Code::FailedPrecondition, "HOLD_BROKEN", why)
}

fn refused(why: NoHold) -> Status {
    match why {
        NoHold::Suspect => not_whole("the coordinator is SUSPECT; see `covenant status`"),
        NoHold::Heuristic(name) => not_whole(&format!(
            "{name} has a hazard or a manual decision; see `covenant heuristic list`"
        )),
        NoHold::Paused(name) => not_whole(&format!(
            "an operator has paused a commit in {name}; see `covenant in-doubt`"
        )),
        NoHold::Away(name) => hold_broken(&format!("the agent of {name} has lost its session")),
        NoHold::Expired => hold_broken("its time ran out; try again, or allow a longer hold"),
        _ => {
            hold_broken("the coordinator has restarted, a standby has taken over, or another hold has begun")
        }
    }
}

impl Handle {
    /// N2: waits until no hold is in force. It comes before an answer on which the caller drops its own record, because a
    /// backup could otherwise have that record neither in its log nor in its databases.
    pub(crate) async fn outlast_hold(&self) -> Result<(), Status> {
        let (waiter, ended) = oneshot::channel();
        let wait = |driver: &mut Driver| {
            driver.databases.holds.answers.push(waiter);
            Ok(())
        };
        // The call has taken effect, so it must not get a refusal.
        self.call(wait).await.map_err(|_| refusal::unanswered())?;
        let _ = ended.await;
        Ok(())
    }
}

impl Driver {
    /// Whether a hold could begin now. `false` says that it must wait for its turn.
    pub(crate) fn may_hold(&self, names: &[Name]) -> Result<bool, Status> {
        self.check_takes_work()?;
        match self.machine.may_hold(self.clock.now(), names) {
            Err(NoHold::Busy) => Ok(false),
            // The agents' reports say more about a database that is away.
            Ok(()) | Err(NoHold::Away(_)) => self.roster().stampers(names).map(|_| true),
            Err(why) => Err(refused(why)),
        }
    }

    /// Begins a hold. The result completes when the databases have every decided commit.
    pub(crate) fn begin_hold(
        &mut self,
        id: u64,
        names: &[Name],
        limit_ms: Millis,
    ) -> Result<oneshot::Receiver<()>, Status> {
        self.read_clocks();
        let begun = self.machine.begin_hold(self.clock.step_time, id, names, limit_ms);
        begun.map_err(refused)?;
        let (waiter, drained) = oneshot::channel();
        let holds = &mut self.databases.holds;
        (holds.latest, holds.waiter) = ((id, names.to_vec()), Some(waiter));
        Ok(drained)
    }

    /// N5: judges the branches that an agent has found prepared during the hold.
    pub(crate) fn check_prepared(&mut self, name: &Name, prepared: &[String]) -> Result<(), Status> {
        for text in prepared {
            let id = XaId::parse(text)
                .ok_or_else(|| not_whole(&format!("the agent of {name} sent an invalid XA id")))?;
            let found = self.transaction_of(&id.branch);
            if !found.is_ok_and(|found| {
                covenant_losses::is_uncommitted(&self.machine, name, &id.branch, &found.view)
            }) {
                return Err(not_whole(&format!(
                    "transaction {} is prepared in {name}, and may have committed elsewhere; see `covenant branch list`",
                    id.branch.transaction_id
                )));
            }
        }
        Ok(())
    }

    /// Ends a hold, and returns its databases if it has lasted.
    pub(crate) fn release_hold(&mut self, id: u64) -> Result<Vec<Name>, Status> {
        self.read_clocks();
        let (result, effects) = self.machine.release_hold(self.clock.step_time, id);
        self.observe_step(false, &effects);
        self.perform(effects);
        result.map_err(refused)?;
        let (latest, names) = self.databases.holds.latest.clone();
        (latest == id)
            .then_some(names)
            .ok_or_else(|| refused(NoHold::Unknown))
    }

    /// Wakes what waits for the hold. It runs once in each round of the loop.
    pub(in crate::driver) fn tend_hold(&mut self) {
        let holds = &mut self.databases.holds;
        if self.machine.hold().is_none() {
            holds.waiter = None;
            holds.answers.clear();
            for call in std::mem::take(&mut holds.actions) {
                self.call_step(call);
            }
            return;
        }
        // A24: the acknowledgement of a commit that is visible already may take 50 ms more.
        let is_visible = |(xid, name)| {
            self.transactions
                .visible
                .get(&xid)
                .is_some_and(|all| all.contains(name))
        };
        if let Some(waiter) = holds
            .waiter
            .take_if(|_| self.machine.hold_awaits().all(is_visible))
        {
            // The reader may have hung up.
            let _ = waiter.send(());
        }
    }
}
