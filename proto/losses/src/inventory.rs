//! Decides what an agent's inventory changes in the list of losses, and whether its database is admitted (A15).
//!
//! A loss is *provisional* while the agent is kept out, because the agent may only have reached the wrong copy, or a dump
//! that is still being loaded. Each inventory then replaces the last. Once the agent is admitted, the database goes on
//! without those commits, so the loss is made final before that.

use std::collections::BTreeMap;

use covenant_codec::ids;
use covenant_proto::log::v1::LossRecord;
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::Coordinator;
use covenant_rules::{Floor, Lineage, Lsn, Name, UnixMillis};

use crate::commits::{Missing, last_acknowledged};
use crate::list::{Losses, MAX_LOSSES, UNLISTED, place};
use crate::time::{millis, timestamp};

/// An agent's report, and what the coordinator knows about its database.
pub struct Inventory {
    pub(crate) database: Name,
    pub(crate) identity: Lineage,
    pub(crate) low_water: Floor,
    /// The highest position of the log that the database has stored, which says how old this copy is.
    pub(crate) position: Lsn,
    /// Oldest first.
    pub(crate) missing: Vec<Missing>,
    /// The time of the oldest missing commit, if the report had no room for it.
    pub(crate) first_omitted: Option<UnixMillis>,
    pub(crate) lacks_newest: bool,
    /// Whether this identity holds the name and has acknowledged a commit. Retiring the name ends that.
    pub(crate) has_acknowledged: bool,
    /// If the outcomes do not reach back to the low-water mark, the time from which they are complete.
    pub(crate) known_since: Option<UnixMillis>,
    pub(crate) retained_since: UnixMillis,
}

impl Losses {
    /// Returns the records to write, and whether the agent must stay out.
    #[must_use]
    pub fn plan(&self, inventory: &Inventory) -> (Vec<LossRecord>, bool) {
        let (identity, holds) = (inventory.identity, inventory.has_acknowledged);
        let here = Some(ids::lineage(identity));
        let known = |one: &Missing| self.entries.get(&place(&one.loss));
        let acknowledged = || inventory.missing.iter().filter(|one| one.is_acknowledged);
        let went_back = acknowledged().any(|one| known(one).is_none());
        let has_correction = |known: &LossRecord| (1..=inventory.position).contains(&known.settled_at);
        let is_pending = |one: &Missing| {
            known(one).is_some_and(|known| known.provisional_for == here && !has_correction(known))
        };
        let is_news = went_back || acknowledged().any(is_pending) || (holds && inventory.lacks_newest);
        let is_old_copy = holds && is_news;
        let record = |loss: Loss, voter: Lineage| LossRecord {
            loss: Some(loss),
            // The database that voted may come back in place of a copy with another identity.
            provisional_for: match is_old_copy {
                true => here,
                false => (voter != identity).then(|| ids::lineage(voter)),
            },
            ..LossRecord::default()
        };
        let (mut wanted, mut unlisted) = (BTreeMap::new(), None);
        let mut room = MAX_LOSSES.saturating_sub(self.entries.len());
        for one in inventory.missing.iter().rev() {
            let mut next = record(one.loss.clone(), one.voter);
            match known(one) {
                _ if !one.is_acknowledged && !is_old_copy => continue,
                // A copy from before the settlement lists the loss again, and the right copy takes that back.
                Some(known) if known.settled || known.provisional_for == here => {
                    let settled = has_correction(known);
                    next = LossRecord {
                        settled,
                        loss: known.loss.clone().map(|loss| Loss {
                            hazard: false,
                            ..loss
                        }),
                        provisional_for: next.provisional_for.filter(|_| !settled),
                        ..known.clone()
                    };
                }
                Some(_) => continue,
                None if room == 0 => {
                    let time = millis(one.loss.time).unwrap_or_default();
                    unlisted = Some((time, unlisted.map_or(time, |(_, until)| until)));
                    continue;
                }
                None => room -= 1,
            }
            wanted.insert(place(&one.loss), next);
        }
        let voter = inventory.missing.first().map_or(identity, |one| one.voter);
        for span in inventory.spans(unlisted).filter(|_| is_news) {
            wanted.insert(place(&span), record(span, voter));
        }
        let mut changes = self.review(inventory, &wanted, is_old_copy);
        let is_change = |(place, record): &(_, LossRecord)| self.entries.get(place) != Some(record);
        changes.extend(wanted.into_iter().filter(is_change).map(|(_, record)| record));
        (changes, is_old_copy)
    }

