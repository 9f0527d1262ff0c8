//! Misbehaving streams of calls: numbers that do not rise, floods, huge frames, unread answers, callers that leave.
//!
//! The bound on the number of streams is not tested: it is beyond the descriptors of a test machine.

use std::collections::BTreeSet;

use covenant_client::{Branch, Refusal, RefusalKind, Transaction};
use covenant_proto::v1::numbered_answer::Answer;
use covenant_proto::v1::{self, CallError, NumberedCall, VoteKind};
use covenant_tests::call_stream::{CallStream, call};
use covenant_tests::prelude::*;
use covenant_tests::rogue::{Rogue, message, only_rogue, vote, with_rogue};
use tonic::{Code, Status};

use crate::load::withstands;

/// The bounds of a stream, as the .proto file tells them.
const MAX_FRAME_CALLS: u64 = 1_024;
const MAX_STREAM_CALLS: u64 = 8_192;

/// Answers that are more than a stream keeps unread, with what fits into the windows of its connection.
const UNREAD_ANSWERS: u64 = 100_000;

fn transfer(id: &str) -> Transaction {
    Transfer::new(id, 1).transaction()
}

/// Calls without anything to execute, each refused by itself.
fn empty(numbers: impl IntoIterator<Item = u64>) -> Vec<NumberedCall> {
    let call = |number| NumberedCall {
        number,
        execute: None,
    };
    numbers.into_iter().map(call).collect()
}

fn refusal(error: CallError) -> Result<Refusal> {
    let status = Status::with_details(Code::from(error.code), error.message, error.details);
    Refusal::from_status(&status).with_context(|| format!("no ErrorInfo: {status:?}"))
}

fn bound_of(answer: Answer) -> Result<String> {
    match answer {
        Answer::Error(error) => match refusal(error)?.kind {
            RefusalKind::ResourceExhausted { bound, .. } => Ok(bound),
            other => bail!("{other:?}"),
        },
        Answer::Transaction(view) => bail!("it was taken: {view:?}"),
    }
}

fn is_committed(answer: &Answer) -> bool {
    matches!(answer, Answer::Transaction(view) if view.outcome() == v1::Outcome::Committed)
}

