//! Checks the answers about sagas against what the ledgers and the service have, once every saga should have ended.

use std::collections::BTreeMap;

use super::bookings::Booking;
use super::checker::Check;
use super::history::When;
use super::orders::{Obstacle, Order, Stage, run_of};
use covenant_tests::snapshot::Snapshot;
use covenant_tests::transfer::Place;

/// An entry at a customer's account or the escrow: the transaction, the account and the amount.
type Posted<'a> = (&'a str, Place, i64);

/// Checks the claims about sagas. The last answer of each order must be from after the last restart.
pub fn check(orders: &[Order], world: &Snapshot, bookings: &[Booking]) -> Vec<Check> {
    let posted = posted(world);
    let paid = |name, stage| {
        let mut check = Check::new(name);
        for order in orders.iter().filter(|order| order.stage() == stage) {
            let found = posted.get(order.id.as_str()).map_or(&[][..], Vec::as_slice);
            check.look(has_paid_as_told(order, found), || {
                format!("{order:?} has {found:?}")
            });
        }
        check
    };
    vec![
        Check::all("saga answers", orders, |order| stays_true(order)),
        Check::all("saga ends", orders, |order| has_ended(order)),
        paid("completed", Stage::Completed),
        paid("compensated", Stage::Compensated),
        reservations(orders, world),
        booked(orders, bookings),
    ]
}

fn stays_true(order: &Order) -> bool {
    let mut pairs = order.answers.iter().zip(order.answers.iter().skip(1));
    pairs.all(|(seen, next)| seen.stage.may_become(next.stage) && next.done.starts_with(&seen.done))
}

fn has_ended(order: &Order) -> bool {
    let is_last = order.last().is_some_and(|seen| seen.when == When::Restarted);
    is_last
        && match order.obstacle {
            Obstacle::TooMuch | Obstacle::SoldOut | Obstacle::NoPayee => order.stage() == Stage::Compensated,
            Obstacle::None | Obstacle::Cancelled | Obstacle::Expires => order.stage().has_ended(),
        }
}

/// The entries of the steps' transactions, by saga.
fn posted(world: &Snapshot) -> BTreeMap<&str, Vec<Posted<'_>>> {
    let mut posted = BTreeMap::<_, Vec<_>>::new();
    for ledger in &world.ledgers {
        for entry in ledger.entries.iter().filter(|one| !one.account.starts_with('@')) {
            if let Some((saga, ..)) = run_of(&entry.transaction_id) {
                let place = Place::new(&ledger.name, &entry.account);
                let row = (entry.transaction_id.as_str(), place, entry.amount);
                posted.entry(saga).or_default().push(row);
            }
        }
    }
    posted.values_mut().for_each(|rows| rows.sort());
    posted
}

/// Whether the transactions that the saga calls done fit its end, and these and no others have left entries.
fn has_paid_as_told(order: &Order, found: &[Posted<'_>]) -> bool {
    let (mut runs, mut due) = (Vec::new(), Vec::new());
    for id in order.last().iter().flat_map(|seen| &seen.done) {
        let Some((_, step, undo)) = run_of(id) else {
            return false;
        };
        runs.push((step, undo));
        let moves = order.moves(step, undo).into_iter();
        due.extend(moves.map(|(place, amount)| (id.as_str(), place, amount)));
    }
    due.sort();
    let fits = match order.stage() {
        Stage::Completed => runs == [(1, false), (order.pivot(), false)],
        _ => runs.is_empty() || runs == [(1, false), (1, true)],
    };
    fits && found == due
}

pub(super) fn reservations(orders: &[Order], world: &Snapshot) -> Check {
    let mut check = Check::new("reservations");
    for order in orders.iter().filter(|order| order.reserves) {
        let was_gone = order.missed_its_reservation();
        check.look(!was_gone || order.obstacle == Obstacle::Expires, || {
            format!("{order:?}")
        });
    }
    for ledger in &world.ledgers {
        for account in &ledger.accounts {
            check.look(account.reserved == 0, || {
                format!("{} has {account:?}", ledger.name)
            });
        }
    }
    check
}

/// The changes that each saga made at the service, in order.
pub(super) fn changes(bookings: &[Booking]) -> BTreeMap<&str, Vec<i64>> {
    let mut changes = BTreeMap::<_, Vec<_>>::new();
    for booking in bookings {
        changes
            .entry(booking.saga.as_str())
            .or_default()
            .push(booking.change);
    }
    changes
}

/// Whether these changes at the service fit a saga that has ended.
pub(super) fn has_booked_as_told(order: &Order, changes: &[i64]) -> bool {
    match order.stage() {
        _ if !order.books || order.obstacle == Obstacle::SoldOut => changes.is_empty(),
        Stage::Completed => changes == [1],
        _ => changes.is_empty() || changes == [1, -1],
    }
}

fn booked(orders: &[Order], bookings: &[Booking]) -> Check {
    let (mut check, mut changes) = (Check::new("bookings"), changes(bookings));
    for order in orders.iter().filter(|order| order.books) {
        let found = changes.remove(order.id.as_str()).unwrap_or_default();
        check.look(has_booked_as_told(order, &found), || {
            format!("{order:?} has {found:?}")
        });
    }
    for (saga, found) in changes {
        check.look(false, || format!("{saga} books nothing and has {found:?}"));
    }
    check
}
