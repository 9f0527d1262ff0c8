//! Queues the messages for one participant until its socket takes them.
//!
//! A session with more than [`max_send_queue_bytes`] queued is cut. The participant joins again and gets all that is
//! due at once, which always fits.

use std::collections::VecDeque;
use std::task::Poll;

use covenant_codec::frame;
use covenant_codec::trace::MAX_TRACE_BYTES;
use covenant_codec::{FRAME_OVERHEAD_BYTES, MAX_FRAME_BYTES};
use covenant_fault::metered;
use covenant_proto::frames::{FrameQueue, FrameStream, Source, fitting};
use covenant_proto::v1::{HistoryQuestion, JoinResponse, Welcome};
use covenant_rules::{Floor, Limits, ToParticipant};
use prost::Message;
use tokio::sync::oneshot;
use tonic::Status;

use crate::sagas::questions::queue_question;

/// Room for messages beyond those due on joining, such as answers to votes and repeated decisions.
const MAX_UNDRAINED_BYTES: usize = 16 * 1024 * 1024;

/// An upper bound on the size of any message, without a PREPARE's operation and trace context.
const MAX_BARE_MESSAGE_BYTES: usize = 256;

/// The maximum size of one participant's queue: the messages due when it joins, plus a margin.
///
/// On joining, a participant is due a COMMIT or PREPARE for each of its unfinished transactions, and a FORGET for each
/// heuristic that is not forgotten (section 8).
pub(crate) const fn max_send_queue_bytes(limits: &Limits) -> usize {
    let decisions_and_prepares = limits
        .max_in_progress_per_participant
        .saturating_mul(MAX_BARE_MESSAGE_BYTES + MAX_TRACE_BYTES);
    let forgets = limits.max_heuristics.saturating_mul(MAX_BARE_MESSAGE_BYTES);
    limits
        .max_in_progress_bytes
        .saturating_add(decisions_and_prepares)
        .saturating_add(forgets)
        .saturating_add(MAX_UNDRAINED_BYTES)
}

const _: () = assert!(
    max_send_queue_bytes(&Limits::DEFAULT) <= 128 * 1024 * 1024,
    "by default a participant that does not drain costs no more than 128 MiB"
);

#[derive(Default)]
pub(crate) struct State {
    welcome: Option<Welcome>,
    /// Each message with an upper bound on its size in a frame.
    messages: VecDeque<(ToParticipant, usize)>,
    bytes: usize,
    questions: Vec<HistoryQuestion>,
    low_water_mark: Option<Floor>,
    position: u64,
    /// A frame is due even without a message.
    is_announcing: bool,
    /// The status with which the coordinator ended the session. Queued messages are not sent any more.
    end: Option<Status>,
    /// The end was delivered, or the connection is gone.
    closed: bool,
    /// Bytes of frames given to the socket, as the meter counts them.
    handed_over: u64,
    drained: Option<oneshot::Sender<u64>>,
}

#[derive(Clone)]
pub(crate) struct SendQueue {
    queue: FrameQueue<State>,
    max_bytes: usize,
}

impl SendQueue {
    pub(crate) fn new(max_bytes: usize) -> Self {
        let queue = FrameQueue::default();
        Self { queue, max_bytes }
    }

    /// Sends the low-water mark and the position, which otherwise wait for a message.
    pub(crate) fn announce(&self) {
        let mut state = self.queue.lock();
        state.is_announcing = true;
        state.wake();
    }

    /// Queues messages, with the low-water mark and position that apply after them. On an error the caller must end
    /// the session.
    pub(crate) fn push(
        &self,
        sends: &mut Vec<ToParticipant>,
        low_water_mark: Floor,
        position: u64,
    ) -> Result<(), Status> {
        let mut state = self.queue.lock();
        // A lost connection is no error here: the session's reader reports it after the last frame received.
        if state.closed {
            sends.clear();
        }
        for message in sends.drain(..) {
            let bytes = frame::to_participant_bytes(&message);
            state.bytes += bytes;
            state.messages.push_back((message, bytes));
        }
        state.low_water_mark = Some(low_water_mark);
        state.position = position;
        state.wake();
        let bound = self.max_bytes;
        if state.bytes > bound {
            let why = format!(
                "more than max_send_queue_bytes {bound} bytes are waiting to be sent in this \
                 session; join again"
            );
            return Err(Status::resource_exhausted(why));
        }
        Ok(())
    }

