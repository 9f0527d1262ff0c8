//! Serves ExecuteMany, the stream that carries the Execute calls of many callers and their answers.
//!
//! A frame costs as much as one unary call, however many calls it holds. Each call is then handled like a unary one,
//! with the same bounds and refusals. This module checks only the stream's format; a violation ends the stream.

use std::pin::Pin;
use std::sync::Arc;

use covenant_net::Peer;
use covenant_proto::v1::{
    CallError, ExecuteManyRequest, ExecuteManyResponse, NumberedAnswer, NumberedCall, numbered_answer,
};
use covenant_rules::{Limits, Presumption};
use futures_util::StreamExt;
use tokio::sync::OwnedSemaphorePermit;
use tokio_stream::Stream;
use tonic::{Request, Status, Streaming};

use super::submit;
use crate::driver::Handle;
use crate::grpc::convert;
use crate::refusal;
use crate::transactions::callers::Caller;
use crate::transactions::reply_queue::{CallResult, ReplyQueue};

/// The maximum number of open streams. Each costs at least a task and part of a connection.
pub(crate) const MAX_CALL_STREAMS: usize = 10_000;

/// The maximum number of pending calls per stream; the same as the maximum number of requests per connection.
const MAX_STREAM_CALLS: usize = 8_192;

/// The maximum number of calls per frame, and separately of abandoned call numbers (`left`).
const MAX_FRAME_CALLS: usize = 1_024;

pub(super) type Frames = Pin<Box<dyn Stream<Item = Result<ExecuteManyResponse, Status>> + Send>>;

/// Starts reading the calls, and returns the stream of answers, which holds `place` until it is dropped.
pub(super) fn answer(
    handle: Handle,
    limits: Arc<Limits>,
    request: Request<Streaming<ExecuteManyRequest>>,
    place: OwnedSemaphorePermit,
) -> Result<Frames, Status> {
    let presumption = convert::presumption(request.metadata())?;
    let answers = ReplyQueue::default();
    let outgoing = answers.stream().map(move |frame| {
        let _held = &place;
        frame.map(to_frame)
    });
    let reader = Reader {
        peer: Peer::of(&request),
        handle,
        limits,
        presumption,
        answers,
        last: 0,
    };
    // Read in a separate task, so that the message timeout applies even if the client does not read its answers.
    tokio::spawn(reader.run(request.into_inner()));
    Ok(Box::pin(outgoing))
}

struct Reader {
    peer: Peer,
    handle: Handle,
    limits: Arc<Limits>,
    presumption: Presumption,
    answers: ReplyQueue,
    /// The highest call number so far.
    last: u64,
}

impl Reader {
    async fn run(mut self, mut stream: Streaming<ExecuteManyRequest>) {
        loop {
            let frame = tokio::select! {
                frame = stream.message() => frame,
                () = self.handle.calls.closed() => {
                    let why = "the coordinator is shutting down; send the same ids again";
                    return self.answers.end(Status::unavailable(why));
                }
            };
            // A client that keeps sending on an ended stream must not keep the loop busy.
            if self.answers.has_ended() {
                return;
            }
            match frame {
                Ok(Some(frame)) => {
                    if let Err(status) = self.frame(frame) {
                        return self.answers.cut(status);
                    }
                }
                // A client that has finished sending still gets its answers.
                Ok(None) => return self.answers.end(Status::ok("")),
                Err(status) => return self.answers.cut(status),
            }
        }
    }

    fn frame(&mut self, frame: ExecuteManyRequest) -> Result<(), Status> {
        if frame.calls.len().max(frame.left.len()) > MAX_FRAME_CALLS {
            let what = "a frame has too many calls";
            return Err(refusal::exhausted("MAX_FRAME_CALLS", MAX_FRAME_CALLS, what));
        }
        // Abandoned calls go first, to make room for the new calls of the same frame.
        self.answers.leave(&frame.left);
        frame.calls.into_iter().try_for_each(|call| self.call(call))
    }