    /// Withdraws the provisional losses that the inventory disproves. Those that it cannot check stay.
    fn review(
        &self,
        inventory: &Inventory,
        wanted: &BTreeMap<(String, String), LossRecord>,
        is_old_copy: bool,
    ) -> Vec<LossRecord> {
        let here = Some(ids::lineage(inventory.identity));
        let review = |(place, record): (&(String, String), &LossRecord)| {
            let loss = record.loss.as_ref().filter(|loss| {
                loss.database == inventory.database.as_str()
                    && record.provisional_for == here
                    && !wanted.contains_key(place)
            })?;
            let is_checked = match loss.until {
                // A still older copy disproves nothing, but its own span includes this one.
                Some(_) => mark_of(loss).is_none_or(|mark| {
                    mark < inventory.low_water || is_old_copy && mark != inventory.low_water
                }),
                None => millis(loss.time) >= Some(inventory.retained_since),
            };
            let withdrawn = is_checked || (inventory.has_acknowledged && !is_old_copy);
            (withdrawn || !is_old_copy).then(|| LossRecord {
                withdrawn,
                provisional_for: None,
                ..record.clone()
            })
        };
        self.entries.iter().filter_map(review).collect()
    }
}

/// The mark in the id of a span.
fn mark_of(span: &Loss) -> Option<Floor> {
    let (counter, seq) = span.id.split_once('-')?.1.split_once('.')?;
    Some(Floor {
        counter: counter.parse().ok()?,
        seq: seq.parse().ok()?,
    })
}

impl Inventory {
    /// Takes the report of a database that has gone back to `low_water`. `known_since` comes from [`crate::known_since`].
    #[must_use]
    pub fn new(
        machine: &Coordinator,
        (database, identity): (Name, Lineage),
        (low_water, position, known_since): (Floor, Lsn, Option<UnixMillis>),
        (missing, first_omitted): (Vec<Missing>, Option<&Missing>),
        lacks_newest: bool,
    ) -> Self {
        Self {
            has_acknowledged: last_acknowledged(machine, &database, identity).is_some(),
            retained_since: machine.durable_state().retained_since,
            first_omitted: first_omitted.and_then(|one| millis(one.loss.time)),
            database,
            identity,
            low_water,
            position,
            missing,
            lacks_newest,
            known_since,
        }
    }

    /// Whether the database certainly has every commit that was acknowledged under its name.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.missing.is_empty() && !self.lacks_newest && self.known_since.is_none()
    }

    /// Names the state that the database went back to.
    fn mark(&self) -> String {
        format!("{}.{}", self.low_water.counter, self.low_water.seq)
    }

    /// The times in which the database may lack commits that are not listed.
    fn spans(&self, unlisted: Option<(UnixMillis, UnixMillis)>) -> impl Iterator<Item = Loss> {
        let span = |prefix: &str, from: Option<UnixMillis>, until, detail: &str| Loss {
            id: format!("{prefix}{}", self.mark()),
            database: self.database.to_string(),
            time: from.map(timestamp),
            until: Some(timestamp(until)),
            detail: detail.into(),
            ..Loss::default()
        };
        let oldest = self.missing.first().and_then(|one| millis(one.loss.time));
        let omitted = self.first_omitted.zip(oldest);
        let from = omitted.or(unlisted).map(|(from, _)| from);
        let unlisted = unlisted.or(omitted).map(|(_, until)| {
            let detail = "it lacks more commits than the list can hold; `covenant tx list --state committed` has \
                          those of this time";
            span(UNLISTED, from, until, detail)
        });
        let unknown = self.known_since.map(|until| {
            let detail = "it may also lack commits from the time of its copy until this time, whose outcomes have \
                          expired or were lost; compare your own tables";
            span("unknown-", None, until, detail)
        });
        unlisted.into_iter().chain(unknown)
    }
}