    pub(crate) fn welcome(&self, welcome: Welcome) {
        let mut state = self.queue.lock();
        state.welcome = Some(welcome);
        state.wake();
    }

    pub(crate) fn ask(&self, question: HistoryQuestion) {
        let mut state = self.queue.lock();
        queue_question(&mut state.questions, question);
        state.wake();
    }

    pub(crate) fn end(&self, status: Status) {
        let mut state = self.queue.lock();
        state.end.get_or_insert(status);
        state.wake();
    }

    /// Whether the coordinator ended the session. A lost connection does not count, so that a dead participant's last
    /// messages are still processed.
    pub(crate) fn has_ended(&self) -> bool {
        self.queue.lock().end.is_some()
    }

    /// Resolves when the queue is empty, to the bytes given to the socket so far.
    pub(crate) fn drained(&self) -> oneshot::Receiver<u64> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.queue.lock();
        if state.messages.is_empty() {
            let _ = sender.send(state.handed_over);
        } else {
            state.drained = Some(sender);
        }
        receiver
    }

    pub(crate) fn stream(&self) -> FrameStream<State> {
        self.queue.stream()
    }
}

impl Source for State {
    type Frame = Result<JoinResponse, Status>;

    fn next_frame(&mut self) -> Poll<Option<Self::Frame>> {
        if self.closed {
            return Poll::Ready(None);
        }
        if let Some(status) = &self.end {
            self.closed = true;
            return Poll::Ready(Some(Err(status.clone())));
        }
        if !self.questions.is_empty() && self.welcome.is_none() {
            let frame = JoinResponse {
                questions: std::mem::take(&mut self.questions),
                ..JoinResponse::default()
            };
            self.handed_over += metered::frame_bytes(frame.encoded_len());
            return Poll::Ready(Some(Ok(frame)));
        }
        if !std::mem::take(&mut self.is_announcing) && self.messages.is_empty() && self.welcome.is_none() {
            return Poll::Pending;
        }
        let sizes = self.messages.iter().map(|(_, size)| *size);
        let (count, bytes) = fitting(sizes, MAX_FRAME_BYTES - FRAME_OVERHEAD_BYTES);
        self.bytes -= bytes;
        let all = count == self.messages.len();
        let messages = self.messages.drain(..count);
        let frame = JoinResponse {
            welcome: self.welcome.take(),
            messages: messages.map(|(one, _)| frame::to_participant(&one)).collect(),
            // The low-water mark and position apply only after the last message. Earlier, the mark could pass a
            // queued one.
            floor: self
                .low_water_mark
                .filter(|_| all)
                .map(covenant_codec::ids::floor),
            position: if all { self.position } else { 0 },
            questions: Vec::new(),
        };
        self.handed_over += metered::frame_bytes(frame.encoded_len());
        if all && let Some(drained) = self.drained.take() {
            let _ = drained.send(self.handed_over);
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn disconnected(&mut self) {
        *self = Self {
            end: self.end.take(),
            closed: true,
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use covenant_rules::{TransactionId, Xid};
    use tokio_stream::StreamExt;

    /// With the longest xid and id.
    fn prepare(size: usize) -> ToParticipant {
        ToParticipant::Prepare {
            xid: Xid::from_bytes(&[0xff; 40]),
            transaction_id: TransactionId::new(&"T".repeat(covenant_rules::MAX_ID_BYTES)).unwrap(),
            operation: Arc::from(vec![0_u8; size]),
            trace: covenant_rules::Trace::default(),
        }
    }

    const MAX_BYTES: usize = 64 * 1024 * 1024;

    const MARK: Floor = Floor { counter: 1, seq: 9 };

    #[tokio::test]
    async fn what_waits_becomes_one_frame_with_low_water_mark_and_position() {
        let send_queue = SendQueue::new(MAX_BYTES);
        let mut stream = send_queue.stream();
        let mut frame = tokio_test::task::spawn(stream.next());
        tokio_test::assert_pending!(frame.poll());
        assert!(
            send_queue
                .push(&mut vec![prepare(10), prepare(10)], MARK, 5)
                .is_ok()
        );
        assert!(frame.is_woken());
        let frame = tokio_test::assert_ready!(frame.poll()).unwrap().unwrap();
        assert_eq!((frame.messages.len(), frame.position), (2, 5));
        assert_eq!(frame.floor, Some(covenant_codec::ids::floor(MARK)));
    }

    #[tokio::test]
    async fn frames_stay_below_their_bound_and_only_the_last_carries_the_low_water_mark() {
        let send_queue = SendQueue::new(MAX_BYTES);
        let mut messages = vec![prepare(32 * 1024); 100];
        assert!(send_queue.push(&mut messages, MARK, 5).is_ok());
        let mut stream = send_queue.stream();
        let mut got = 0;
        while got < 100 {
            let frame = stream.next().await.unwrap().unwrap();
            assert!(frame.encoded_len() <= MAX_FRAME_BYTES, "{}", frame.encoded_len());
            got += frame.messages.len();
            assert_eq!(frame.floor.is_some(), got == 100);
        }
        assert_eq!(send_queue.queue.lock().bytes, 0);
    }

    #[tokio::test]
    async fn a_session_that_does_not_drain_is_to_be_cut() {
        let send_queue = SendQueue::new(MAX_BYTES);
        let mut within = 0;
        while send_queue.push(&mut vec![prepare(32 * 1024)], MARK, 5).is_ok() {
            within += 1;
            assert!(within < 10_000, "no bound");
        }
        assert!(within > 1_000);
        send_queue.end(Status::resource_exhausted("cut"));
        let mut stream = send_queue.stream();
        assert_eq!(stream.next().await.unwrap().unwrap_err().message(), "cut");
        assert!(stream.next().await.is_none());
    }

    #[tokio::test]
    async fn a_connection_that_is_gone_ended_nothing_and_nothing_waits_for_it() {
        let send_queue = SendQueue::new(MAX_BYTES);
        assert!(send_queue.push(&mut vec![prepare(10)], MARK, 5).is_ok());
        drop(send_queue.stream());
        assert!(!send_queue.has_ended(), "what came over it is still to be heard");
        let mut messages = vec![prepare(10)];
        assert!(
            send_queue.push(&mut messages, MARK, 6).is_ok(),
            "its reader says when it is over"
        );
        assert!(messages.is_empty());
        assert_eq!(send_queue.queue.lock().bytes, 0);
        send_queue.end(Status::unavailable("stop"));
        assert!(send_queue.has_ended());
    }

    #[test]
    fn all_that_is_due_on_joining_fits() {
        assert!(frame::to_participant_bytes(&prepare(0)) <= MAX_BARE_MESSAGE_BYTES + MAX_TRACE_BYTES);
        let limits = Limits {
            max_in_progress_per_participant: 400,
            max_in_progress_bytes: 400 * covenant_codec::MAX_OPERATION_BYTES,
            ..Limits::DEFAULT
        };
        let send_queue = SendQueue::new(max_send_queue_bytes(&limits));
        let mut messages = vec![prepare(covenant_codec::MAX_OPERATION_BYTES); 400];
        messages.extend(vec![
            ToParticipant::Forget(Xid::from_bytes(&[0xff; 40]));
            limits.max_heuristics
        ]);
        assert!(send_queue.push(&mut messages, MARK, 5).is_ok());
        let margin = send_queue.max_bytes - send_queue.queue.lock().bytes;
        assert!(
            margin >= MAX_UNDRAINED_BYTES,
            "the margin is for what comes after it"
        );
    }
}
