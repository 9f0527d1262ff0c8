//! Keeps each consumer's position, dead letters and current subscription.
//!
//! The numbers of consumers and dead letters are bounded, because every checkpoint writes them all again.

use std::collections::{BTreeMap, HashMap};

use covenant_proto::log::v1::ConsumerRecord;
use covenant_proto::log::v1::consumer_record::Change;
use covenant_proto::v1::DeadLetter;
use prost::Message;
use tokio::sync::oneshot;
use tonic::{Code, Status};

use crate::refusal;

pub(crate) const MAX_CONSUMERS: usize = 256;
/// Every checkpoint writes all dead letters again, so they must stay few.
const MAX_LETTERS: usize = 1_000;
const MAX_LETTER_BYTES: usize = 2 * 1024 * 1024;
const MAX_ALL_LETTER_BYTES: usize = 16 * 1024 * 1024;

pub(crate) fn id_of(letter: &DeadLetter) -> &str {
    letter.event.as_ref().map_or("", |event| &event.id)
}

/// The size excludes the reason, so that storing a letter again with another reason never exceeds a bound.
fn size(letter: &DeadLetter) -> usize {
    letter.event.as_ref().map_or(0, Message::encoded_len)
}

#[derive(Clone, Default)]
pub(crate) struct Consumer {
    pub(crate) position: Option<u64>,
    /// Keyed by a number that rises with each new letter.
    letters: BTreeMap<u64, DeadLetter>,
    numbers: HashMap<String, u64>,
    bytes: usize,
}

impl Consumer {
    pub(crate) fn letters(&self) -> impl Iterator<Item = &DeadLetter> {
        self.letters.values()
    }

    pub(crate) fn letter(&self, id: &str) -> Option<&DeadLetter> {
        self.letters.get(self.numbers.get(id)?)
    }

    fn apply(&mut self, change: Change) {
        let gone = match change {
            Change::Position(position) => return self.position = Some(position),
            Change::Deleted(_) => return self.position = None,
            Change::Removed(id) => self.numbers.remove(&id).and_then(|n| self.letters.remove(&n)),
            Change::Letter(letter) => {
                let next = self.letters.last_key_value().map_or(0, |(last, _)| last + 1);
                let number = *self.numbers.entry(id_of(&letter).to_owned()).or_insert(next);
                self.bytes += size(&letter);
                self.letters.insert(number, letter)
            }
        };
        self.bytes -= gone.as_ref().map_or(0, size);
    }
}

/// All consumers, as built from the CONSUMER records.
#[derive(Clone, Default)]
pub(crate) struct Consumers(pub(super) BTreeMap<String, Consumer>);

impl Consumers {
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Consumer> {
        self.0.get(name)
    }

    /// The name and the position of the consumer that is furthest behind in the feed.
    pub(super) fn slowest(&self) -> Option<(&str, u64)> {
        let positions = self
            .0
            .iter()
            .filter_map(|(name, one)| Some((&**name, one.position?)));
        positions.min_by_key(|(_, position)| *position)
    }

    pub(super) fn apply(&mut self, record: ConsumerRecord) {
        let Some(change) = record.change else { return };
        let mut consumer = self.0.remove(&record.consumer).unwrap_or_default();
        consumer.apply(change);
        if consumer.position.is_some() || !consumer.letters.is_empty() {
            self.0.insert(record.consumer, consumer);
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = ConsumerRecord> {
        self.0.iter().flat_map(|(name, consumer)| {
            let letters = consumer.letters().cloned().map(Change::Letter);
            letters
                .chain(consumer.position.map(Change::Position))
                .map(|change| ConsumerRecord {
                    consumer: name.clone(),
                    change: Some(change),
                })
        })
    }

    /// Checks that there is room for this consumer and these letters.
    pub(crate) fn admit(&self, name: &str, put: &[DeadLetter]) -> Result<(), Status> {
        let consumer = self.get(name);
        let (mut count, own) = consumer.map_or((0, 0), |one| (one.letters.len(), one.bytes));
        let mut more = 0;
        for letter in put {
            let before = consumer.and_then(|one| one.letter(id_of(letter)));
            count += usize::from(before.is_none());
            more += size(letter).saturating_sub(before.map_or(0, size));
        }
        let all: usize = self.0.values().map(|one| one.bytes).sum();
        let names = self.0.len() + usize::from(consumer.is_none());
        for (bound, most, value, verb) in [
            ("MAX_CONSUMERS", MAX_CONSUMERS, names, "consumer delete"),
            ("MAX_LETTERS", MAX_LETTERS, count, "dead"),
            ("MAX_LETTER_BYTES", MAX_LETTER_BYTES, own + more, "dead"),
            ("MAX_ALL_LETTER_BYTES", MAX_ALL_LETTER_BYTES, all + more, "dead"),
        ] {
            if value > most {
                let why = format!(
                    "there would be {value}, and {bound} is {most}; make room with `covenant event {verb}`"
                );
                let code = Code::ResourceExhausted;
                return Err(refusal::with_values(
                    code,
                    "BOUND_REACHED",
                    why,
                    &[("bound", &bound), ("value", &most)],
                ));
            }
        }
        Ok(())
    }
}

/// What a subscriber says about itself. The default stands for one that says nothing.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reader {
    /// When its process started, by its own clock.
    pub(crate) started: u64,
    /// Whether it has had a subscription before.
    pub(crate) is_returning: bool,
}

fn taken_over(name: &str) -> Status {
    let why = format!("a newer subscriber uses the consumer name {name}; give each reader its own name");
    refusal::new(Code::Aborted, "CONSUMER_TAKEN_OVER", why)
}

/// Each consumer's newest subscription, its reader, and the channel that ends its stream. It can acknowledge after a
/// hang-up.
#[derive(Default)]
pub(crate) struct Subscribers(HashMap<String, (u64, Reader, oneshot::Sender<Status>)>);

impl Subscribers {
    /// Gives the name to `reader`, unless that is returning and has a successor that is connected.
    pub(crate) fn take_over(
        &mut self,
        name: &str,
        subscription: u64,
        reader: Reader,
        end: oneshot::Sender<Status>,
    ) -> Result<(), Status> {
        if let Some((_, present, stream)) = self.0.get(name)
            && reader.is_returning
            && !stream.is_closed()
            && present.started != reader.started
            // Clocks decide only if both are returning, as after a restart of the coordinator.
            && (!present.is_returning || present.started > reader.started)
        {
            return Err(taken_over(name));
        }
        self.end(name, taken_over(name));
        self.0.insert(name.to_owned(), (subscription, reader, end));
        Ok(())
    }

    pub(crate) fn end(&mut self, name: &str, why: Status) {
        if let Some((.., end)) = self.0.remove(name) {
            // The subscriber may have hung up.
            let _ = end.send(why);
        }
    }

    pub(crate) fn check(&self, name: &str, subscription: u64) -> Result<(), Status> {
        if self
            .0
            .get(name)
            .is_some_and(|(newest, ..)| *newest == subscription)
        {
            return Ok(());
        }
        let why = format!(
            "{subscription} is not the current subscription of {name}; subscribe, and give the subscription \
             number from the frames that you receive"
        );
        Err(refusal::new(Code::FailedPrecondition, "SUBSCRIPTION_ENDED", why))
    }

    pub(super) fn is_connected(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|(.., end)| !end.is_closed())
    }
}
