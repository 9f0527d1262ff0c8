//! Tests that calls over ExecuteMany follow the same rules as unary calls.

use covenant_proto::v1::numbered_answer::Answer;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::played::*;

struct Stream {
    out: mpsc::Sender<ExecuteManyRequest>,
    frames: Streaming<ExecuteManyResponse>,
    waiting: Vec<(u64, Answer)>,
}

impl Stream {
    async fn open(coordinator: &Coordinator) -> Self {
        let (out, requests) = mpsc::channel(4);
        let mut caller = coordinator.caller();
        let frames = caller.execute_many(ReceiverStream::new(requests)).await;
        Self {
            out,
            frames: frames.unwrap().into_inner(),
            waiting: Vec::new(),
        }
    }

    async fn say(&self, numbers: impl Iterator<Item = u64>, execute: &ExecuteRequest, left: Vec<u64>) {
        let call = |number| NumberedCall {
            number,
            execute: Some(execute.clone()),
        };
        let calls = numbers.map(call).collect();
        self.out.send(ExecuteManyRequest { calls, left }).await.unwrap();
    }

    async fn next(&mut self) -> Result<(u64, Answer), Status> {
        while self.waiting.is_empty() {
            let frame = in_time(self.frames.message()).await?;
            let answers = frame.unwrap().answers.into_iter();
            self.waiting = answers
                .map(|answer| (answer.number, answer.answer.unwrap()))
                .collect();
        }
        Ok(self.waiting.remove(0))
    }

    async fn error(&mut self) -> (u64, Status) {
        match self.next().await.unwrap() {
            (number, Answer::Error(error)) => {
                let status = Status::with_details(error.code.into(), error.message, error.details);
                (number, status)
            }
            (number, Answer::Transaction(view)) => panic!("{number}: {view:?}"),
        }
    }
}

#[tokio::test]
async fn one_id_over_streams_and_alone_has_one_attempt_and_one_answer() {
    let (coordinator, mut a) = start().await;
    let asked = request("T1", &["a"]);
    let (mut one, mut other) = (Stream::open(&coordinator).await, Stream::open(&coordinator).await);
    one.say(1..=2, &asked, vec![]).await;
    let xid = a.prepare().await;
    other.say(7..=7, &asked, vec![]).await;
    let alone = coordinator.send(asked.clone());
    a.say(ToCoordinator::Vote(xid, Vote::Yes)).await;
    let told = alone.await.unwrap();
    assert_eq!(told.outcome(), Outcome::Committed);
    one.say(3..=3, &asked, vec![]).await;
    let mut answers = vec![other.next().await.unwrap()];
    for _ in 0..3 {
        answers.push(one.next().await.unwrap());
    }
    answers.sort_by_key(|(number, _)| *number);
    let numbers: Vec<u64> = answers.iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers, [1, 2, 3, 7]);
    for (number, answer) in answers {
        let Answer::Transaction(view) = answer else {
            panic!("{number}: {answer:?}")
        };
        assert_eq!((view.outcome(), view.xid), (told.outcome(), told.xid), "{number}");
    }
    let mut changed = asked;
    changed.branches[0].operation = "other".into();
    one.say(4..=4, &changed, vec![]).await;
    let (_, refused) = one.error().await;
    assert_status(&refused, Code::AlreadyExists, Some("OTHER_CONTENT"));
    coordinator.stop().await;
}

#[tokio::test]
async fn calls_that_a_stop_leaves_unanswered_are_unknown_and_then_the_stream_ends() {
    let (coordinator, mut a) = start().await;
    let mut stream = Stream::open(&coordinator).await;
    stream.say(1..=2, &request("T1", &["a"]), vec![]).await;
    a.prepare().await;
    // No vote: the drain runs out of time while the transaction is PREPARING.
    coordinator.stop().await;
    for _ in 0..2 {
        let (_, status) = stream.error().await;
        assert_status(&status, Code::Unavailable, None);
    }
    let end = stream.next().await.unwrap_err();
    assert_eq!(end.code(), Code::Unavailable, "{end:?}");
}

#[tokio::test]
async fn calls_that_were_left_keep_no_place_from_one_that_is_there() {
    let (coordinator, mut a) = start().await;
    let asked = request("T1", &["a"]);
    let max = Config::default().transactions.max_attached_callers as u64;
    let mut stream = Stream::open(&coordinator).await;
    stream.say(1..=max + 1, &asked, vec![]).await;
    a.prepare().await;
    let (number, refused) = stream.error().await;
    assert_eq!((number, refused.code()), (max + 1, Code::ResourceExhausted));
    // Abandoning two calls frees two places. The refusal of the third new call shows that the frames were read.
    stream.say(max + 2..=max + 2, &asked, vec![1, 2]).await;
    stream.say(max + 3..=max + 3, &asked, vec![]).await;
    stream.say(max + 4..=max + 4, &asked, vec![]).await;
    let (number, refused) = stream.error().await;
    assert_eq!((number, refused.code()), (max + 4, Code::ResourceExhausted));
    drop(stream);
    let aborted = in_time(coordinator.abort("T1")).await;
    assert_eq!(aborted.reason.unwrap().code, "ABORTED_BY_CALLER");
    coordinator.stop().await;
}
