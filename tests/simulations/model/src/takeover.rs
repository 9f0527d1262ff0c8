//! Checks every interleaving of three coordinators around one log on etcd (protocol.md, section 14).
//!
//! It models the transactions of covenant-cluster and does not run its code. There are no clocks: a standby may take the log
//! at any moment, and the old owner may go on for ever. A request may arrive at any time, any number of times, or never.
//! Lease renewals and releases are left out, because they only make requests fail. Copying a replica is one step. H8 is
//! not modelled.

use std::collections::BTreeSet;

use stateright::{Checker, Model, Property};

const MEMBERS: usize = 3;
const TAKES: Token = 2;
const WRITES: u8 = 3;
const COPIES: usize = 2;

type Token = u8;
/// The writer of each batch. It also stands for a mark, since equal marks have equal histories.
type Log = Vec<Token>;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Planted {
    WriteWithoutOwner,
    WriteWithoutHead,
    TakeWithoutHead,
    ApplyWithoutAnswer,
    AnswerBeforeRead,
    TrimAtOneCopy,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Request {
    Take { seen: Token, end: Log },
    Append { end: Log },
    Trim { from: usize, to: usize },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
enum Role {
    #[default]
    Standby,
    Taking(Token),
    Owner(Token),
    Writing(Token),
}

/// A read at the member with this token. The answer must reflect all batches committed before the call arrived.
#[derive(Clone, Copy, PartialEq, Hash, Debug)]
struct Call {
    token: Token,
    committed: usize,
    is_confirmed: bool,
}

#[derive(Clone, PartialEq, Hash, Default, Debug)]
struct State {
    /// All that etcd committed. It has deleted the batches below `start`.
    log: Log,
    start: usize,
    owner: Token,
    /// Each member's role, as it believes, and its replica.
    members: [(Role, Log); MEMBERS],
    sent: BTreeSet<(Token, Request)>,
    takes: Token,
    writes: u8,
    disk_lost: bool,
    deposed_wrote: bool,
    call: Option<Call>,
    answered_stale: bool,
}

#[derive(Clone, PartialEq, Debug)]
enum Step {
    Arrive(Token, Request),
    /// A member takes the next step of its role.
    Proceed(usize),
    Trim(usize),
    /// A call arrives at a member, or the member takes the next step in serving it.
    Serve(usize),
    /// A member's process or lease ends, and any answer that it waits for is lost.
    GiveUp(usize),
    LoseDisk(usize),
}

struct Takeover(Option<Planted>);

impl Takeover {
    fn has(&self, fault: Planted) -> bool {
        self.0 == Some(fault)
    }

    fn arrive(&self, state: &mut State, token: Token, request: Request) {
        let owns = state.owner == token;
        match request {
            Request::Take { seen, end }
                if state.owner == seen && (state.log == end || self.has(Planted::TakeWithoutHead)) =>
            {
                state.owner = token;
            }
            Request::Append { end }
                if (owns || self.has(Planted::WriteWithoutOwner))
                    && (state.log == end || self.has(Planted::WriteWithoutHead)) =>
            {
                state.log = [end, vec![token]].concat();
                state.deposed_wrote |= !owns;
            }
            Request::Trim { from, to } if owns && state.start == from => state.start = to,
            _ => {}
        }
    }

    /// H6: the call comes, etcd shows the member's token, and the member answers from its replica.
    fn serve(&self, state: &mut State, who: usize) -> Option<()> {
        let (Role::Owner(token), replica) = &state.members[who] else {
            return None;
        };
        state.call = match state.call {
            // It serves once its first batch, with INCARNATION, is committed.
            None if replica.contains(token) => Some(Call {
                token: *token,
                committed: state.log.len(),
                is_confirmed: false,
            }),
            Some(call) if call.token != *token => return None,
            Some(call) if call.is_confirmed || self.has(Planted::AnswerBeforeRead) => {
                state.answered_stale |= replica.len() < call.committed;
                None
            }
            Some(call) if state.owner == *token => Some(Call {
                is_confirmed: true,
                ..call
            }),
            _ => return None,
        };
        Some(())
    }
}

impl State {
    /// etcd's answer is its state at some moment after the request was sent. A late answer equals a pause after this
    /// step.
    fn proceed(&mut self, who: usize) -> Option<()> {
        let (role, end) = self.members[who].clone();
        self.members[who] = match role {
            Role::Standby if end.len() < self.start => (role, self.replica_to_copy()?.clone()),
            Role::Standby if end != self.log => (role, [&end[..], &[*self.log.get(end.len())?]].concat()),
            Role::Standby if self.takes < TAKES => {
                self.takes += 1;
                let seen = self.owner;
                self.sent.insert((self.takes, Request::Take { seen, end }));
                (Role::Taking(self.takes), self.log.clone())
            }
            Role::Taking(token) if self.owner == token => (Role::Owner(token), end),
            Role::Owner(token) if self.writes < WRITES => {
                self.writes += 1;
                self.sent.insert((token, Request::Append { end: end.clone() }));
                (Role::Writing(token), end)
            }
            Role::Writing(token) if self.owner == token && self.log == [&end[..], &[token]].concat() => {
                (Role::Owner(token), self.log.clone())
            }
            _ => return None,
        };
        Some(())
    }

    fn replica_to_copy(&self) -> Option<&Log> {
        let replicas = self.members.iter().map(|(_, replica)| replica);
        replicas.filter(|replica| replica.len() >= self.start).min()
    }

    /// The members that believe they own the log, and have no write under way.
    fn owners(&self) -> impl Iterator<Item = (Token, &Log)> {
        self.members.iter().filter_map(|(role, replica)| match role {
            Role::Owner(token) => Some((*token, replica)),
            _ => None,
        })
    }
}

impl Model for Takeover {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::default();
        state.members[MEMBERS - 1].0 = Role::Owner(0);
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let sent = state.sent.iter().cloned();
        steps.extend(sent.map(|(token, request)| Step::Arrive(token, request)));
        for step in [Step::Proceed, Step::Trim, Step::GiveUp, Step::LoseDisk] {
            steps.extend((0..MEMBERS).map(step));
        }
        // Calls triple the states, and the faults of the log break other rules first.
        if self.0.is_none() || self.has(Planted::AnswerBeforeRead) {
            steps.extend((0..MEMBERS).map(Step::Serve));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Arrive(token, request) => self.arrive(&mut state, token, request),
            Step::Proceed(who) => state.proceed(who)?,
            Step::Serve(who) => self.serve(&mut state, who)?,
            Step::Trim(who) => {
                let (Role::Owner(token) | Role::Writing(token)) = state.members[who].0 else {
                    return None;
                };
                let mut ends = state.members.each_ref().map(|(_, replica)| replica.len());
                ends.sort_unstable();
                let copies = COPIES - usize::from(self.has(Planted::TrimAtOneCopy));
                let (from, to) = (state.start, ends[MEMBERS - copies]);
                // One trim, to keep the model small.
                let is_first = !state
                    .sent
                    .iter()
                    .any(|sent| matches!(sent.1, Request::Trim { .. }));
                (is_first && from < to).then(|| state.sent.insert((token, Request::Trim { from, to })))?;
            }
            Step::GiveUp(who) => match std::mem::take(&mut state.members[who].0) {
                Role::Writing(token) if self.has(Planted::ApplyWithoutAnswer) => {
                    state.members[who].1.push(token)
                }
                _ => {}
            },
            Step::LoseDisk(_) if state.disk_lost => return None,
            Step::LoseDisk(who) => (state.members[who], state.disk_lost) = (Default::default(), true),
        }
        // A call ends with the leadership in which it arrived.
        let serves = |token| {
            state
                .members
                .iter()
                .any(|one| [Role::Owner(token), Role::Writing(token)].contains(&one.0))
        };
        state.call = state.call.filter(|call| serves(call.token));
        // Members are alike, so their order does not matter.
        state.members.sort();
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let (always, sometimes) = (Property::<Self>::always, Property::<Self>::sometimes);
        vec![
            always("H1 only the owner writes", |_, state| !state.deposed_wrote),
            always("H2 what a replica has stays committed", |_, state| {
                state.members.iter().all(|(_, end)| state.log.starts_with(end))
            }),
            always("H3 the owner has the whole log", |_, state| {
                state
                    .owners()
                    .all(|(token, end)| token != state.owner || *end == state.log)
            }),
            always("H6 no answer is older than its call", |_, state| {
                !state.answered_stale
            }),
            always("H7 the log outlives a disk", |_, state| {
                state.replica_to_copy().is_some()
            }),
            sometimes("all believe that they own", |_, state| {
                state.owners().count() == MEMBERS
            }),
            sometimes("a deposed one has a confirmed call", |_, state| {
                state
                    .call
                    .is_some_and(|call| call.is_confirmed && call.token != state.owner)
            }),
            sometimes("all wrote, and it is trimmed", |_, state| {
                state.log == [0, 1, 2] && state.start == 3
            }),
        ]
    }
}

#[test]
fn no_interleaving_breaks_a_rule() {
    let checker = Takeover(None).checker().spawn_dfs().join();
    checker.assert_properties();
    assert_eq!(checker.unique_state_count(), 384_743);
}

#[test]
fn each_planted_fault_breaks_exactly_these_rules() {
    for (fault, expected) in [
        (Planted::WriteWithoutOwner, "H1 H3"),
        (Planted::WriteWithoutHead, "H2 H3"),
        (Planted::TakeWithoutHead, "H3"),
        (Planted::ApplyWithoutAnswer, "H2"),
        (Planted::AnswerBeforeRead, "H6"),
        (Planted::TrimAtOneCopy, "H7"),
    ] {
        let found = Takeover(Some(fault)).checker().spawn_dfs().join().discoveries();
        let rules = found.keys().filter(|name| name.starts_with('H'));
        let broken: BTreeSet<_> = rules.map(|name| &name[..2]).collect();
        assert_eq!(broken, expected.split(' ').collect(), "{fault:?}");
    }
}