    fn call(&mut self, call: NumberedCall) -> Result<(), Status> {
        let NumberedCall { number, execute } = call;
        if number <= self.last {
            let last = self.last;
            let what = format!(
                "{number} follows {last}; the call numbers of a stream must begin at 1 or above, \
                     and increase"
            );
            return Err(refusal::invalid("number", what));
        }
        self.last = number;
        let ticket = self.answers.ticket(number);
        let execute = if self.answers.under_way() > MAX_STREAM_CALLS {
            let what = "too many calls are in progress on this stream";
            Err(refusal::exhausted("MAX_STREAM_CALLS", MAX_STREAM_CALLS, what))
        } else {
            let missing = || refusal::invalid("execute", "it is required");
            let execute = execute.ok_or_else(missing);
            execute.and_then(|execute| convert::execute(execute, self.presumption, &self.limits))
        };
        match execute {
            Ok(execute) => submit::execute(&self.handle, &self.peer, execute, Caller::Streamed(ticket)),
            Err(status) => ticket.send(Err(status)),
        }
        Ok(())
    }
}

fn to_frame(answers: Vec<(u64, CallResult)>) -> ExecuteManyResponse {
    let answers = answers.into_iter().map(|(number, answer)| {
        let answer = match answer {
            Ok(view) => numbered_answer::Answer::Transaction(convert::executed(&view)),
            Err(why) => numbered_answer::Answer::Error(error(&why)),
        };
        NumberedAnswer {
            number,
            answer: Some(answer),
        }
    });
    ExecuteManyResponse {
        answers: answers.collect(),
    }
}

/// The status that a unary call would have ended with.
fn error(status: &Status) -> CallError {
    CallError {
        code: status.code().into(),
        message: status.message().to_owned(),
        details: status.details().to_vec().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transactions::reply::Reported;
    use covenant_codec::{MAX_REASON_CODE_BYTES, MAX_REASON_DETAIL_BYTES};
    use covenant_rules::coordinator::{BranchView, State, View};
    use covenant_rules::{
        AbortReason, BranchState, Heuristic, Lineage, Name, NoReason, OutcomeKind, TransactionId,
        UnknownCause, Xid,
    };
    use prost::Message;

    /// An answer in which everything is as long as it may be.
    fn longest(branches: usize) -> View {
        let name = Name::new(&"n".repeat(128)).unwrap();
        let reason = NoReason {
            code: "C".repeat(MAX_REASON_CODE_BYTES).into(),
            detail: "d".repeat(MAX_REASON_DETAIL_BYTES).into(),
        };
        let lineage = Lineage(u128::MAX);
        let branch = BranchView {
            operation: Default::default(),
            participant: name.clone(),
            state: BranchState::HeuristicAbort,
            reason: Some(reason.clone()),
            deliveries: u32::MAX,
            lineage: Some(lineage),
            heuristic: Some(Heuristic::Abort),
            damage: Some(true),
        };
        let id = TransactionId::new(&"i".repeat(128)).unwrap();
        let far = 253_402_300_799_999;
        View {
            xid: Some(Xid::from_bytes(&[0xff; 40])),
            outcome: OutcomeKind::Unknown,
            state: Some(State::Aborted),
            aborted: Some(AbortReason::VoteNo(name.clone(), reason)),
            missing_votes: vec![name; branches],
            heuristic: Some(Heuristic::Mixed),
            branches: vec![branch; branches],
            created: Some(far),
            decided: Some(far),
            ..View::unknown(id, UnknownCause::Suspect, far)
        }
    }

    #[test]
    fn no_answer_takes_more_than_it_is_counted_for() {
        for branches in [0, 1, 2, 128] {
            let view = Box::new(longest(branches));
            let answers = [
                Ok(Reported {
                    unconfirmed: view.missing_votes.clone(),
                    view,
                }),
                Err(refusal::unanswered()),
                Err(refusal::invalid("execute", "x".repeat(9_000))),
            ];
            for answer in answers {
                let counted = crate::transactions::reply_queue::most_bytes(&answer);
                let takes = to_frame(vec![(u64::MAX, answer)]).encoded_len();
                assert!(takes <= counted, "{branches} branches: {takes} of {counted}");
            }
        }
    }
}
