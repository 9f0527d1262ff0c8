//! Checks the sagas and events in a coordinator's log against its decisions, and against what had left it before the cut.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use covenant_proto::log::v1::{CommitEvents, CoordinatorRecordKind, SagaProgress, SagaRecord};
use covenant_proto::v1::{CommittedEvent, StepState};
use prost::Message;

use super::recording::Known;
use crate::chaos::feed::Published;
use crate::chaos::orders::{BOOKING_STEP, Stage, run_of};
use covenant_tests::offline::Log;

/// The bytes before the event in an item of the stored feed.
const MARK_BYTES: usize = 16;

/// A saga as the log has it.
#[derive(Debug)]
struct Stored {
    stage: Stage,
    /// The state of each direction of a step that has begun, by the step's number and whether it is the undo.
    runs: BTreeMap<(u32, bool), StepState>,
}

/// `committed` has the id of each attempt that the log has committed.
pub(super) fn check(log: &Log, committed: &[&str], known: &Known<'_>) -> Result<()> {
    check_sagas(&sagas(log)?, committed, known)?;
    // The transfer with which a start is tried out has no event.
    let loaded = committed
        .iter()
        .copied()
        .filter(|id| *id != super::recovered::PROBE);
    check_feed(&feed(log)?, &Vec::from_iter(loaded), known.read)
}

fn of_kind(log: &Log, kind: CoordinatorRecordKind) -> impl Iterator<Item = &covenant_tests::offline::Record> {
    log.records.iter().filter(move |one| one.kind == kind as i32)
}

fn sagas(log: &Log) -> Result<BTreeMap<String, Stored>> {
    let records = of_kind(log, CoordinatorRecordKind::Saga).map(|one| &one.payload);
    let mut sagas = BTreeMap::new();
    for bytes in log.sagas.iter().chain(records) {
        let record = SagaRecord::decode(&bytes[..])?;
        let runs = SagaProgress::decode(&record.progress[..])?.runs.into_iter();
        let stored = Stored {
            stage: Stage::of(record.state()),
            runs: runs.map(|run| ((run.step, run.undo), run.state())).collect(),
        };
        sagas.insert(record.saga_id, stored);
    }
    Ok(sagas)
}

/// The position and id of each event.
fn feed(log: &Log) -> Result<Vec<(u64, String)>> {
    let mut feed = Vec::new();
    for (item, position) in log.feed.iter().zip(1..) {
        let event = item
            .get(MARK_BYTES..)
            .context("an item of the feed is too short")?;
        feed.push((position, CommittedEvent::decode(event)?.id));
    }
    for record in of_kind(log, CoordinatorRecordKind::Commit) {
        let events = CommitEvents::decode(&record.payload[..])?;
        let count: usize = events.added.iter().map(|added| added.events.len()).sum();
        let ids = (1..=count).map(|number| format!("{}/{number}", record.id));
        feed.extend((events.first_position..).zip(ids));
    }
    Ok(feed)
}

fn check_sagas(sagas: &BTreeMap<String, Stored>, committed: &[&str], known: &Known<'_>) -> Result<()> {
    let state = |saga: &str, step, undo| sagas.get(saga)?.runs.get(&(step, undo)).copied();
    let mut runs = BTreeSet::new();
    for run @ (saga, step, undo) in committed.iter().filter_map(|id| run_of(id)) {
        ensure!(runs.insert(run), "G1: {run:?} is committed twice");
        let state = state(saga, step, undo);
        let fits = matches!(state, Some(StepState::Running | StepState::Done));
        ensure!(fits, "G3: {run:?} is committed, and its saga has it as {state:?}");
    }
    for booking in known.bookings {
        let is_known = state(&booking.saga, BOOKING_STEP, booking.change < 0).is_some();
        ensure!(
            is_known,
            "G3: the service has {booking:?}, and the saga does not know it"
        );
    }
    for order in &known.orders {
        let (id, stored) = (order.id.as_str(), sagas.get(&order.id));
        let stage = stored.map_or(Stage::NotFound, |stored| stored.stage);
        let has = |step, undo| runs.contains(&(id, step, undo));
        let mut done = order.last().into_iter().flat_map(|seen| &seen.done);
        let is_kept = done.all(|id| run_of(id).is_some_and(|run| runs.contains(&run)));
        ensure!(
            is_kept && order.stage().may_become(stage),
            "G3: {order:?}, and the log has {stored:?}"
        );
        let (held, released, paid) = (has(1, false), has(1, true), has(order.pivot(), false));
        let fits = match stage {
            Stage::Completed => held && paid && !released,
            Stage::Compensated => held == released && !paid,
            _ => stage != Stage::Stuck && !(paid && released),
        };
        ensure!(
            fits,
            "G4: {id} is {stored:?}; held {held}, released {released}, paid {paid}"
        );
    }
    Ok(())
}

