//! Tests what the client returns after each kind of answer, error and silence from a scripted coordinator.
//!
//! The server here is a script, so these tests cannot show that a real coordinator keeps its side of section 7.

mod script;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::{Branch, Client, Error, Outcome, Refusal, Transaction, Wait, to_timestamp};
use covenant_proto::v1;
use script::Act::{Answer, Fail, Hang, Refuse};
use script::{Act, Script, client, listen, serve};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Code::{self, AlreadyExists, InvalidArgument};
use v1::Outcome::{Aborted, Committed, Expired, InProgress, NotFound, Unknown};

/// A timeout that is meant to run out, and one that is not.
const SHORT: Duration = Duration::from_millis(800);
const LONG: Duration = Duration::from_secs(20);

const COMMITTED: &str = "Ok(Committed(";
const UNKNOWN: &str = "Ok(Unknown(";
const LOST: Act = Fail(Code::Unavailable);
const ALL: v1::StateFilter = v1::StateFilter::Unspecified;

fn transaction() -> Transaction {
    Transaction {
        id: "T100".into(),
        created: 1_796_076_000_123,
        branches: vec![Branch::new("ledger-a", vec![1]), Branch::new("ledger-b", vec![2])],
        timeout: Some(Duration::from_millis(2_500)),
        wait: Wait::Decided,
        trace: None,
    }
}

/// Asserts that the debug form of a result contains `expected`.
#[track_caller]
fn is(told: impl std::fmt::Debug, expected: &str) {
    let told = format!("{told:?}");
    assert!(told.contains(expected), "{told} is not {expected}");
}

/// Executes against a script of `acts` that answers GetTransaction with `seen`. Returns the number of sends.
async fn check(acts: &[Act], seen: v1::Outcome, timeout: Duration, expected: &str) -> usize {
    let script = Script::new(acts.to_vec());
    *script.seen.lock().unwrap() = Some(seen);
    let client = client(&script).await;
    is(client.execute(&transaction(), timeout).await, expected);
    let requests = script.requests.lock().unwrap();
    assert!(requests.iter().all(|one| *one == requests[0]), "a retry differs");
    assert_eq!(requests[0].created, Some(to_timestamp(transaction().created)));
    assert_eq!(requests[0].timeout, "2.5s".parse().ok());
    requests.len()
}

#[tokio::test]
async fn every_outcome_is_a_value() {
    for outcome in [Committed, Aborted, InProgress, Unknown, NotFound, Expired] {
        let expected = format!("Ok({outcome:?}(");
        assert_eq!(check(&[Answer(outcome)], NotFound, LONG, &expected).await, 1);
    }
}

#[tokio::test]
async fn the_same_request_is_sent_again_after_failures_and_transient_refusals() {
    let failures = [Code::Unavailable, Code::Unknown, Code::Cancelled].map(Fail);
    let refusals = [Code::Unavailable, Code::ResourceExhausted].map(Refuse);
    let acts = [&failures[..], &refusals].concat();
    assert_eq!(check(&acts, NotFound, Duration::MAX, COMMITTED).await, 6);
}