#[tokio::test]
async fn what_breaks_the_form_of_a_stream_ends_it_and_its_calls_go_on() -> Result<()> {
    withstands(async |cluster| {
        let url = cluster.coordinator.url();
        let huge = |bytes: usize| {
            let mut huge = transfer("huge");
            huge.branches.push(Branch::new("nobody", vec![0; bytes]));
            call(11, &huge)
        };
        let (argument, exhausted) = (Code::InvalidArgument, Code::ResourceExhausted);
        let too_many = "MAX_FRAME_CALLS is 1024";
        let cases = [
            (empty([10]), vec![], argument, "10 follows 10"),
            (empty([9]), vec![], argument, "9 follows 10"),
            (empty([0]), vec![], argument, "0 follows 10"),
            (empty([11, 13, 12]), vec![], argument, "12 follows 13"),
            (empty(11..=11 + MAX_FRAME_CALLS), vec![], exhausted, too_many),
            (vec![], (0..=MAX_FRAME_CALLS).collect(), exhausted, too_many),
            (vec![huge(5_000_000)], vec![], Code::OutOfRange, "message length"),
        ];
        for (at, (calls, left, code, words)) in cases.into_iter().enumerate() {
            let mut stream = CallStream::open(&url).await?;
            let first = transfer(&format!("before-{at}"));
            stream.say(vec![call(10, &first)], vec![]).await?;
            stream.say(calls, left).await?;
            let status = stream.ended().await?;
            assert_eq!(status.code(), code, "{status:?}");
            contains(status.message(), &[words])?;
            cluster.send(first).await??.is("COMMITTED")?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_bad_call_is_answered_by_itself_and_its_neighbours_commit() -> Result<()> {
    withstands(async |cluster| {
        let mut stream = CallStream::open(&cluster.coordinator.url()).await?;
        let mut twice = transfer("twice");
        twice.branches.push(twice.branches[0].clone());
        let mut frame = vec![call(1, &transfer("first")), call(2, &twice)];
        frame.extend(empty([3]));
        frame.push(call(u64::MAX, &transfer("last")));
        stream.say(frame, vec![0, 7, u64::MAX]).await?;
        stream.say_no_more();
        let mut answers = Vec::new();
        for _ in 0..4 {
            answers.push(stream.next().await?);
        }
        answers.sort_by_key(|(number, _)| *number);
        for (number, answer) in answers {
            match (number, answer) {
                (1 | u64::MAX, answer) => ensure!(is_committed(&answer), "{number}: {answer:?}"),
                (2 | 3, Answer::Error(error)) => {
                    let refusal = refusal(error)?;
                    assert_eq!(refusal.kind, RefusalKind::InvalidArgument);
                    ensure!(refusal.metadata.contains_key("field"), "{refusal:?}");
                }
                (number, answer) => bail!("{number}: {answer:?}"),
            }
        }
        let end = stream.ended().await?;
        ensure!(end.code() == Code::Ok, "{end:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn calls_past_the_bound_of_a_stream_are_refused_by_its_name_until_others_are_left() -> Result<()> {
    withstands(async |cluster| {
        // It joined, so that it is known, and does not vote until the end.
        let mut rogue = Rogue::at(cluster).await?;
        let mut stream = CallStream::open(&cluster.coordinator.url()).await?;
        let frame = |first: u64| {
            let numbers = first..first + MAX_FRAME_CALLS;
            let calls = numbers.map(|number| {
                let transfer = Transfer::new(format!("many-{number}"), 1);
                call(number, &only_rogue(transfer.within(Duration::from_secs(60))))
            });
            calls.collect::<Vec<_>>()
        };
        let mut xids = Vec::new();
        for first in (0..MAX_STREAM_CALLS).step_by(usize::try_from(MAX_FRAME_CALLS)?) {
            stream.say(frame(1 + first), vec![]).await?;
            for _ in 0..MAX_FRAME_CALLS {
                xids.push(rogue.prepare().await?);
            }
        }
        let beyond = 1 + MAX_STREAM_CALLS;
        stream.say(frame(beyond), vec![]).await?;
        let mut refused = BTreeSet::new();
        for _ in 0..MAX_FRAME_CALLS {
            let (number, answer) = stream.next().await?;
            let bound = bound_of(answer)?;
            ensure!(bound == "MAX_STREAM_CALLS", "{number}: {bound}");
            refused.insert(number);
        }
        assert_eq!(refused, (beyond..beyond + MAX_FRAME_CALLS).collect());
        let left: Vec<u64> = (1..=MAX_FRAME_CALLS).collect();
        stream.say(frame(beyond + MAX_FRAME_CALLS), left.clone()).await?;
        for _ in 0..MAX_FRAME_CALLS {
            xids.push(rogue.prepare().await?);
        }
        for chunk in xids.chunks(1_024) {
            let votes = chunk.iter().map(|xid| message(*xid, vote(VoteKind::No)));
            rogue.say(votes.collect()).await?;
        }
        // Everybody who did not leave is answered, and nobody else.
        let mut answered = BTreeSet::new();
        for _ in 0..MAX_STREAM_CALLS {
            let (number, answer) = stream.next().await?;
            ensure!(answered.insert(number), "{number} is answered twice");
            let aborted =
                matches!(&answer, Answer::Transaction(view) if view.outcome() == v1::Outcome::Aborted);
            ensure!(aborted, "{number}: {answer:?}");
        }
        ensure!(left.iter().all(|number| !answered.contains(number)));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_stream_of_which_the_answers_are_not_read_is_cut_at_its_bound() -> Result<()> {
    withstands(async |cluster| {
        let mut stream = CallStream::open(&cluster.coordinator.url()).await?;
        let mut next = 1;
        // Behind a stream that was cut nothing is taken any more.
        while next < UNREAD_ANSWERS {
            let frame = empty(next..next + MAX_FRAME_CALLS);
            if stream.say(frame, vec![]).await.is_err() {
                break;
            }
            next += MAX_FRAME_CALLS;
        }
        let status = stream.ended().await?;
        ensure!(
            status.code() == Code::ResourceExhausted && status.message().contains("MAX_UNREAD_BYTES"),
            "after {next}: {status:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn callers_that_leave_and_streams_that_are_dropped_abort_nothing() -> Result<()> {
    withstands(async |cluster| {
        let url = cluster.coordinator.url();
        let mut rogue = Rogue::at(cluster).await?;
        let with_rogue = |id| with_rogue(Transfer::new(id, 1));
        for (id, is_dropped) in [("left", false), ("dropped", true)] {
            let mut stream = CallStream::open(&url).await?;
            stream.say(vec![call(1, &with_rogue(id))], vec![]).await?;
            let xid = rogue.prepare().await?;
            if is_dropped {
                drop(stream);
            } else {
                // What is answered after it shows that the leave was read.
                stream.say(empty([2]), vec![1, 2, 3]).await?;
                let (number, _) = stream.next().await?;
                ensure!(number == 2, "{number} is answered");
                stream.say_no_more();
                ensure!(stream.ended().await?.code() == Code::Ok);
            }
            rogue.yes(xid).await?;
            rogue.commit(xid).await?;
            // `created` differs; the content is the same.
            cluster.send(with_rogue(id)).await??.is("COMMITTED")?;
        }
        Ok(())
    })
    .await
}
