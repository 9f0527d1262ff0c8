//! Tests how inventories change the list, including the limits and settlements that `tests/simulations/agents` does not reach.

use std::ops::{Bound, Range};

use covenant_proto::time::{millis, timestamp};
use covenant_rules::{Floor, Lineage, Name};

use super::*;
use crate::list::MAX_LOSSES;

const OWN: Lineage = Lineage(1);

fn orders() -> Name {
    Name::new("orders").unwrap()
}

/// The database that acknowledged these commits lacks them. Commit N has the key kN, and was decided at N seconds.
fn lacking(numbers: Range<u64>) -> Inventory {
    let missing = |number: u64| Missing {
        loss: Loss {
            id: format!("t{number}"),
            database: "orders".into(),
            key: format!("k{number}"),
            key_database: "orders".into(),
            time: Some(timestamp(number * 1_000)),
            ..Loss::default()
        },
        voter: OWN,
        is_acknowledged: true,
    };
    Inventory {
        database: orders(),
        identity: OWN,
        low_water: Floor {
            counter: 1,
            seq: numbers.start,
        },
        position: 0,
        missing: numbers.map(missing).collect(),
        first_omitted: None,
        lacks_newest: false,
        has_acknowledged: true,
        known_since: None,
        retained_since: 0,
    }
}

fn retired(inventory: Inventory) -> Inventory {
    Inventory {
        has_acknowledged: false,
        ..inventory
    }
}

/// Returns whether the agent stays out, and the ids on the list.
fn take(losses: &mut Losses, inventory: &Inventory) -> (bool, String) {
    let (changes, is_old_copy) = losses.plan(inventory);
    changes.into_iter().for_each(|record| losses.apply(record));
    assert_eq!(
        losses.plan(inventory),
        (Vec::new(), is_old_copy),
        "a repeat changes something"
    );
    let ids = losses.open_from(Bound::Unbounded).map(|one| &*one.id);
    (is_old_copy, Vec::from_iter(ids).join(" "))
}

const SETTLED_AT: u64 = 50;

fn settle(losses: &mut Losses, ids: &[&str]) {
    for mut record in Vec::from_iter(losses.records().cloned()) {
        if ids.contains(&&*record.loss.as_ref().unwrap().id) {
            (record.settled, record.settled_at) = (true, SETTLED_AT);
            losses.apply(record);
        }
    }
}

/// The database has been in use since the settlement.
fn corrected(inventory: Inventory) -> Inventory {
    Inventory {
        position: SETTLED_AT,
        ..inventory
    }
}

#[test]
fn a15_the_losses_of_a_wrong_copy_are_withdrawn_when_the_right_one_is_back() {
    let losses = &mut Losses::default();
    assert_eq!(take(losses, &lacking(1..4)), (true, "t1 t2 t3".into()));
    assert_eq!(take(losses, &lacking(3..4)), (true, "t3".into()));
    assert_eq!(
        (losses.of_key(&orders(), "k1"), losses.of_key(&orders(), "k3")),
        (None, Some("t3"))
    );
    assert_eq!(take(losses, &lacking(4..4)), (false, String::new()));
}

#[test]
fn a28_a_commit_that_is_listed_for_a_trigger_can_still_be_lost() {
    let (losses, inventory) = (&mut Losses::default(), lacking(1..2));
    let loss = Loss {
        until: Some(timestamp(2_000)),
        detail: Kind::Untriggered.entry().detail,
        ..inventory.missing[0].loss.clone()
    };
    assert_eq!(Kind::of(&loss), Kind::Untriggered);
    losses.apply(LossRecord {
        loss: Some(loss),
        ..LossRecord::default()
    });
    assert_eq!(take(losses, &inventory), (true, "t1".into()));
}

#[test]
fn a15_an_admitted_copy_keeps_its_losses_although_its_mark_passes_them() {
    let losses = &mut Losses::default();
    take(losses, &lacking(1..3));
    assert_eq!(take(losses, &retired(lacking(1..3))), (false, "t1 t2".into()));
    // A hazard may hold the mark back, so that the next inventory finds the same.
    assert_eq!(take(losses, &lacking(1..3)), (false, "t1 t2".into()));
    assert_eq!(take(losses, &lacking(3..3)), (false, "t1 t2".into()));
}

#[test]
fn a15_a_settled_loss_returns_only_in_a_copy_from_before_its_settlement() {
    let losses = &mut Losses::default();
    take(losses, &retired(lacking(1..3)));
    settle(losses, &["t1"]);
    assert_eq!(losses.of_key(&orders(), "k1"), None);
    assert_eq!(take(losses, &corrected(lacking(1..3))), (false, "t2".into()));
    assert_eq!(take(losses, &retired(lacking(1..3))), (false, "t1 t2".into()));
    // That copy was admitted, so its position passes the old settlement.
    assert_eq!(take(losses, &corrected(lacking(1..3))), (false, "t1 t2".into()));
    settle(losses, &["t1", "t2"]);
    losses.expire(2_000);
    assert_eq!(losses.records().count(), 1);
}

