//! Fits lost reserves, posts and releases to the reservations that a ledger has now, and finds those that nobody will end.
//!
//! | lost | correction |
//! |---|---|
//! | reserve | reserve again for the remaining time; nothing if it has ended or expired since |
//! | post | post if the ledger still has the reservation, otherwise a plain debit |
//! | release | release if the ledger still has the reservation, otherwise nothing |
//!
//! A name is free again when its reservation ends, so a post or release only ever gets a reservation that is older than itself.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use covenant_client::v1::{Lineage, Outcome, SagaState};
use covenant_client::{Client, Error, UnixMillis, View, from_timestamp, unix_now};
use covenant_kit::ledger_client;
use covenant_proto::ledger::v1::{Attempt, Direction, Effect, Leg, Reservation};
use futures_util::future::try_join_all;

use crate::difference::{Difference, Moment, moment};
use crate::id::{is_correction, original};
use crate::judge::{self, Verdict};
use crate::ledgers::{Done, Ledger, is_since, known};
use crate::legs;
use crate::steps::{Known, StepId};

/// How many sagas are looked up at a time.
const SAGAS_AT_ONCE: usize = 32;

/// The ledger, the account and the name of a reservation.
type Key = (String, String, String);

fn key(ledger: &str, leg: &Leg) -> Key {
    (ledger.to_owned(), leg.account.clone(), leg.reservation.clone())
}

fn hashed(key: &Key) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

struct Open {
    reservation: Reservation,
    /// What the coordinator knows of the transaction that made it.
    maker: View,
    /// A committed transaction that the ledger lacks has ended it.
    has_ended: bool,
    /// A proposed correction ends it.
    is_claimed: bool,
}

impl Open {
    /// Whether this leg of a transaction at this moment meant it.
    fn is_meant_by(&self, leg: &Leg, at: Moment) -> bool {
        let is_older = self.maker.outcome() != Outcome::Committed
            || moment(self.maker.decided.as_ref(), self.maker.xid) <= at;
        is_older && leg.amount <= self.reservation.amount
    }

    fn release(&self) -> Leg {
        Leg {
            account: self.reservation.account.clone(),
            direction: Direction::Release.into(),
            currency: self.reservation.currency.clone(),
            reservation: self.reservation.name.clone(),
            ..Leg::default()
        }
    }
}

/// The open reservations of all ledgers, and what the scan has seen of the others. The scan goes newest first, so it sees
/// the end of a reservation before its reserve.
#[derive(Default)]
pub(crate) struct Reservations {
    open: BTreeMap<Key, Open>,
    /// The ledgers that cannot list their reservations.
    unlisted: BTreeSet<String>,
    /// The latest post or release of each reservation that may have been lost. The key is hashed, because a busy ledger
    /// has a million.
    ended: BTreeMap<u64, Moment>,
}

/// The open reservations of a ledger; `None` if it does not have that call.
async fn list(ledger: &Ledger) -> Result<Option<Vec<Reservation>>, Error> {
    match ledger_client::reservations(&ledger.link).await {
        Err(Error::WrongServer { .. }) => Ok(None),
        // With TLS a server refuses a call that it does not know to every role. Listing effects needs the same roles.
        Err(Error::Refused(refusal)) if refusal.reason == "WRONG_ROLE" => Ok(None),
        listed => listed.map(Some),
    }
}

impl Reservations {
    pub(crate) async fn read(client: &Client, ledgers: &[Ledger]) -> Result<Self, Error> {
        let mut all = Self::default();
        for ledger in ledgers {
            let Some(listed) = list(ledger).await? else {
                all.unlisted.insert(ledger.name.clone());
                continue;
            };
            let ids = listed
                .iter()
                .map(|one| one.transaction_id.clone())
                .filter(|id| !id.is_empty());
            let mut makers = known(&client.operators(), ids).await?.into_iter();
            for reservation in listed {
                let maker = if reservation.transaction_id.is_empty() {
                    None
                } else {
                    makers.next()
                };
                let key = (
                    ledger.name.clone(),
                    reservation.account.clone(),
                    reservation.name.clone(),
                );
                let open = Open {
                    reservation,
                    maker: maker.unwrap_or_default(),
                    has_ended: false,
                    is_claimed: false,
                };
                all.open.insert(key, open);
            }
        }
        Ok(all)
    }

