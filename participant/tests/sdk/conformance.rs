//! The conformance suite passes a resource that keeps its contract, and finds each planted fault by its rule.

use std::panic::AssertUnwindSafe;

use covenant_participant::suite::{self, Samples};
use futures_util::FutureExt;

use crate::shelf::{Fault, Shelf};

fn samples() -> Samples<Shelf> {
    Samples {
        yes: b"+5".as_slice().into(),
        no: b"-1000000".as_slice().into(),
        read_only: Some(b"?".as_slice().into()),
        exclusive: Some(b"-20".as_slice().into()),
        state: Box::new(|shelf| shelf.stock().to_string()),
    }
}

#[tokio::test]
async fn the_suite_passes_a_sound_resource_and_finds_each_planted_fault_by_its_rule() {
    for (fault, rule) in [
        (Fault::None, "passed"),
        (Fault::LosesPrepared, "RC1:"),
        (Fault::AppliesTwice, "RC2:"),
        (Fault::KeepsAborted, "RC5:"),
        (Fault::HidesDoubt, "RC5:"),
        (Fault::ForgetsHolds, "holds (after a restart: true)"),
        (Fault::ShowsPrepared, "RC8:"),
        (Fault::ForgetsEffects, "RC9:"),
        (Fault::FloorDropsDoubt, "RC10:"),
        (Fault::LosesHeuristics, "RC11:"),
        (Fault::WritesNo, "RC12:"),
        (Fault::KeepsIncarnation, "RC13:"),
        (Fault::BadCode, "RC14:"),
    ] {
        let (shelf, mut samples) = (Shelf::default(), samples());
        shelf.disk().stock = 20;
        if ![Fault::None, Fault::ForgetsHolds].contains(&fault) {
            samples.exclusive = None;
        }
        let run = AssertUnwindSafe(suite::run(async || shelf.reopen(fault), &samples));
        let panic = run.catch_unwind().await.err();
        let said: String = panic.map_or("passed".into(), |panic| *panic.downcast().unwrap());
        assert!(said.contains(rule), "{fault:?}: {said}");
    }
}