/// Checks that the feed has exactly one event of each committed transaction, and begins with what a reader got.
pub(super) fn check_feed(feed: &[(u64, String)], committed: &[&str], read: &[Published]) -> Result<()> {
    for ((position, id), due) in feed.iter().zip(1..) {
        ensure!(*position == due, "E1: {id} is at position {position}, not {due}");
    }
    let mut due = BTreeSet::from_iter(committed.iter().map(|id| format!("{id}/1")));
    for (_, id) in feed {
        ensure!(
            due.remove(id),
            "E1: {id} is in the feed twice, or is not committed"
        );
    }
    ensure!(due.is_empty(), "E4: the feed lacks {due:?}");
    for (at, event) in read.iter().enumerate() {
        let now = feed.get(at).map(|(_, id)| id);
        ensure!(
            now == Some(&event.id),
            "E4: {event:?} was read, and is now {now:?}"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::bookings::Booking;
    use crate::chaos::checker_tests::{completed_order, published};

    #[test]
    fn a_saga_that_the_log_has_otherwise_is_found() {
        let booking = |change| Booking {
            saga: "S1".into(),
            change,
            time_ns: 0,
        };
        let judged = |stage, steps, committed: &str, was_told: bool, change| {
            let runs = (1..=steps).map(|step| ((step, false), StepState::Done)).collect();
            let (mut order, bookings) = (completed_order(), [booking(change)]);
            order.answers.retain(|_| was_told);
            let known = Known {
                orders: vec![order],
                bookings: &bookings,
                ..Known::default()
            };
            let sagas = BTreeMap::from([("S1".to_owned(), Stored { stage, runs })]);
            let checked = check_sagas(&sagas, &Vec::from_iter(committed.split(' ')), &known);
            checked.err().map(|error| error.to_string()).unwrap_or_default()
        };
        let (both, twice) = ("S1/1/do S1/3/do", "S1/1/do S1/3/do S1/3/do/2");
        assert_eq!(judged(Stage::Completed, 3, both, true, 1), "");
        for (found, why) in [
            (judged(Stage::Completed, 3, twice, true, 1), "committed twice"),
            (
                judged(Stage::Running, 2, both, false, 1),
                "its saga has it as None",
            ),
            (judged(Stage::Completed, 3, both, true, -1), "the service has"),
            (judged(Stage::Running, 3, both, true, 1), "and the log has"),
            (judged(Stage::Completed, 3, "S1/1/do", false, 1), "paid false"),
            (
                judged(Stage::Compensated, 3, "S1/1/do", false, 1),
                "released false",
            ),
        ] {
            assert!(found.contains(why), "{why}: {found}");
        }
    }

    #[test]
    fn a_feed_that_differs_from_the_commits_or_from_what_was_read_is_found() {
        let judged = |events: &[(u64, &str)]| {
            let feed = Vec::from_iter(events.iter().map(|(at, id)| (*at, format!("{id}/1"))));
            check_feed(&feed, &["A", "B"], &[published(1, "A/1", "")])
        };
        judged(&[(1, "A"), (2, "B")]).unwrap();
        for (events, why) in [
            (&[(1, "A"), (3, "B")][..], "at position 3"),
            (&[(1, "A"), (2, "B"), (3, "B")], "twice"),
            (&[(1, "A"), (2, "B"), (3, "C")], "not committed"),
            (&[(1, "A")], "lacks"),
            (&[(1, "B"), (2, "A")], "was read"),
        ] {
            assert!(judged(events).unwrap_err().to_string().contains(why), "{why}");
        }
    }
}