#[tokio::test]
async fn a_refusal_ran_nothing_unless_an_earlier_send_went_unanswered() {
    for code in [InvalidArgument, AlreadyExists, Code::FailedPrecondition] {
        let refused = format!(r#"Err(Refused(Refusal {{ kind: {code:?}, reason: "REASON""#);
        assert_eq!(check(&[Refuse(code)], NotFound, LONG, &refused).await, 1);
        let acts = [LOST, Refuse(code)];
        assert_eq!(check(&acts, NotFound, LONG, "why: RefusedLater").await, 2);
    }
    let full = r#"Refused(Refusal { kind: ResourceExhausted { bound: "max_in_progress", value: "20000" }"#;
    check(&[Refuse(Code::ResourceExhausted)], NotFound, LONG, full).await;
    let recovering = "Err(Refused(Refusal { kind: Unavailable";
    assert!(check(&[Refuse(Code::Unavailable); 100], NotFound, SHORT, recovering).await > 1);
}

#[tokio::test]
async fn an_error_that_is_not_covenants_own_is_never_an_outcome() {
    for code in [InvalidArgument, AlreadyExists, Code::NotFound, Code::Internal] {
        check(&[Fail(code); 100], NotFound, SHORT, UNKNOWN).await;
    }
    assert!(Refusal::from_status(&script::refused(InvalidArgument, "example.com")).is_none());
}

#[tokio::test]
async fn after_silence_a_last_look_finds_the_outcome_but_never_that_of_other_content() {
    for seen in [Committed, Aborted, InProgress] {
        check(&[Hang, Answer(seen)], seen, SHORT, &format!("Ok({seen:?}(")).await;
    }
    for seen in [NotFound, Expired] {
        check(&[Hang, Answer(seen)], seen, SHORT, "why: Unanswered { sends: 1").await;
    }
    let other = Refuse(AlreadyExists);
    for acts in [[Hang, other], [LOST, other], [Hang, Hang]] {
        check(&acts, Committed, SHORT, UNKNOWN).await;
        check(&acts, Aborted, SHORT, UNKNOWN).await;
    }
}

#[tokio::test]
async fn who_waits_for_participants_in_vain_is_told_what_was_decided() {
    let script = Script::new([Hang, Answer(Committed)]);
    *script.seen.lock().unwrap() = Some(Committed);
    let transaction = Transaction {
        wait: Wait::Completed,
        ..transaction()
    };
    let client = client(&script).await;
    let told = client.execute(&transaction, SHORT).await;
    assert_eq!(told.unwrap().word(), "COMMITTED");
    let requests = script.requests.lock().unwrap();
    let waits: Vec<_> = requests.iter().map(|request| request.wait()).collect();
    assert_eq!(waits, [v1::Wait::Completed, v1::Wait::Decided]);
}

#[tokio::test]
async fn a_refused_connection_was_surely_never_sent() {
    let (listener, endpoint) = listen().await;
    drop(listener);
    let client = Client::new(&endpoint).unwrap();
    let told = client.execute(&transaction(), SHORT).await;
    let Err(error @ Error::NeverSent { tries, .. }) = told else {
        panic!("{told:?}")
    };
    assert!(tries > 1 && error.to_string().contains("refused"), "{error}");
    is(client.list(ALL, 0, "", SHORT).await, "Err(NeverSent");
}

#[tokio::test]
async fn a_coordinator_that_comes_up_within_the_timeout_gets_the_send() {
    // A bound socket refuses connections until it listens, and keeps its port from other tests meanwhile.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let endpoint = format!("http://{}", socket.local_addr().unwrap());
    let script = Script::default();
    let refused = Arc::new(tokio::sync::Notify::new());
    let seen = refused.clone();
    let link = crate::Link::new(&endpoint)
        .unwrap()
        .on_retry(move |_| seen.notify_one());
    let client = Client::with_link(link);
    let calling = tokio::spawn(async move { client.execute(&transaction(), LONG).await });
    tokio::time::timeout(LONG, refused.notified())
        .await
        .expect("a first try that is refused");
    serve(&script, socket.listen(16).unwrap());
    assert!(matches!(calling.await.unwrap(), Ok(Outcome::Committed(_))));
    assert_eq!(script.sends(), 1);
}

#[tokio::test]
async fn after_a_cut_connection_the_outcome_is_unknown_unless_the_coordinator_comes_back() {
    for (comes_back, timeout, expected) in [(true, LONG, COMMITTED), (false, SHORT, UNKNOWN)] {
        let (listener, endpoint) = listen().await;
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            assert!(socket.read(&mut [0; 256]).await.unwrap() > 0);
            if comes_back {
                serve(&Script::default(), listener);
            }
        });
        let client = Client::new(&endpoint).unwrap();
        is(client.execute(&transaction(), timeout).await, expected);
    }
}

#[tokio::test]
async fn abort_keeps_the_same_rules() {
    let refuse = Refuse(InvalidArgument);
    let client = client(&Script::new([LOST, Answer(Aborted), LOST, refuse, refuse])).await;
    for expected in ["Ok(Aborted", UNKNOWN, "Err(Refused"] {
        is(client.abort("T100", Some(1), LONG).await, expected);
    }
}

#[tokio::test]
async fn a_list_or_watch_without_an_answer_is_an_error() {
    let client = client(&Script::new([Hang, LOST])).await;
    is(client.list(ALL, 0, "", SHORT).await, "Err(Unanswered");
    client.list(ALL, 0, "", LONG).await.unwrap();
    let mut watch = client.watch(Some("T1"), LONG).await.unwrap();
    assert_eq!(watch.next().await.unwrap().unwrap().transaction_id, "T1");
    is(watch.next().await, "Err(Unanswered");
}

