//! Checks every interleaving of two coordinators around a log in PostgreSQL that has one accident (H11 to H14).
//!
//! Like `takeover.rs`, it models the requests of covenant-cluster, has no clocks, and lets a request arrive late, twice or
//! never. A heartbeat and its answer are one step. It leaves out what the guarantees exclude: an operator's `accept`, and
//! an accident that loses a takeover. Of the requests that were sent before a snapshot is put back, only a fold arrives
//! after it.

use std::collections::BTreeSet;

use stateright::{Checker, HasDiscoveries, Model, Property};

const MEMBERS: usize = 2;
const TAKES: Token = 2;
const WRITES: u8 = 2;

type Token = u8;
/// The writer of each batch.
type Log = Vec<Token>;

#[derive(Clone, Copy, PartialEq, Hash, Default, Debug)]
enum Accident {
    #[default]
    SynchronousFailover,
    AsynchronousFailover,
    /// The server comes back from a snapshot, at the same place. Only here do commits leave proofs, which would otherwise
    /// hide a fault in the rules for failovers.
    Snapshot,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Planted {
    LaggingStandbyVouches,
    RefusedHeartbeatCounts,
    ConfirmWithoutWait,
    LockUntilAnswer,
    ConfirmByRead,
    FoldBeyondEnd,
    FollowWithoutWait,
    FenceWithoutProofs,
}

/// What a server has stored.
#[derive(Clone, PartialEq, Hash, Default, Debug)]
struct Tables {
    log: Log,
    /// The replica from which the folded values were taken.
    folded: Log,
    owner: Token,
    /// The timeline on which the owner took the log.
    taken_on: u8,
    is_unchecked: bool,
    is_closed: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Change {
    Take { seen: Token, is_unchecked: bool },
    Append,
    Fold,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Request {
    token: Token,
    timeline: u8,
    replica: Log,
    change: Change,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
enum Role {
    #[default]
    Standby,
    Taking(Token),
    Owner(Token),
    Writing(Token),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
struct Member {
    role: Role,
    replica: Log,
    /// The token of this process's last leadership.
    owned: Option<Token>,
    /// Whether this process has been at the end of the log before it moved.
    has_followed: bool,
    /// Whether it has seen a heartbeat since the server started.
    is_warm: bool,
}

#[derive(Clone, PartialEq, Hash, Default, Debug)]
struct State {
    accident: Accident,
    has_happened: bool,
    primary: Tables,
    timeline: u8,
    /// The server's standby, or its snapshot.
    copy: Tables,
    /// The owner that the former primary shows. That server answers reads, and none of its commits ends.
    replaced: Option<Token>,
    lock: Option<Token>,
    members: [Member; MEMBERS],
    sent: BTreeSet<Request>,
    takes: Token,
    writes: u8,
    has_restarted: bool,
    /// The batches on which an owner has acted, for example by delivering a COMMIT.
    delivered: Log,
    denied_a_commit: bool,
    lease_without_heartbeat: bool,
}

#[derive(Clone, PartialEq, Debug)]
enum Step {
    Arrive(Request),
    Replicate,
    Happen,
    Proceed(usize),
    Heartbeat(usize),
    Fold(usize),
    /// An owner says NOT_FOUND, or fences, for an id that its replica lacks.
    Deny(usize),
    AskForProofs(usize),
    /// A leadership ends, and the process goes on.
    GiveUp(usize),
    /// A process vanishes, and another starts without its directory.
    Vanish(usize),
}

struct LogDatabase(Option<Planted>);

impl State {
    fn is_synchronous(&self) -> bool {
        self.accident == Accident::SynchronousFailover
    }

    /// Whether a commit ends now. The wait of any earlier one may have been cancelled, so it is visible all the same.
    fn commits_end(&self) -> bool {
        !self.is_synchronous() || self.copy == self.primary
    }

    fn has_moved(&self) -> bool {
        self.primary.taken_on != self.timeline
    }

    /// Whether the primary confirms this leadership.
    fn confirms(&self, token: Token, replica: &Log) -> bool {
        let Tables { owner, log, .. } = &self.primary;
        *owner == token && !self.has_moved() && !self.primary.is_closed && log.len() >= replica.len()
    }

    fn send(&mut self, who: usize, token: Token, change: Change) {
        self.sent.insert(Request {
            token,
            timeline: self.timeline,
            replica: self.members[who].replica.clone(),
            change,
        });
    }

    /// Drops what can no longer matter, so that equal states look equal.
    fn simplify(&mut self) {
        let is_snapshot = self.accident == Accident::Snapshot;
        if self.has_happened && !self.is_synchronous() {
            self.copy = Tables::default();
        }
        for member in &mut self.members {
            member.is_warm &= is_snapshot;
            member.has_followed |= is_snapshot;
        }
        self.members.sort();
        let (tables, timeline) = (&self.primary, self.timeline);
        self.sent.retain(|one| {
            let is_open = match one.change {
                Change::Take { seen, .. } => seen == tables.owner,
                Change::Append => one.token == tables.owner,
                Change::Fold => return true,
            };
            is_open && one.timeline == timeline && one.replica == tables.log
        });
    }

    fn happen(&mut self) -> Option<()> {
        (!self.has_happened && (self.is_synchronous() || self.copy.owner == self.primary.owner))
            .then_some(())?;
        let former = std::mem::replace(&mut self.primary, self.copy.clone());
        self.replaced = self.is_synchronous().then_some(former.owner);
        (self.has_happened, self.lock) = (true, None);
        match self.accident {
            Accident::Snapshot => self.sent.retain(|one| one.change == Change::Fold),
            _ => self.timeline += 1,
        }
        self.members.iter_mut().for_each(|one| one.is_warm = false);
        Some(())
    }
}

impl LogDatabase {
    fn has(&self, fault: Planted) -> bool {
        self.0 == Some(fault)
    }

    fn arrive(&self, state: &mut State, request: Request) -> Option<()> {
        let (tables, token) = (&mut state.primary, request.token);
        (state.lock.is_none() && !tables.is_closed && request.timeline == state.timeline).then_some(())?;
        let (owns, is_at_end) = (
            tables.owner == token && tables.taken_on == state.timeline,
            tables.log == request.replica,
        );
        match request.change {
            Change::Take { seen, is_unchecked } if tables.owner == seen && is_at_end => {
                (tables.owner, tables.taken_on) = (token, state.timeline);
                tables.is_unchecked |= is_unchecked;
            }
            Change::Append if owns && is_at_end => {
                tables.log.push(token);
                state.lock = self.has(Planted::LockUntilAnswer).then_some(token);
            }
            Change::Fold
                if owns
                    && (tables.log.len() >= request.replica.len() || self.has(Planted::FoldBeyondEnd)) =>
            {
                tables.folded = request.replica;
            }
            _ => {}
        }
        Some(())
    }

    fn stand_by(&self, state: &mut State, who: usize) -> Option<()> {
        let (member, log) = (state.members[who].clone(), state.primary.log.clone());
        if !log.starts_with(&member.replica) {
            state.primary.is_closed = true;
        } else if log != member.replica {
            (state.commits_end() || self.has(Planted::FollowWithoutWait)).then_some(())?;
            state.members[who].replica.push(log[member.replica.len()]);
        } else if !state.has_moved() && !member.has_followed {
            state.members[who].has_followed = true;
        } else {
            let seen = state.primary.owner;
            let was_owner = member.owned == Some(seen);
            let is_lossless = state.is_synchronous() || self.has(Planted::LaggingStandbyVouches);
            let vouches = was_owner || (member.has_followed && is_lossless);
            (state.takes < TAKES && (vouches || !state.has_moved())).then_some(())?;
            let is_unchecked = state.has_moved() || !(was_owner || member.is_warm);
            state.takes += 1;
            state.send(who, state.takes, Change::Take { seen, is_unchecked });
            state.members[who].role = Role::Taking(state.takes);
        }
        Some(())
    }

    fn proceed(&self, state: &mut State, who: usize) -> Option<()> {
        let Member { role, replica, .. } = state.members[who].clone();
        match role {
            Role::Standby => return self.stand_by(state, who),
            Role::Taking(token) if state.commits_end() && state.confirms(token, &replica) => {
                (state.members[who].role, state.members[who].owned) = (Role::Owner(token), Some(token));
            }
            Role::Owner(token) if state.writes < WRITES => {
                state.writes += 1;
                state.send(who, token, Change::Append);
                state.members[who].role = Role::Writing(token);
            }
            Role::Writing(token) if state.commits_end() || self.has(Planted::ConfirmWithoutWait) => {
                let end = [replica, vec![token]].concat();
                (state.confirms(token, &end) && state.primary.log == end).then_some(())?;
                if end.starts_with(&state.delivered) {
                    state.delivered.clone_from(&end);
                }
                (state.members[who].role, state.members[who].replica) = (Role::Owner(token), end);
                state.lock = None;
            }
            _ => return None,
        }
        Some(())
    }

    /// The steps that only an owner without a write under way takes.
    fn lead(&self, state: &mut State, step: &Step, who: usize) -> Option<()> {
        let Member {
            role: Role::Owner(token),
            replica,
            ..
        } = state.members[who].clone()
        else {
            return None;
        };
        let is_confirmed = state.commits_end() && state.confirms(token, &replica);
        let lacks_a_commit = !replica.starts_with(&state.delivered);
        match step {
            Step::Heartbeat(_) if is_confirmed => {
                let followers = state.members.iter_mut().filter(|one| one.replica == replica);
                followers.for_each(|one| one.is_warm = true);
            }
            Step::Heartbeat(_) if state.has_moved() && state.primary.owner == token => {
                match self.has(Planted::RefusedHeartbeatCounts) {
                    true => state.lease_without_heartbeat = true,
                    false => state.members[who].role = Role::Standby,
                }
            }
            // After a failover, the timeline refuses a fold as it does an append.
            Step::Fold(_) if state.accident == Accident::Snapshot && !state.has_happened => {
                (replica.len() == 1).then_some(())?;
                state.sent.retain(|one| one.change != Change::Fold);
                state.send(who, token, Change::Fold);
            }
            Step::AskForProofs(_)
                if is_confirmed && !(lacks_a_commit && state.accident == Accident::Snapshot) =>
            {
                state.primary.is_unchecked = false;
            }
            Step::Deny(_) => {
                let may_deny = !state.primary.is_unchecked || self.has(Planted::FenceWithoutProofs);
                let reads_itself = state.replaced == Some(token);
                let is_heard =
                    (is_confirmed && may_deny) || (reads_itself && self.has(Planted::ConfirmByRead));
                state.denied_a_commit |= is_heard && lacks_a_commit;
            }
            _ => return None,
        }
        Some(())
    }
}

impl Model for LogDatabase {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::default();
        (state.members[1].role, state.members[1].owned) = (Role::Owner(0), Some(0));
        let with = |accident| State {
            accident,
            ..state.clone()
        };
        vec![
            with(Accident::SynchronousFailover),
            with(Accident::AsynchronousFailover),
            with(Accident::Snapshot),
        ]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend(state.sent.iter().cloned().map(Step::Arrive));
        steps.extend([Step::Replicate, Step::Happen]);
        let own = [Step::Heartbeat, Step::Fold, Step::Deny, Step::AskForProofs];
        for step in own.into_iter().chain([Step::Proceed, Step::GiveUp, Step::Vanish]) {
            steps.extend((0..MEMBERS).map(step));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Arrive(request) => self.arrive(&mut state, request)?,
            Step::Replicate if state.has_happened && !state.is_synchronous() => return None,
            Step::Replicate => state.copy = state.primary.clone(),
            Step::Happen => state.happen()?,
            Step::Proceed(who) => self.proceed(&mut state, who)?,
            Step::Heartbeat(who) | Step::Fold(who) | Step::Deny(who) | Step::AskForProofs(who) => {
                self.lead(&mut state, &step, who)?;
            }
            Step::GiveUp(who) => state.members[who].role = Role::Standby,
            Step::Vanish(_) if state.has_restarted => return None,
            Step::Vanish(who) => (state.members[who], state.has_restarted) = (Member::default(), true),
        }
        state.simplify();
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let (always, sometimes) = (Property::<Self>::always, Property::<Self>::sometimes);
        vec![
            always("H3 no lock outlasts its client", |_, state| {
                let waits = |token| state.members.iter().any(|one| one.role == Role::Writing(token));
                state.lock.is_none_or(waits)
            }),
            always("H5 only a stored heartbeat extends a lease", |_, state| {
                !state.lease_without_heartbeat
            }),
            always("H6 nobody denies a delivered commit", |_, state| {
                !state.denied_a_commit
            }),
            always("H11 the values are those of this log", |_, state| {
                state.primary.log.starts_with(&state.primary.folded)
            }),
            always("H12 a synchronous failover closes no log", |_, state| {
                !(state.is_synchronous() && state.primary.is_closed)
            }),
            sometimes("a standby goes on after a synchronous failover", |_, state| {
                state.is_synchronous() && state.primary.taken_on == 1 && state.delivered == [0, 1]
            }),
            sometimes("the owner goes on after an asynchronous one", |_, state| {
                !state.is_synchronous() && state.primary.taken_on == 1 && state.delivered == [0, 1]
            }),
            sometimes("a lost commit closes the log", |_, state| state.primary.is_closed),
            sometimes("fences wait behind a lost commit", |_, state| {
                state.primary.is_unchecked && !state.primary.log.starts_with(&state.delivered)
            }),
        ]
    }
}

#[test]
fn no_interleaving_breaks_a_rule() {
    let checker = LogDatabase(None).checker().spawn_dfs().join();
    checker.assert_properties();
    assert_eq!(checker.unique_state_count(), 1_183_649);
}

#[test]
fn each_planted_fault_breaks_its_rule() {
    for (fault, rule) in [
        (Planted::LaggingStandbyVouches, "H6"),
        (Planted::RefusedHeartbeatCounts, "H5"),
        (Planted::ConfirmWithoutWait, "H6"),
        (Planted::LockUntilAnswer, "H3"),
        (Planted::ConfirmByRead, "H6"),
        (Planted::FoldBeyondEnd, "H11"),
        (Planted::FollowWithoutWait, "H12"),
        (Planted::FenceWithoutProofs, "H6"),
    ] {
        let model = LogDatabase(Some(fault));
        let mut names = model.properties().into_iter().map(|property| property.name);
        let name = names.find(|name| name.starts_with(rule)).unwrap();
        let checker = model.checker().finish_when(HasDiscoveries::AllOf([name].into()));
        assert!(checker.spawn_bfs().join().discovery(name).is_some(), "{fault:?}");
    }
}
