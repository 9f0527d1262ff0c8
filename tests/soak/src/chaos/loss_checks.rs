//! Checks a run in which a server was restored from a backup.
//!
//! A restored coordinator has forgotten outcomes and events, and a restored ledger has corrections in the place of some
//! entries. So these claims are about what each id has moved in the end, together with its corrections.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::{self, Check};
use super::history::{Asked, Ends, History, Said, When, place};
use super::orders::{Order, Stage, run_of};
use super::restore::Loss;
use super::{feed, order_checks};
use covenant_tests::transfer::Place;

/// What was added to each account that has changed.
type Net = BTreeMap<Place, i64>;

/// Checks the claims that hold after a loss and its repair.
pub fn check(history: &History, ledgers: usize, ends: &Ends, loss: &Loss) -> Vec<Check> {
    let (mut nets, changes) = (nets(ends), order_checks::changes(&ends.bookings));
    let (mut once, mut sagas) = (Check::new("charged once"), Check::new("sagas once"));
    for one in &history.asked {
        let net = nets.remove(one.id.as_str()).unwrap_or_default();
        once.look(has_moved_as_told(one, &net, loss), || {
            format!("{one:?} has moved {net:?}")
        });
    }
    for order in &history.orders {
        let net = nets.remove(order.id.as_str()).unwrap_or_default();
        let changes = changes.get(order.id.as_str()).map_or(&[][..], Vec::as_slice);
        let holds = has_ended_as_told(order, &net, loss) && order_checks::has_booked_as_told(order, changes);
        sagas.look(holds, || {
            format!("{order:?} has moved {net:?} and booked {changes:?}")
        });
    }
    for (id, net) in nets {
        once.look(false, || format!("{id} was never sent and has moved {net:?}"));
    }
    let mut listed = Check::new("listed");
    for saga in &loss.touched {
        listed.look(loss.known.contains(saga) || loss.listed.contains(saga), || {
            saga.clone()
        });
    }
    let mut restore = Check::new("restore");
    restore.looked_at = if loss.of_coordinator {
        loss.listed.len()
    } else {
        loss.corrections
    };
    let events = if loss.of_coordinator {
        vec![events_left(history, ends), feed::in_order(history, &ends.feed)]
    } else {
        feed::check(history, &ends.feed)
    };
    // A restored ledger may refuse a post, because it has lost the reservation.
    let posting = if loss.of_coordinator {
        &history.orders[..]
    } else {
        &[]
    };
    let reservations = order_checks::reservations(posting, &ends.world);
    [
        vec![restore, once, sagas, listed, reservations],
        events,
        checker::left_behind(ledgers, ends),
    ]
    .concat()
}

/// The transfer or saga that a transaction is, is a step of, or corrects.
fn owner(mut id: &str) -> &str {
    while let Some((_ledger, corrected)) = id.strip_prefix("correction:").and_then(|id| id.split_once(':')) {
        id = corrected;
    }
    id.split([':', '/']).next().unwrap_or(id)
}

fn net(moves: impl IntoIterator<Item = (Place, i64)>) -> Net {
    let mut net = Net::new();
    for (place, amount) in moves {
        *net.entry(place).or_default() += amount;
    }
    net.retain(|_, amount| *amount != 0);
    net
}

fn nets(ends: &Ends) -> BTreeMap<&str, Net> {
    let mut moves = BTreeMap::<_, Vec<_>>::new();
    for ledger in &ends.world.ledgers {
        for entry in ledger.entries.iter().filter(|one| !one.account.starts_with('@')) {
            let moved = (Place::new(&ledger.name, &entry.account), entry.amount);
            moves.entry(owner(&entry.transaction_id)).or_default().push(moved);
        }
    }
    // Opening balances have no transaction.
    moves.remove("");
    moves.into_iter().map(|(id, moves)| (id, net(moves))).collect()
}

fn has_moved_as_told(one: &Asked, found: &Net, loss: &Loss) -> bool {
    let due = net(one
        .moves
        .iter()
        .map(|it| (place(it.ledger, it.account), it.amount)));
    let was_taken_back = loss.aborted_by_hand.contains(&one.id);
    (found.is_empty() || *found == due)
        && one.answers.iter().all(|answer| match answer.said {
            Said::Committed(_) => *found == due || (was_taken_back && answer.when == When::Load),
            Said::Aborted(_) => found.is_empty(),
            Said::Open(_) | Said::Refused(_) => true,
        })
}