    /// Notes an effect that a ledger has. A release commits even where its reservation is lost.
    pub(crate) fn see_effect(&mut self, ledger: &str, effect: &Effect, known: &View) {
        let at = moment(known.decided.or(effect.prepared_at).as_ref(), effect.xid);
        for leg in &effect.reservation_legs {
            if leg.direction() == Direction::Release && !is_correction(&effect.transaction_id) {
                self.end(key(ledger, leg), at);
            }
        }
    }

    /// Notes a committed transaction that a ledger lacks, whether it has been corrected or not.
    pub(crate) fn see_missing(&mut self, ledger: &str, view: &View, legs: &[Leg]) {
        let at = moment(view.decided.as_ref(), view.xid);
        for leg in legs.iter().filter(|leg| legs::ends(leg)) {
            if let Some(open) = self.open.get_mut(&key(ledger, leg)) {
                open.has_ended |= open.is_meant_by(leg, at);
            }
            // A correction stands for an earlier transaction, so its own time says nothing.
            if !is_correction(&view.transaction_id) {
                self.end(key(ledger, leg), at);
            }
        }
    }

    fn end(&mut self, key: Key, at: Moment) {
        let latest = self.ended.entry(hashed(&key)).or_default();
        *latest = at.max(*latest);
    }

    /// The legs that release what this transaction has reserved at a ledger.
    pub(crate) fn releases(&self, ledger: &str, effect: &Effect) -> Vec<Leg> {
        let open = effect
            .reservation_legs
            .iter()
            .filter_map(|leg| self.open.get(&key(ledger, leg)));
        let made = open.filter(|open| open.reservation.transaction_id == effect.transaction_id);
        made.map(Open::release).collect()
    }

    /// Removes the reserves and releases that would change nothing that matters. Returns whether the difference remains.
    pub(crate) async fn prune(&self, client: &Client, one: &mut Difference) -> Result<bool, Error> {
        let (Some(ledger), Some(wanted)) = (one.ledger().map(str::to_owned), one.wanted.clone()) else {
            return Ok(true);
        };
        let (mut kept, is_unlisted) = (Vec::new(), self.unlisted.contains(&ledger));
        for mut leg in wanted {
            let key = key(&ledger, &leg);
            let is_needed = match leg.direction() {
                Direction::Release => {
                    is_unlisted
                        || self.open.get(&key).is_some_and(|open| {
                            open.is_meant_by(&leg, one.moment)
                                || open.reservation.transaction_id == one.transaction_id
                        })
                }
                Direction::Reserve => {
                    let age = Duration::from_millis(unix_now().saturating_sub(one.moment.0));
                    let rest = legs::lasts(&leg).saturating_sub(age);
                    leg.expires_after = Duration::from_secs(rest.as_secs()).try_into().ok();
                    rest.as_secs() > 0
                        && self
                            .ended
                            .get(&hashed(&key))
                            .is_none_or(|ended| *ended < one.moment)
                        && !has_saga_ended(client, &one.transaction_id, &ledger, &leg).await?
                }
                _ => true,
            };
            kept.extend(is_needed.then_some(leg));
        }
        let remains = !kept.is_empty();
        if is_unlisted && kept.iter().any(|leg| !leg.reservation.is_empty()) {
            one.must_wait(
                "the correction depends on the ledger's reservations, and it does not list them; give it the ReservationService",
            );
        }
        one.wanted = Some(kept);
        Ok(remains)
    }

    /// Gives each open reservation to the first post or release that meant it. Call it for the oldest difference
    /// first. Returns whether the difference remains.
    pub(crate) fn claim(&mut self, one: &mut Difference) -> bool {
        let (Some(ledger), Some(wanted)) = (one.ledger().map(str::to_owned), one.wanted.as_mut()) else {
            return true;
        };
        if self.unlisted.contains(&ledger) {
            return true;
        }
        wanted.retain_mut(|leg| {
            let open = self
                .open
                .get_mut(&key(&ledger, leg))
                .filter(|open| !open.is_claimed);
            match (leg.direction(), open) {
                (Direction::Reserve, open) => open.is_none(),
                (Direction::Release, Some(open)) => {
                    open.is_claimed = true;
                    true
                }
                (Direction::Release, None) => false,
                (Direction::Post, Some(open)) if open.is_meant_by(leg, one.moment) => {
                    open.is_claimed = true;
                    true
                }
                (Direction::Post, _) => {
                    leg.set_direction(Direction::Debit);
                    leg.reservation.clear();
                    true
                }
                _ => true,
            }
        });
        !wanted.is_empty()
    }

