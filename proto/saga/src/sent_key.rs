//! Gives the key of an HTTP step the form that its service gets, in the header and as `$step.key` (G20).

use std::collections::BTreeMap;

use covenant_proto::v1::{SagaDefinition, SagaStep, StepKey, StepWork};
use sha2::{Digest, Sha256};

use crate::http::Request;
use crate::placeholders::{Part, parts};
use crate::results::{KEY, has_key_placeholder, is_key, placeholders, request};
use crate::{Key, Saga, SagaId};

/// The length of a UUID, which some services demand as a key.
const UUID_CHARS: usize = 36;
/// A key that a service must report back is checked with room for so many retries by an operator.
const RETRIES: u32 = 99;

/// The most characters of a key, for each service that has a limit.
pub type KeyLengths = BTreeMap<String, usize>;

/// This must never change, or a service would not recognise the repeats of open sagas.
fn hash(key: &str, most: usize) -> String {
    let hex = String::from_iter(Sha256::digest(key).iter().map(|byte| format!("{byte:02x}")));
    match most {
        ..UUID_CHARS => hex[..most].to_owned(),
        _ => format!(
            "{}-{}-4{}-a{}-{}",
            &hex[..8],
            &hex[8..12],
            &hex[12..15],
            &hex[15..18],
            &hex[18..30]
        ),
    }
}

/// Whether the key is a part of a path, where its slashes would lead elsewhere.
fn is_in_path(request: &Request) -> bool {
    let questions = request.poll.iter().chain(&request.lookup).map(|one| &**one);
    questions.chain([request]).any(|one| {
        let before_query = one.path.split('?').next().unwrap_or_default();
        let mut parts = parts(before_query, |_| false).into_iter().flatten();
        parts.any(|part| matches!(part, Part::Name(name) if name == KEY))
    })
}

/// The key as the work's service gets it. `None` if the work is no HTTP request.
pub(crate) fn sent_key(
    steps: &[SagaStep],
    work: &StepWork,
    key: &Key,
    lengths: &KeyLengths,
) -> Option<String> {
    let (request, key) = (request(work)?, key.to_string());
    let of_service = lengths.get(&work.action.as_ref()?.service).copied();
    let most = request.key_length.or(of_service).unwrap_or(usize::MAX);
    let fits = key.len() <= most && !(has_key_placeholder(steps) && is_in_path(&request));
    Some(if fits { key } else { hash(&key, most) })
}

/// Each `do` and `undo`, with the key of its first attempt and the name of its step.
fn keyed_works<'a>(
    id: &'a SagaId,
    steps: &'a [SagaStep],
) -> impl Iterator<Item = (Key, &'a str, &'a StepWork)> {
    (1..).zip(steps).flat_map(move |(number, step)| {
        let works = [(false, &step.forward), (true, &step.undo)].into_iter();
        works.filter_map(move |(undo, work)| {
            let key = Key {
                saga: id.clone(),
                step: number,
                undo,
                attempt: 0,
            };
            Some((key, &*step.name, work.as_ref()?))
        })
    })
}

/// Refuses a saga that would send a hash as `$step.key`, and then wait for a completion. No step is found by its hash.
pub fn check_reported_keys(
    id: &SagaId,
    definition: &SagaDefinition,
    lengths: &KeyLengths,
) -> Result<(), String> {
    let steps = &definition.steps;
    for (key, name, work) in keyed_works(id, steps).filter(|_| has_key_placeholder(steps)) {
        let Some(request) = request(work).filter(|one| one.poll.is_none() && !one.pending_if.is_empty())
        else {
            continue;
        };
        let longest = Key {
            attempt: RETRIES,
            ..key
        };
        if sent_key(steps, work, &longest, lengths) != Some(longest.to_string())
            && placeholders(work)?.iter().any(is_key)
        {
            let way = match is_in_path(&request) {
                true => "take it out of the path".to_owned(),
                false => {
                    format!("give a shorter id, so that {longest} fits into the length of the service's keys")
                }
            };
            return Err(format!(
                "{name} waits for a completion, which must name its key, but ${KEY} would be a hash; {way}"
            ));
        }
    }
    Ok(())
}

impl Saga {
    /// The key of each attempt at an HTTP request. One that has not begun has the key that it would get.
    #[must_use]
    pub fn sent_keys(&self, lengths: &KeyLengths) -> Vec<StepKey> {
        let mut keys = Vec::new();
        for (first, name, work) in keyed_works(&self.id, self.steps()) {
            let run = self.find(first.step, first.undo).map(|at| self.run(at));
            for attempt in 0..=run.map_or(0, |run| run.attempt) {
                let id = Key {
                    attempt,
                    ..first.clone()
                };
                keys.extend(sent_key(self.steps(), work, &id, lengths).map(|key| StepKey {
                    step: name.to_owned(),
                    undo: id.undo,
                    service: work.action.iter().map(|action| &*action.service).collect(),
                    id: id.to_string(),
                    key,
                    begun: run.is_some(),
                }));
            }
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_key_always_has_the_same_hash() {
        let key = "a".repeat(64);
        assert_eq!(hash(&key, 63), "ffe054fe-7ae0-4cb6-adc6-5c3af9b61d52");
        assert_eq!(hash(&key, 16), "ffe054fe7ae0cb6d");
    }
}
