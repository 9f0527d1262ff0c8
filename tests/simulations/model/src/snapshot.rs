//! Defines one state of the model and performs steps on it. A state has a coordinator, its participants, the messages
//! in flight, and the history.

mod links;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use covenant_rules::{
    AbortReason, Decision, Fingerprint, Floor, Incarnation, Lineage, Lsn, Millis, Presumption, ToCoordinator,
    ToParticipant, UnixMillis, Wait, Xid,
    coordinator::{Effect, Event, Execute, Order, Reply, State},
    participant,
};

use crate::bounds::{Bounds, Budget, HORIZON_MS, TIMEOUT_MS};
use crate::names::{name_of, transaction_id};
use crate::server::{Server, operator};
use crate::site::{Site, operation};
use crate::step::Step;
use crate::truth::Truth;

/// The coordinator's log.
pub(crate) const LOG: Lineage = Lineage(0xc0);

/// Every start's wall clock. It does not move: only `decided` and the marks of retention look at it.
pub(crate) const STARTED: UnixMillis = 1_000_000;

/// How many session ids each participant uses in turn.
const SESSIONS: u64 = 3;

/// One state.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Snapshot {
    pub(crate) content: String,
    pub(crate) server: Server,
    pub(crate) sites: Vec<Site>,
    /// The session of each participant, if it is joined.
    pub(crate) links: Vec<Option<Link>>,
    /// Each participant's messages from a replaced session. They arrive late, or never.
    pub(crate) late: Vec<Late>,
    pub(crate) truth: Truth,
    pub(crate) left: Budget,
    /// Which ids were sent.
    pub(crate) sent: [bool; 2],
    /// Whether any of the budget was used.
    pub(crate) disturbed: bool,
    positions: bool,
    /// Which ids ask for presumed commit.
    presumed_commit: [bool; 2],
}

/// One session: an ordered stream each way. It ends for both sides at once, and messages in flight are lost.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Link {
    pub(crate) id: u64,
    pub(crate) down: VecDeque<Down>,
    pub(crate) up: VecDeque<ToCoordinator>,
}

/// A participant's messages still in flight in a replaced session. The coordinator must drop them (section 8).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Late {
    id: u64,
    pub(crate) up: VecDeque<ToCoordinator>,
}

/// What goes to a participant.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Down {
    Welcome(Incarnation),
    /// The messages of one step of the coordinator, with the low-water mark and the position that hold after them.
    Frame(Vec<ToParticipant>, Floor, Lsn),
}

impl Snapshot {
    /// The initial state: all participants are joined, and all records are durable.
    pub(crate) fn new(content: &str, bounds: &Bounds) -> Self {
        let mut truth = Truth::default();
        let mut state = Self {
            content: content.to_owned(),
            server: Server::new(&mut truth),
            sites: (0..content.len()).map(Site::new).collect(),
            links: vec![None; content.len()],
            late: vec![Late::default(); content.len()],
            truth,
            left: bounds.budget.clone(),
            sent: [false; 2],
            disturbed: false,
            positions: bounds.positions,
            presumed_commit: [0, 1].map(|id| bounds.presumed_commit.contains(&id)),
        };
        state.force_all();
        for place in 0..content.len() {
            state.connect(place);
            state.down(place, false);
        }
        state.force_all();
        state
    }

    fn force_all(&mut self) {
        while !self.server.log.pending().is_empty() {
            let effects = self.server.force(&mut self.truth);
            self.send(effects);
        }
    }

    /// The state after a step, or `None` if the step changes nothing.
    pub(crate) fn after(&self, step: &Step) -> Option<Self> {
        let mut next = self.clone();
        let taken = catch_unwind(AssertUnwindSafe(|| {
            let taken = next.take(step);
            next.callers_ask();
            next.disturbed |= next.left != self.left;
            taken
        }));
        match taken {
            Ok(true) => (next != *self).then_some(next),
            Ok(false) => None,
            Err(_) => {
                let mut broken = self.clone();
                broken.truth.asserted = true;
                Some(broken)
            }
        }
    }

    /// Performs a step. Returns `false` if it had no visible effect.
    fn take(&mut self, step: &Step) -> bool {
        match step {
            Step::Execute(id) => self.execute(*id),
            Step::AbortCall(id) => self.abort_call(*id),
            Step::Force => {
                let effects = self.server.force(&mut self.truth);
                self.send(effects);
            }
            Step::ForceAt(place) => {
                let said = self.sites[*place].force(&mut self.truth);
                self.says(*place, said);
            }
            Step::Connect(place) => return self.connect(*place),
            Step::Down(place) => self.down(*place, false),
            Step::DownRefused(place) => {
                self.left.refusals -= 1;
                self.down(*place, true);
            }
            Step::Up(place) => self.up(*place),
            Step::Late(place) => self.arrives_late(*place),
            Step::Cut(place) => self.cut(*place),
            Step::Replace(place) => {
                self.left.cuts -= 1;
                self.replace(*place);
            }
            Step::Crash { kept } => self.crash(*kept),
            Step::CrashAt { place, kept, noticed } => self.crash_site(*place, *kept, *noticed),
            Step::Tick(at) => {
                self.left.coordinator_ticks -= 1;
                let effects = self.server.tick(*at, &mut self.truth);
                self.send(effects);
            }
            Step::TickAt(place, at) => {
                self.left.participant_ticks -= 1;
                let said = self.sites[*place].tick(*at, &mut self.truth);
                self.says(*place, said);
            }
            Step::ByHand(place, xid, what) => self.by_hand(*place, *xid, *what),
            Step::Forget => self.operator_forgets(),
        }
        true
    }

