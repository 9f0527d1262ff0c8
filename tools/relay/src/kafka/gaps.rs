//! Finds messages that Kafka deleted before the group read them.
//!
//! The client then goes on at the oldest message without an error. A jump in the offsets alone proves nothing: compaction,
//! transactions and other members of the group cause jumps too. So after each jump, and for each newly assigned partition,
//! the group's position is compared with the partition's oldest offset.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::error::KafkaResult;
use rdkafka::{Offset, TopicPartitionList};

use super::topic::LastError;

/// The group's committed offset in a partition, if it has one, and the partition's oldest offset.
pub(super) type Bounds = BTreeMap<i32, (Option<i64>, i64)>;

/// A place at which messages may be missing.
struct Jump {
    partition: i32,
    /// The offset that should have come; `None` in a partition that this process has not read.
    expected: Option<i64>,
    /// The offset that came, if any did.
    found: Option<i64>,
}

/// The offsets that one client has read.
#[derive(Default)]
pub(super) struct Gaps {
    next: BTreeMap<i32, i64>,
    unchecked: Vec<Jump>,
}

impl Gaps {
    /// Notes a message, or with `None` that the partition is assigned.
    pub(super) fn see(&mut self, partition: i32, found: Option<i64>) {
        let expected = self.next.get(&partition).copied();
        if expected.is_none() || found > expected {
            self.unchecked.push(Jump {
                partition,
                expected,
                found,
            });
        }
        if let Some(offset) = found {
            self.next.insert(partition, offset + 1);
        }
    }

    /// The partitions whose [`Bounds`] are needed.
    pub(super) fn unchecked(&self) -> Vec<i32> {
        let mut partitions = Vec::from_iter(self.unchecked.iter().map(|jump| jump.partition));
        partitions.sort_unstable();
        partitions.dedup();
        partitions
    }

    /// The deleted offsets at each jump. The range is empty where the group has no position yet, and is to begin.
    pub(super) fn check(&mut self, bounds: &Bounds) -> Vec<(i32, Range<i64>)> {
        let mut gaps = Vec::new();
        for jump in std::mem::take(&mut self.unchecked) {
            let Some(&(committed, oldest)) = bounds.get(&jump.partition) else {
                continue;
            };
            let position = committed.max(jump.expected);
            let resumed = jump.found.map_or(oldest, |found| found.min(oldest));
            let start = position.unwrap_or(resumed);
            if position.is_none() || start < resumed {
                gaps.push((jump.partition, start..resumed));
            }
            self.next.entry(jump.partition).or_insert(start.max(resumed));
        }
        gaps.dedup();
        gaps
    }
}

/// Asks the brokers. It blocks for up to twice the timeout.
pub(super) fn bounds(
    consumer: &StreamConsumer<LastError>,
    topic: &str,
    partitions: &[i32],
    timeout: Duration,
) -> KafkaResult<Bounds> {
    let mut list = TopicPartitionList::new();
    for partition in partitions {
        list.add_partition_offset(topic, *partition, Offset::Beginning)?;
    }
    let oldest = consumer.offsets_for_times(list.clone(), timeout)?;
    let committed = consumer.committed_offsets(list, timeout)?;
    let mut bounds = Bounds::new();
    for partition in partitions {
        let offset = |list: &TopicPartitionList| match list.find_partition(topic, *partition) {
            Some(one) => one
                .error()
                .map(|()| one.offset().to_raw().filter(|raw| *raw >= 0)),
            None => Ok(None),
        };
        bounds.insert(*partition, (offset(&committed)?, offset(&oldest)?.unwrap_or(0)));
    }
    Ok(bounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_offsets_after_the_position_are_a_gap() {
        for (seen, committed, oldest, gap) in [
            (&[Some(7)][..], Some(3), 7, Some(3..7)),
            (&[None], Some(3), 7, Some(3..7)),
            (&[Some(3), Some(7)], Some(3), 7, Some(4..7)),
            // Compaction, deletion after the read, and another member's progress.
            (&[Some(3), Some(7)], Some(3), 0, None),
            (&[Some(3), Some(4)], Some(3), 5, None),
            (&[Some(3), Some(9)], Some(9), 7, None),
            (&[None], None, 7, Some(7..7)),
        ] {
            let mut gaps = Gaps::default();
            seen.iter().for_each(|found| gaps.see(0, *found));
            let found = gaps.check(&[(0, (committed, oldest))].into());
            assert_eq!(found, Vec::from_iter(gap.map(|gap| (0, gap))), "{seen:?}");
        }
    }
}