#[test]
fn a15_a_wrong_copy_does_not_undo_a_settlement() {
    let losses = &mut Losses::default();
    take(losses, &retired(lacking(1..3)));
    settle(losses, &["t1"]);
    assert_eq!(take(losses, &lacking(1..4)), (true, "t1 t2 t3".into()));
    assert_eq!(take(losses, &corrected(lacking(1..3))), (false, "t2".into()));
}

#[test]
fn a15_the_oldest_open_loss_holds_the_mark_for_half_the_retention_period() {
    let losses = &mut Losses::default();
    take(losses, &retired(lacking(5..7)));
    let holds = |losses: &Losses, now: u64| losses.holds_mark(&orders(), || now - 4_000..now);
    assert_eq!((holds(losses, 7_000), holds(losses, 8_000)), (true, false));
    settle(losses, &["t5"]);
    assert!(holds(losses, 8_000));
    settle(losses, &["t6"]);
    assert!(!holds(losses, 7_000));
}

#[test]
fn a16_a_key_is_refused_until_each_of_its_losses_is_settled() {
    let (losses, mut inventory) = (&mut Losses::default(), retired(lacking(1..3)));
    inventory.missing[1].loss.key = "k1".into();
    take(losses, &inventory);
    let (settled, second) = (true, losses.records().last().cloned().unwrap());
    losses.apply(LossRecord { settled, ..second });
    assert_eq!(losses.of_key(&orders(), "k1"), Some("t1"));
}

#[test]
fn a15_a_copy_with_another_identity_joins_and_the_original_withdraws_its_losses() {
    let losses = &mut Losses::default();
    let of_copy = |numbers| Inventory {
        identity: Lineage(2),
        ..retired(lacking(numbers))
    };
    assert_eq!(take(losses, &of_copy(1..3)), (false, "t1 t2".into()));
    assert_eq!(take(losses, &of_copy(3..3)), (false, "t1 t2".into()));
    assert_eq!(take(losses, &retired(lacking(3..3))), (false, String::new()));
}

#[test]
fn a15_what_was_not_acknowledged_is_left_to_its_hazard_once_the_agent_joins() {
    let losses = &mut Losses::default();
    let mut inventory = lacking(1..3);
    inventory.missing[1].is_acknowledged = false;
    assert_eq!(take(losses, &inventory), (true, "t1 t2".into()));
    assert_eq!(take(losses, &retired(inventory)), (false, "t1".into()));
}

#[test]
fn a15_what_cannot_be_named_is_listed_as_a_time_range() {
    let losses = &mut Losses::default();
    let mut inventory = lacking(5..5);
    (inventory.lacks_newest, inventory.known_since) = (true, Some(9_000));
    assert_eq!(take(losses, &inventory), (true, "unknown-1.5".into()));
    assert_eq!(take(losses, &retired(inventory)), (false, "unknown-1.5".into()));

    let (losses, beyond) = (&mut Losses::default(), MAX_LOSSES as u64 + 3);
    for record in losses.plan(&lacking(1..beyond)).0 {
        losses.apply(record);
    }
    let range = losses.open_of("unlisted-1.1").next().unwrap();
    assert_eq!(
        (millis(range.time), millis(range.until)),
        (Some(1_000), Some(2_000))
    );
    assert_eq!(losses.of_key(&orders(), "any key"), Some("unlisted-1.1"));
}

#[test]
fn a15_a_range_is_withdrawn_by_a_newer_copy_and_not_by_a_still_older_one() {
    for (mark, listed) in [(6, ""), (4, "unknown-1.5")] {
        let (losses, mut inventory) = (&mut Losses::default(), lacking(5..5));
        (inventory.lacks_newest, inventory.known_since) = (true, Some(9_000));
        take(losses, &inventory);
        assert_eq!(
            take(losses, &retired(lacking(mark..mark))),
            (false, listed.into())
        );
    }
}

/// Logs have these.
#[test]
fn the_stored_ids_and_sentences_are_unchanged() {
    let (mark, log) = (Floor { counter: 2, seq: 7 }, Lineage(0xab << 64 | 1));
    for (kind, id) in [
        (Kind::Unlisted(mark), "unlisted-2.7"),
        (Kind::Expired(mark), "unknown-2.7"),
        (Kind::behind(log), "older-00000000000000ab"),
        (Kind::replaced(log), "log-00000000000000ab"),
        (Kind::Suspected, ""),
    ] {
        let loss = Loss {
            until: Some(timestamp(1)),
            ..kind.entry()
        };
        assert_eq!((&*loss.id, Kind::of(&loss)), (id, kind));
    }
    let stored = include_str!("../stored-sentences.txt");
    let mut written = vec![Kind::Suspected.entry().detail];
    for (has_witness, is_full) in [(false, false), (false, true), (true, false), (true, true)] {
        let found = kind::Comparisons { has_witness, is_full };
        let detail = written.push_mut(found.detail()).clone();
        assert_eq!(
            kind::Comparisons::of(&Loss {
                detail,
                ..Loss::default()
            }),
            found
        );
    }
    assert_eq!(written, Vec::from_iter(stored.lines()));
}