    fn tell(&mut self, event: Event) {
        let effects = self.server.step(event, &mut self.truth);
        self.send(effects);
    }

    fn crash(&mut self, kept: usize) {
        self.left.coordinator_crashes -= 1;
        self.late.fill(Late::default());
        for place in 0..self.sites.len() {
            if self.links[place].take().is_some() {
                self.sites[place].step(participant::Event::SessionEnded, false, &mut self.truth);
            }
        }
        self.server.crash(kept, &mut self.truth);
    }

    /// Crashes and restarts a participant. The coordinator either notices the lost session, or sees the new one first.
    fn crash_site(&mut self, place: usize, kept: usize, noticed: bool) {
        self.left.participant_crashes[place] -= 1;
        self.sites[place].crash(kept, &mut self.truth);
        if noticed {
            if let Some(link) = self.links[place].take() {
                self.tell(Event::Left(link.id));
            }
        } else if self.links[place].is_some() {
            self.connect(place);
        }
    }

    /// Sends Execute. A repeat uses the budget only if it begins another attempt.
    fn execute(&mut self, id: u8) {
        let again = std::mem::replace(&mut self.sent[usize::from(id)], true);
        let transaction_id = transaction_id(id);
        let known = self.server.known(&transaction_id);
        let branches = self.content.bytes().enumerate();
        let execute = Execute {
            transaction_id,
            created: STARTED,
            fingerprint: Fingerprint([id; 16]),
            branches: branches
                .map(|(at, letter)| (name_of(at), operation(letter)))
                .collect(),
            timeout_ms: TIMEOUT_MS,
            wait: if again { Wait::Completed } else { Wait::Decided },
            presumption: if self.presumed_commit[usize::from(id)] {
                Presumption::Commit
            } else {
                Presumption::Abort
            },
            trace: covenant_rules::Trace::default(),
        };
        let before = self.server.machine.in_progress();
        self.tell(Event::Execute {
            request: u64::from(id),
            execute,
            known,
        });
        if again && self.server.machine.in_progress() > before {
            self.left.retries -= 1;
        }
    }

    fn abort_call(&mut self, id: u8) {
        self.left.aborts -= 1;
        let transaction_id = transaction_id(id);
        let known = self.server.known(&transaction_id);
        self.tell(Event::Abort {
            request: 10 + u64::from(id),
            transaction_id,
            created: Some(STARTED),
            by: AbortReason::Caller,
            known,
        });
    }

    /// Records what a caller would be told about each id now. Asking does not change the machine.
    fn callers_ask(&mut self) {
        if !self.server.machine.is_serving() {
            return;
        }
        for id in (0..2).filter(|id| self.sent[usize::from(*id)]) {
            for effect in self.server.asked(&transaction_id(id)) {
                if let Effect::Reply {
                    reply: Reply::Transaction(view),
                    ..
                } = effect
                {
                    self.truth.caller_hears(&view);
                }
            }
        }
    }

    fn by_hand(&mut self, place: usize, xid: Xid, what: Decision) {
        self.left.heuristics -= 1;
        let event = participant::Event::Resolve {
            request: 0,
            xid,
            what,
            by: operator(),
        };
        let said = self.sites[place].step(event, false, &mut self.truth);
        self.says(place, said);
    }

    fn operator_forgets(&mut self) {
        if let Some((xid, participant)) = self.server.damage() {
            self.tell(Event::Operate {
                request: 20,
                order: Order::Forget { xid, participant },
                by: operator(),
            });
        }
    }

    /// Nothing is left to do but faults, calls and jumps of time: every frame arrived, every force returned,
    /// everybody is joined and knows it.
    pub(crate) fn is_quiet(&self) -> bool {
        let joined = |link: &Option<Link>| {
            link.as_ref()
                .is_some_and(|link| link.down.is_empty() && link.up.is_empty())
        };
        self.server.machine.is_serving()
            && self.server.log.pending().is_empty()
            && self.server.damage().is_none()
            && self.sites.iter().all(|site| !site.awaits_force())
            && self.links.iter().all(joined)
            && self.late.iter().all(|late| late.up.is_empty())
    }

    /// All messages in flight to participants, each with its participant's place.
    pub(crate) fn on_their_way(&self) -> impl Iterator<Item = (usize, &ToParticipant)> {
        let links = self.links.iter().enumerate();
        let downs = links.flat_map(|(place, link)| link.iter().map(move |link| (place, link)));
        downs.flat_map(|(place, link)| {
            link.down.iter().flat_map(move |down| {
                let messages = match down {
                    Down::Welcome(_) => &[][..],
                    Down::Frame(messages, ..) => messages,
                };
                messages.iter().map(move |message| (place, message))
            })
        })
    }

    /// The coordinator's next deadline, if it is before `HORIZON_MS`.
    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.server.machine.next_deadline().filter(|at| *at < HORIZON_MS)
    }

    /// A participant's next deadline, if it is before `HORIZON_MS`.
    pub(crate) fn deadline_at(&self, place: usize) -> Option<Millis> {
        let at = self.sites[place].machine.next_deadline();
        at.filter(|at| *at < HORIZON_MS)
    }

    /// Where the transaction of an id stands, if this process runs it or has not archived it.
    pub(crate) fn state_of(&self, id: u8) -> Option<State> {
        self.server
            .machine
            .find_view(&transaction_id(id))
            .and_then(|view| view.state)
    }
}

fn session(effect: &Effect) -> Option<u64> {
    match effect {
        Effect::Send { session, .. } | Effect::Welcome(session) | Effect::RefuseJoin(session, _) => {
            Some(*session)
        }
        _ => None,
    }
}
