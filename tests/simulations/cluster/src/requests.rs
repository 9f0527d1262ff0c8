//! Carries the calls of callers and operators to the coordinator, and the responses back.

use std::sync::Arc;

use covenant_fault::CrashPoint;
use covenant_ledger::{AccountName, Assertion, Currency, Direction, Leg, Operation, encode};
use covenant_rules::coordinator::{Event, Execute, Order, RequestId};
use covenant_rules::{AbortReason, Name, Presumption, TransactionId, UnixMillis, Wait, Xid};

use crate::cluster::{Cluster, Happening, Response};
use crate::node::{Micros, Node, name_of};
use crate::seen::Seen;

/// What a caller or an operator asks of the coordinator.
#[derive(Clone, Debug)]
pub enum Ask {
    /// Execute.
    Execute(Execute),
    /// GetTransaction.
    Get(TransactionId, Option<UnixMillis>),
    /// AbortTransaction.
    Abort(TransactionId, Option<UnixMillis>),
    /// An operator's FORGET.
    Forget(Xid, Name),
}

/// What one branch does at its participant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Does {
    /// Adds an amount to the account with this number. A negative amount is a debit; 0 is not allowed.
    Moves(usize, i64),
    /// Checks that the account has at least this amount, and changes nothing.
    Looks(usize, i64),
    /// Moves an amount, at least 1, from the first account to the second.
    Shifts(usize, usize, i64),
}

/// A transaction as callers ask for it.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// The caller's id.
    pub transaction_id: TransactionId,
    /// When the caller first sent it.
    pub created: UnixMillis,
    /// A participant's number, and what its branch does; sorted, each once.
    pub branches: Vec<(usize, Does)>,
    /// The time allowed for the decision.
    pub timeout_ms: u64,
    /// When to answer.
    pub wait: Wait,
    /// The presumption that it asks for.
    pub presumption: Presumption,
}

impl Transaction {
    /// The call that asks for its outcome.
    pub fn get(&self) -> Ask {
        Ask::Get(self.transaction_id.clone(), Some(self.created))
    }

    /// The call that aborts it.
    pub fn abort(&self) -> Ask {
        Ask::Abort(self.transaction_id.clone(), Some(self.created))
    }

    /// The call that runs it.
    pub fn execute(&self) -> Execute {
        let branch = |(who, does): &(usize, Does)| (name_of(*who), operation(*does));
        let branches: Vec<(Name, Arc<[u8]>)> = self.branches.iter().map(branch).collect();
        let listed = branches.iter().map(|(name, operation)| (name, &**operation));
        Execute {
            transaction_id: self.transaction_id.clone(),
            created: self.created,
            fingerprint: covenant_codec::fingerprint(listed),
            branches,
            timeout_ms: self.timeout_ms,
            wait: self.wait,
            presumption: self.presumption,
            trace: covenant_rules::Trace::default(),
        }
    }
}

/// The ledger's operation of one branch.
fn operation(does: Does) -> Arc<[u8]> {
    let mut operation = Operation::default();
    match does {
        Does::Moves(account, amount) => operation.legs.push(leg(account, amount)),
        Does::Shifts(from, to, amount) => {
            operation.legs.push(leg(from, -amount));
            operation.legs.push(leg(to, amount));
        }
        Does::Looks(account, at_least) => operation.assertions.push(Assertion {
            account: account_of(account),
            at_least,
            currency: currency(),
        }),
    }
    encode(&operation).into()
}

fn leg(account: usize, amount: i64) -> Leg {
    Leg {
        account: account_of(account),
        direction: if amount < 0 {
            Direction::Debit
        } else {
            Direction::Credit
        },
        amount: amount.abs(),
        currency: currency(),
    }
}

/// What happens to a scripted call in the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The call and its answer both arrive.
    Arrives,
    /// The call is lost.
    Lost,
    /// The call is delayed by this many milliseconds.
    Late(u64),
    /// The answer is lost.
    AnswerLost,
    /// The answer is delayed by this many milliseconds, and arrives even if the coordinator dies meanwhile.
    AnswerLate(u64),
}

/// The trace's name for the caller in scripts.
const CALLER: &str = "k";

/// A call under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenCall {
    /// The caller of the workload that made it.
    pub(crate) caller: Option<usize>,
    /// Whether an operator made the call.
    operator: bool,
    /// Whether the call has reached the coordinator.
    pub(crate) arrived: bool,
    /// Set only for scripted calls that the trace shows.
    fate: Option<Fate>,
    /// Whether the answer is in transit and will arrive even if the coordinator dies.
    answered: bool,
}

impl Cluster {
    /// Sends a call and returns the id under which its answer is stored.
    pub fn ask(&mut self, ask: Ask) -> RequestId {
        self.ask_as(None, ask)
    }

    pub(crate) fn ask_as(&mut self, caller: Option<usize>, ask: Ask) -> RequestId {
        let delay = self.between(self.setup.timing.network_us);
        let request = self.under_way(caller, &ask, None);
        self.after(delay, Happening::Asks(request, ask));
        request
    }

    fn under_way(&mut self, caller: Option<usize>, ask: &Ask, fate: Option<Fate>) -> RequestId {
        let request = self.next_request;
        self.next_request += 1;
        let under = OpenCall {
            caller,
            operator: matches!(ask, Ask::Forget(..)),
            arrived: false,
            fate,
            answered: false,
        };
        self.calls.insert(request, under);
        request
    }