    /// Finds the reservations of a ledger that nobody will post or release. Call it after all claims.
    pub(crate) async fn left(
        &self,
        client: &Client,
        ledger: &Ledger,
        home: Option<Lineage>,
        since: Option<UnixMillis>,
    ) -> Result<Vec<Difference>, Error> {
        let unclaimed = self
            .open
            .iter()
            .filter(|((at, ..), open)| *at == ledger.name && !open.is_claimed);
        let (unclaimed, mut left) = (Vec::from_iter(unclaimed.map(|(_, open)| open)), Vec::new());
        for some in unclaimed.chunks(SAGAS_AT_ONCE) {
            let mut asked = Vec::new();
            for open in some {
                asked.push(why_left(client, ledger, open, home, since));
            }
            let reasons = try_join_all(asked).await?;
            let pairs = some.iter().zip(reasons);
            left.extend(pairs.filter_map(|(open, why)| Some((*open, why?))));
        }
        if left.is_empty() {
            return Ok(Vec::new());
        }
        // A saga may have ended since the first reading. Its release is prepared by then, so a second reading shows it.
        let listed = list(ledger).await?.unwrap_or_default();
        let still = listed.into_iter().filter(|one| !one.in_use);
        let still: BTreeSet<_> = still
            .map(|one| (one.account, one.name, one.transaction_id))
            .collect();
        let mut by_maker = BTreeMap::<String, (&str, Vec<Leg>)>::new();
        for (open, why) in left {
            let Reservation {
                account,
                name,
                transaction_id,
                ..
            } = open.reservation.clone();
            let maker = Some(transaction_id.clone()).filter(|id| !id.is_empty());
            let maker = maker.unwrap_or_else(|| name.clone());
            if still.contains(&(account, name, transaction_id)) {
                let made = by_maker.entry(maker).or_insert((why, Vec::new()));
                made.1.push(open.release());
            }
        }
        let found = by_maker.into_iter();
        Ok(found
            .map(|(maker, (why, legs))| Difference::reservation_left(&ledger.name, &maker, why, legs))
            .collect())
    }
}

/// Whether the saga of this transaction, if it has one, is done with the reservation.
async fn has_saga_ended(client: &Client, id: &str, ledger: &str, reserve: &Leg) -> Result<bool, Error> {
    let Some(step) = StepId::of(original(id)) else {
        return Ok(false);
    };
    let known = Known::get(client, step.saga).await?;
    Ok(known.is_some_and(|known| {
        known.saga.state() == SagaState::Compensated || known.has_ended(&step, ledger, reserve)
    }))
}

/// Says why nobody will end a reservation; `None` if somebody may.
async fn why_left(
    client: &Client,
    ledger: &Ledger,
    open: &Open,
    home: Option<Lineage>,
    since: Option<UnixMillis>,
) -> Result<Option<&'static str>, Error> {
    if open.has_ended {
        return Ok(Some(
            "the transaction that should have ended it was corrected without ending it",
        ));
    }
    let id = &open.reservation.transaction_id;
    let Some(step) = StepId::of(original(id)).filter(|step| !step.is_undo) else {
        return Ok(None);
    };
    if let Some(known) = Known::get(client, step.saga).await? {
        return Ok((known.saga.state() == SagaState::Compensated).then_some("its saga is COMPENSATED"));
    }
    // A saga that completed may leave a reservation on purpose, and is forgotten after its retention. So the saga
    // counts as lost only if the decision of its step is.
    let mut done = Done::default();
    let attempt = Attempt {
        xid: Some(Default::default()),
        transaction_id: id.clone(),
    };
    done.look_up(std::slice::from_ref(ledger), 0, &[attempt]).await?;
    let is_lost = |effect: &Effect| match judge::effect(effect, &ledger.name, home, &open.maker) {
        Verdict::Lost => true,
        Verdict::Expired => judge::is_foreign(effect.xid, home) && is_since(effect, since),
        _ => false,
    };
    let is_expired = open.reservation.expires_at.as_ref().and_then(from_timestamp) <= Some(unix_now());
    Ok((!is_expired && done.effects.values().any(is_lost))
        .then_some("its saga was lost with the coordinator's log"))
}
