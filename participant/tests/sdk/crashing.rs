//! Tests the driver's crash points (section 9), each in a child process that runs this test program again.

use std::process::Stdio;

use covenant_participant::Participant;

use crate::script::*;
use crate::shelf::Shelf;

/// Set in the child process: the coordinator's address and the crash point.
const CHILD: &str = "COVENANT_TEST_CRASH_AT";

#[tokio::test]
async fn each_point_ends_the_process_after_exactly_its_message() {
    if let Ok(child) = std::env::var(CHILD) {
        let (url, point) = child.split_once(' ').unwrap();
        let mut config = config(url);
        config.crash = covenant_fault::CrashPlan::parse([point]).unwrap();
        let handle = Participant::start(config, Shelf::default().into()).await;
        return soon(handle.unwrap().ended()).await;
    }
    let three = "prepare 2 ?, prepare 3 +5, prepare 4 ?";
    for (point, frame, last_words) in [
        ("p.prepare.received:T2", "prepare 2 +5", "end"),
        ("p.vote.sent:T3", three, "READ_ONLY 2, YES 3, end"),
        ("p.decision.received", "commit 1", "end"),
        ("p.decision.received", "abort 1", "end"),
        ("p.ack.sent:T1", "commit 1, prepare 2 ?", "ack 1, end"),
    ] {
        let mut coordinator = Coordinator::start().await;
        let child = tokio::process::Command::new(std::env::current_exe().unwrap())
            .args(["crashing::", "--nocapture"])
            .env(CHILD, format!("{} {point}", coordinator.url))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn();
        let mut session = coordinator.session().await;
        session.asks("prepare 1 +5", "YES 1").await;
        session.asks(frame, last_words).await;
        let output = soon(child.unwrap().wait_with_output()).await.unwrap();
        let reached = format!("crash point {} reached", point.split(':').next().unwrap());
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(&reached));
    }
}