    /// Sends a call with the given fate, and shows the caller's side of it in the trace.
    pub fn call(&mut self, ask: Ask, fate: Fate) -> RequestId {
        let request = self.under_way(None, &ask, Some(fate));
        trace!(self, CALLER, "-> c   {}", self.history.ask(&ask));
        let delay = self.between(self.setup.timing.network_us);
        match fate {
            Fate::Lost => self.after(delay, Happening::Answers(request, Response::Broken)),
            Fate::Late(ms) => self.after(delay + ms * 1_000, Happening::Asks(request, ask)),
            Fate::Arrives | Fate::AnswerLost | Fate::AnswerLate(_) => {
                self.after(delay, Happening::Asks(request, ask));
            }
        }
        request
    }

    /// Who waits for the answer, as the trace writes it.
    pub(crate) fn whom(&self, request: RequestId) -> &'static str {
        match self.calls.get(&request) {
            Some(under) if under.operator => "the operator",
            Some(_) | None => "a caller",
        }
    }

    /// The extra delay of an answer that was just sent. A delayed answer is marked to survive the coordinator.
    pub(crate) fn answer_delay(&mut self, request: RequestId) -> Micros {
        let Some(under) = self.calls.get_mut(&request) else {
            return 0;
        };
        let Some(Fate::AnswerLate(ms)) = under.fate else {
            return 0;
        };
        under.answered = true;
        ms * 1_000
    }

    /// Applies the fate to the answer of a scripted call, and traces the result.
    fn shown_answer(&mut self, fate: Fate, answer: Response) -> Response {
        let answer = match fate {
            Fate::Lost | Fate::AnswerLost => Response::Broken,
            Fate::Arrives | Fate::Late(_) | Fate::AnswerLate(_) => answer,
        };
        self.trace.line(CALLER, &|| match &answer {
            Response::Said(reply) => format!("<- c   {}", crate::show::reply(reply)),
            Response::Broken => match fate {
                Fate::Lost => "hears nothing: its call is lost".to_owned(),
                Fate::AnswerLost => "hears nothing: the answer is lost".to_owned(),
                Fate::Arrives | Fate::Late(_) | Fate::AnswerLate(_) => "hears nothing".to_owned(),
            },
        });
        answer
    }

    /// The answer to a call, if it has come.
    pub fn answer(&self, request: RequestId) -> Option<&Response> {
        self.answers.get(&request)
    }

    pub(crate) fn ask_arrives(&mut self, request: RequestId, ask: Ask) {
        let Some(under) = self.calls.get_mut(&request) else {
            return;
        };
        under.arrived = true;
        // After an older log is put back, callers are admitted only once a participant has revealed the loss.
        let open = self.history.unnoted_loss != Some(false);
        let Some(process) = self.coordinator.process.as_ref().filter(|_| open) else {
            let delay = self.between(self.setup.timing.network_us);
            self.after(delay, Happening::Answers(request, Response::Broken));
            return;
        };
        let archive = &process.archive;
        let event = match ask {
            Ask::Execute(execute) => {
                let id = execute.transaction_id.clone();
                let known = archive.by_id(&id);
                trace!(self, Node::Coordinator, "is asked to run {id}");
                if self.reach(Node::Coordinator, CrashPoint::CExecuteReceived) {
                    return;
                }
                let timeout_us = execute.timeout_ms * 1_000;
                self.see(&Seen::Asked(&id, timeout_us));
                Event::Execute {
                    request,
                    execute,
                    known,
                }
            }
            Ask::Get(transaction_id, created) => {
                let known = archive.by_id(&transaction_id);
                trace!(
                    self,
                    Node::Coordinator,
                    "is asked what became of {transaction_id}"
                );
                Event::Get {
                    request,
                    known,
                    transaction_id,
                    created,
                }
            }
            Ask::Abort(transaction_id, created) => {
                let known = archive.by_id(&transaction_id);
                trace!(self, Node::Coordinator, "is asked to abort {transaction_id}");
                self.see(&Seen::AbortAsked(&transaction_id));
                Event::Abort {
                    request,
                    transaction_id,
                    created,
                    by: AbortReason::Caller,
                    known,
                }
            }
            Ask::Forget(xid, participant) => {
                trace!(
                    self,
                    Node::Coordinator,
                    "an operator lets {participant} be forgotten"
                );
                Event::Operate {
                    request,
                    order: Order::Forget { xid, participant },
                    by: crate::operators::operator(),
                }
            }
        };
        self.coordinator_step(event);
    }

    pub(crate) fn answer_arrives(&mut self, request: RequestId, answer: Response) {
        let Some(under) = self.calls.remove(&request) else {
            return;
        };
        let answer = match under.fate {
            Some(fate) => self.shown_answer(fate, answer),
            None => answer,
        };
        match under.caller {
            Some(caller) => self.caller_hears(caller, answer),
            None => {
                self.answers.insert(request, answer);
            }
        }
    }

    /// Breaks the connection of every call that was waiting at the dead coordinator.
    pub(crate) fn break_calls(&mut self) {
        let broken: Vec<RequestId> = self
            .calls
            .iter()
            .filter(|(_, u)| u.arrived && !u.answered)
            .map(|(r, _)| *r)
            .collect();
        for request in broken {
            let whom = self.whom(request);
            trace!(self, Node::Coordinator, "leaves {whom} without an answer");
            let delay = self.between(self.setup.timing.network_us);
            self.after(delay, Happening::Answers(request, Response::Broken));
        }
    }
}

fn account_of(number: usize) -> AccountName {
    AccountName::new(&format!("a{number}")).expect("a valid name")
}

fn currency() -> Currency {
    "THB".parse().expect("a valid currency")
}