#[tokio::test]
async fn a_size_beyond_its_bound_is_named_and_never_sent() {
    let script = Script::default();
    let client = client(&script).await;
    // Bytes of the id, branches, bytes of each name, bytes of each operation.
    for (id, count, name, bytes, expected) in [
        (128, 1, 128, 32_768, COMMITTED),
        (1, 128, 1, 8_192, COMMITTED),
        (0, 1, 1, 1, "id has 0 bytes; give 1 to 128 (MAX_ID_BYTES)"),
        (129, 1, 1, 1, "id has 129 bytes"),
        (1, 0, 1, 1, "has 0 branches; give 1 to 128 (MAX_BRANCHES)"),
        (1, 129, 1, 1, "has 129 branches"),
        (1, 1, 129, 1, "the participant of branch 1 has 129 bytes"),
        (1, 1, 1, 32_769, "32769 bytes; give 0 to 32768 (MAX_OPERATION"),
        (1, 33, 1, 32_768, "1081344 bytes; give 0 to 1048576 (MAX_EXEC"),
    ] {
        let sized = Transaction {
            id: "x".repeat(id),
            branches: vec![Branch::new("p".repeat(name), vec![0; bytes]); count],
            ..transaction()
        };
        let told = client.execute(&sized, LONG).await;
        is(told.map_err(|error| error.to_string()), expected);
    }
    is(client.get(&"x".repeat(129), None, LONG).await, "Err(OutOfBounds");
    assert_eq!(script.sends(), 2);
}

#[tokio::test]
async fn the_end_of_a_stream_says_nothing_of_its_calls_whatever_its_error_says() {
    for (then, expected) in [(Answer(Committed), COMMITTED), (Refuse(InvalidArgument), UNKNOWN)] {
        let script = Script::new([then]);
        script.ends_stream.store(true, Ordering::Release);
        let client = client(&script).await;
        is(client.execute(&transaction(), LONG).await, expected);
    }
}

#[tokio::test]
async fn another_kind_of_server_is_an_error_for_what_only_looks_and_unknown_for_what_may_run() {
    let (listener, endpoint) = listen().await;
    let (_, health) = tonic_health::server::health_reporter();
    let server = tonic::transport::Server::builder().add_service(health);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    knows_another_kind_of_server(&endpoint).await;
}

#[tokio::test]
async fn a_server_that_speaks_no_http_2_is_another_kind_of_server() {
    let (listener, endpoint) = listen().await;
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                let answer = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n";
                socket.write_all(answer).await.unwrap();
                // Until the client hangs up.
                let _ = socket.read_to_end(&mut Vec::new()).await;
            });
        }
    });
    knows_another_kind_of_server(&endpoint).await;
}

async fn knows_another_kind_of_server(endpoint: &str) {
    let client = Client::new(endpoint).unwrap();
    let timeout = Duration::from_secs(5);
    is(client.get("T100", None, timeout).await, "Err(WrongServer");
    is(client.list(ALL, 0, "", timeout).await, "Err(WrongServer");
    is(client.watch(None, timeout).await.map(drop), "Err(WrongServer");
    for told in [
        client.execute(&transaction(), timeout).await,
        client.abort("T100", None, timeout).await,
    ] {
        let Ok(Outcome::Unknown(unknown)) = told else {
            panic!("{told:?}")
        };
        assert!(unknown.is_wrong_server(), "{unknown}");
    }
}

#[tokio::test]
async fn an_order_that_may_have_run_is_not_called_unchanged_by_a_wrong_server() {
    let link = crate::Link::new("http://127.0.0.1:1").unwrap();
    for (codes, expected) in [
        (vec![Code::Unimplemented], "Err(WrongServer"),
        (vec![Code::Unimplemented, Code::Unknown], "Err(Unanswered"),
    ] {
        let codes = std::cell::RefCell::new(codes);
        let call = async |_, _| Err::<(), _>(tonic::Status::new(codes.borrow_mut().pop().unwrap(), ""));
        is(link.order(LONG, call).await, expected);
    }
}

#[tokio::test]
async fn calls_that_nobody_waits_for_are_left_and_the_others_answered() {
    let script = Script::new([Hang, Hang]);
    let client = client(&script).await;
    let (of_transaction, timeout) = (transaction(), LONG);
    let dropped = tokio::time::timeout(SHORT, client.execute(&of_transaction, timeout));
    assert!(dropped.await.is_err());
    is(client.execute(&of_transaction, SHORT).await, UNKNOWN);
    is(client.execute(&of_transaction, timeout).await, COMMITTED);
    assert_eq!(*script.left.lock().unwrap(), [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_whose_runtime_has_gone_is_opened_again() {
    let script = Script::new([Answer(Committed), Hang]);
    let client = client(&script).await;
    let calls = client.clone();
    let first = std::thread::spawn(move || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        is(runtime.block_on(calls.execute(&transaction(), LONG)), COMMITTED);
        runtime
    });
    let runtime = first.join().unwrap();
    let hanging = client.clone();
    let waiting = tokio::spawn(async move { hanging.execute(&transaction(), LONG).await });
    while script.sends() < 2 {
        tokio::task::yield_now().await;
    }
    runtime.shutdown_background();
    is(waiting.await.unwrap(), COMMITTED);
    assert_eq!(script.sends(), 3);
}
