//! Decides what an agent's *inventory*, its search for the commits that its database lacks, changes in the list of
//! losses, and whether the database is admitted (A15). An operator *settles* a loss after correcting the data.
//!
//! A loss is *provisional* while the agent is kept out, because the agent may only have reached the wrong copy, or a
//! dump that is still being loaded. Each inventory then replaces the last. Once the agent is admitted, the database
//! goes on without those commits, so the loss is made final before that.

use std::collections::BTreeMap;

use covenant_codec::ids;
use covenant_proto::log::v1::LossRecord;
use covenant_proto::time::{millis, timestamp};
use covenant_proto::v1::Loss;
use covenant_rules::coordinator::Coordinator;
use covenant_rules::{Floor, Lineage, Lsn, Name, UnixMillis};

use crate::commits::{Missing, last_acknowledged};
use crate::kind::Kind;
use crate::list::{Losses, MAX_LOSSES, place};

/// An agent's inventory, with the commits that it names.
pub struct Report {
    /// The database's identity.
    pub identity: Lineage,
    /// The low-water mark that it has stored for this log.
    pub low_water: Floor,
    /// The highest position of this log that it has stored. The higher it is, the newer is this copy.
    pub position: Lsn,
    /// The commits above its mark that are neither prepared nor proven there, oldest first.
    pub missing: Vec<Missing>,
    /// The oldest that it lacks, if the report had no room for it.
    pub first_omitted: Option<Missing>,
    /// Whether it lacks the highest attempt that was acknowledged.
    pub lacks_newest: bool,
}

/// An agent's [`Report`], whose fields it repeats, and what the coordinator knows about that database.
pub struct Inventory {
    /// The name under which the agent reports.
    pub(crate) database: Name,
    /// The random number that the database stores. Its copies have the same one.
    pub(crate) identity: Lineage,
    /// The database has every commit below this place in the order of attempts.
    pub(crate) low_water: Floor,
    /// The highest record number of the log that it has stored. A correction is in this copy if its settlement is not
    /// above that.
    pub(crate) position: Lsn,
    pub(crate) missing: Vec<Missing>,
    /// When the oldest missing commit was decided, if the report had no room for it.
    pub(crate) first_omitted: Option<UnixMillis>,
    /// Whether it lacks the highest attempt that was acknowledged under its name.
    pub(crate) lacks_newest: bool,
    /// Whether this identity holds the name and has acknowledged a commit. Only then can it be refused as an old copy.
    /// An operator accepts an old copy by retiring the name, which makes this false.
    pub(crate) has_acknowledged: bool,
    /// If the outcomes do not reach back to the low-water mark, the time from which they are complete.
    pub(crate) known_since: Option<UnixMillis>,
    /// No outcome from this time on has expired.
    pub(crate) retained_since: UnixMillis,
}

impl Losses {
    /// Returns the records that bring the list up to date, and whether the database is an old copy, whose agent must
    /// stay out. Once they are applied, the same inventory gives no further records.
    #[must_use]
    pub fn plan(&self, inventory: &Inventory) -> (Vec<LossRecord>, bool) {
        let (identity, holds_name) = (inventory.identity, inventory.has_acknowledged);
        let here = Some(ids::lineage(identity));
        // An entry about a trigger says that the database has the commit.
        let is_about_lack =
            |known: &&LossRecord| known.loss.as_ref().map(Kind::of) != Some(Kind::Untriggered);
        let known = |one: &Missing| self.entries.get(&place(&one.loss)).filter(is_about_lack);
        let acknowledged = || inventory.missing.iter().filter(|one| one.is_acknowledged);
        let went_back = acknowledged().any(|one| known(one).is_none());
        let has_correction = |known: &LossRecord| (1..=inventory.position).contains(&known.settled_at);
        let is_pending = |one: &Missing| {
            known(one).is_some_and(|known| known.provisional_for == here && !has_correction(known))
        };
        let is_news = went_back || acknowledged().any(is_pending) || (holds_name && inventory.lacks_newest);
        let is_old_copy = holds_name && is_news;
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
        for range in inventory.ranges(unlisted).filter(|_| is_news) {
            wanted.insert(place(&range), record(range, voter));
        }
        let mut changes = self.review(inventory, &wanted, is_old_copy);
        let is_change = |(place, record): &(_, LossRecord)| self.entries.get(place) != Some(record);
        changes.extend(wanted.into_iter().filter(is_change).map(|(_, record)| record));
        (changes, is_old_copy)
    }

    /// Judges this copy's provisional losses that the inventory has not found again. Those that it has looked for are
    /// withdrawn. The others stay provisional while the agent is kept out, and become final if its name was retired.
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
            let is_checked = match Kind::of(loss) {
                Kind::Lost => millis(loss.time) >= Some(inventory.retained_since),
                // A still older copy disproves nothing, but its own range includes this one.
                Kind::Unlisted(mark) | Kind::Expired(mark) => {
                    mark < inventory.low_water || is_old_copy && mark != inventory.low_water
                }
                Kind::Suspected | Kind::Untriggered | Kind::Behind(_) | Kind::Replaced(_) => true,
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

impl Inventory {
    pub(crate) fn of(
        machine: &Coordinator,
        name: &Name,
        report: &Report,
        known_since: Option<UnixMillis>,
    ) -> Self {
        Self {
            database: name.clone(),
            identity: report.identity,
            low_water: report.low_water,
            position: report.position,
            missing: report.missing.clone(),
            first_omitted: report
                .first_omitted
                .as_ref()
                .and_then(|one| millis(one.loss.time)),
            lacks_newest: report.lacks_newest,
            has_acknowledged: last_acknowledged(machine, name, report.identity).is_some(),
            known_since,
            retained_since: machine.durable_state().retained_since,
        }
    }

    /// Whether the database certainly has every commit that was acknowledged under its name.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.missing.is_empty() && !self.lacks_newest && self.known_since.is_none()
    }

    /// The entries for the time ranges in which the database may lack commits that are not listed. `unlisted` has the first
    /// and the last time of those for which the list had no room.
    fn ranges(&self, unlisted: Option<(UnixMillis, UnixMillis)>) -> impl Iterator<Item = Loss> {
        let range = |kind: Kind, from: Option<UnixMillis>, until| Loss {
            database: self.database.to_string(),
            time: from.map(timestamp),
            until: Some(timestamp(until)),
            ..kind.entry()
        };
        let oldest = self.missing.first().and_then(|one| millis(one.loss.time));
        let omitted = self.first_omitted.zip(oldest);
        let from = omitted.or(unlisted).map(|(from, _)| from);
        let until = unlisted.or(omitted).map(|(_, until)| until);
        let unlisted = until.map(|until| range(Kind::Unlisted(self.low_water), from, until));
        let expired = self
            .known_since
            .map(|until| range(Kind::Expired(self.low_water), None, until));
        unlisted.into_iter().chain(expired)
    }
}