/// A saga that the coordinator does not find counts as compensated: it must have left nothing.
fn has_ended_as_told(order: &Order, found: &Net, loss: &Loss) -> bool {
    let (end, due) = match order.stage() {
        Stage::Completed => (
            Stage::Completed,
            net([
                (order.payer.clone(), -order.amount),
                (order.payee.clone(), order.amount),
            ]),
        ),
        Stage::Compensated | Stage::NotFound => (Stage::Compensated, Net::new()),
        _ => return false,
    };
    // A pivot that was aborted by hand runs again, and may then be refused.
    let is_pivot = |id: &String| run_of(id) == Some((&order.id, order.pivot(), false));
    let was_taken_back = loss.aborted_by_hand.iter().any(is_pivot);
    let is_true = order.answers.iter().all(|seen| {
        seen.stage.may_become(end) || (was_taken_back && seen.when == When::Load && end == Stage::Compensated)
    });
    *found == due && is_true && order.last().is_some_and(|seen| seen.when == When::Restarted)
}

fn events_left(history: &History, ends: &Ends) -> Check {
    let aborted = (history.asked.iter()).filter(|one| matches!(one.told(), Some(Said::Aborted(_))));
    let aborted = BTreeSet::from_iter(aborted.map(|one| one.id.as_str()));
    let (mut check, mut seen) = (Check::new("events left"), BTreeSet::new());
    for event in &ends.feed {
        let id = event.transaction();
        // Each attempt of a step has another id.
        let is_first = seen.insert(run_of(id).ok_or(&event.id));
        check.look(is_first && !aborted.contains(id), || format!("{event:?}"));
    }
    check
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::checker::Verdict;
    use crate::chaos::checker_tests::{good, judged, pay, post, published};

    /// Asserts that this change to a good history, in which the coordinator had lost S2, violates exactly `claims`.
    #[track_caller]
    fn breaks(claims: &str, falsify: impl FnOnce(&mut History, &mut Ends, &mut Loss)) {
        let (mut history, mut ends) = good();
        let mut loss = Loss {
            of_coordinator: true,
            touched: ["S1".into(), "S2".into()].into(),
            known: ["S1".into()].into(),
            listed: ["S2".into()].into(),
            ..Loss::default()
        };
        falsify(&mut history, &mut ends, &mut loss);
        let checks = check(&history, 2, &ends, &loss);
        assert_eq!(judged(&checks, Verdict::Violated).join(", "), claims);
    }

    fn transfer(ends: &mut Ends, id: &str, amount: i64) {
        post(ends, id, 0, "a0", -amount);
        post(ends, id, 1, "a1", amount);
    }

    #[test]
    fn a_correction_counts_for_the_transaction_that_it_corrects() {
        breaks("", |_, ends, _| {
            for entry in &mut ends.world.ledgers[0].entries {
                entry.transaction_id = format!("correction:ledger-1:{}:2", entry.transaction_id);
            }
        });
    }

    #[test]
    fn a_transfer_that_is_charged_twice_in_part_or_against_its_answer_is_found() {
        for id in ["correction:ledger-1:T1", "T2", "T9"] {
            breaks("charged once", |_, ends, _| transfer(ends, id, 100));
        }
        breaks("charged once, money", |_, ends, _| {
            post(ends, "T1", 1, "a1", -100)
        });
        breaks("charged once", |_, ends, _| transfer(ends, "T1", -100));
        breaks("", |history, ends, loss| {
            transfer(ends, "T1", -100);
            history.asked[0]
                .answers
                .retain(|answer| answer.when == When::Load);
            loss.aborted_by_hand.insert("T1".into());
        });
    }

    #[test]
    fn a_saga_that_is_charged_twice_left_open_or_hidden_is_found() {
        for id in ["correction:ledger-1:S1/1/do", "S2/3/do"] {
            breaks("sagas once", |_, ends, _| pay(ends, id, "a5", 1));
        }
        breaks("sagas once", |_, ends, _| drop(ends.bookings.pop()));
        breaks("sagas once", |history, _, _| {
            history.orders[0].answers[0].stage = Stage::Compensating
        });
        breaks("sagas once", |history, _, _| {
            history.orders[0].answers[2].stage = Stage::NotFound
        });
        breaks("sagas once", |history, _, _| {
            history.orders[1].answers[2].stage = Stage::Stuck
        });
        breaks("listed", |_, _, loss| loss.listed.clear());
        breaks("reservations", |_, ends, _| {
            ends.world.ledgers[0].accounts[6].reserved = 7
        });
    }

    #[test]
    fn only_a_restored_coordinator_may_lose_events_and_none_may_double_or_invent_one() {
        breaks("", |_, ends, _| ends.feed.truncate(3));
        breaks("events", |_, ends, loss| {
            ends.feed.truncate(3);
            loss.of_coordinator = false;
        });
        for id in ["S1/3/do/2/1", "T2/1"] {
            breaks("events left", |_, ends, _| ends.feed.push(published(7, id, "")));
        }
    }
}
