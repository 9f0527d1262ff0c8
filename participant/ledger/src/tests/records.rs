//! Random logs: records decode as they were written, corruption never panics, and a checkpoint changes no state.

use covenant_journal::{Envelope, Records};
use covenant_proto::log::v1 as proto;
use covenant_rules::{Name, Noted, TraceContext};
use proptest::prelude::*;
use proptest::sample::Index;
use prost::Message;

use super::books::{CUSTOMERS, check, operations};
use super::support::*;
use crate::entry::ItemWriter;
use crate::limits::MAX_LEGS;
use crate::payload::Header;
use crate::record::{ByHand, Prepared, Quarantined, Record};
use crate::state::{Source, State};
use crate::{Currency, Entry, Line, decode};

fn by_hand(seq: u64, what: Decision, by: Operator, at: u64) -> Record {
    Record::Heuristic(ByHand {
        xid: xid(seq),
        transaction_id: id(seq),
        what,
        by,
        at,
        withheld: Arc::default(),
    })
}

/// A record of some kind about attempt `seq`; `n` fills its numbers.
fn record((kind, seq, operation, n): (u8, u64, String, u64)) -> Option<Record> {
    let trace = TraceContext {
        trace_id: u128::MAX - u128::from(n),
        span_id: n | 1,
        sampled: n.is_multiple_of(3),
        state: "a=1".into(),
    };
    Some(match kind {
        0 => Record::Incarnation(Incarnation {
            counter: seq,
            bits: n,
        }),
        1 => Record::Floor(COORDINATOR, Floor { counter: 1, seq }),
        2 => Record::AccountClosed(name("empty")),
        3 => Record::Quarantined(Quarantined {
            lsn: (seq > 1).then_some(n | 1),
            xid: (seq > 2).then(|| xid(n)),
            transaction_id: (seq > 3).then(|| id(n)),
            why: operation.into(),
            bytes: n.to_le_bytes().into(),
        }),
        4 => Record::Aborted(xid(seq)),
        5 | 6 => by_hand(seq, Decision::Commit, by(), n),
        7 | 8 => by_hand(seq, Decision::Abort, by(), n),
        9..12 => Record::Forgotten(xid(seq)),
        12..15 => Record::Committed(xid(seq), id(seq), n),
        _ => Record::Prepared(Arc::new(Prepared {
            xid: xid(seq),
            transaction_id: id(seq),
            movements: Movements::of(&op(&operation))
                .ok()
                .filter(|moves| !moves.is_read_only())?,
            claims: Vec::new(),
            places: Noted::default(),
            operation: encode(&op(&operation)).into(),
            position: n,
            prepared_at: !n,
            trace: Noted(n.is_multiple_of(2).then(|| Arc::new(trace))),
        })),
    })
}

/// Generates consistent logs. A random record that is refused must leave the state unchanged.
fn logs() -> impl Strategy<Value = Vec<Record>> {
    let drawn = prop::collection::vec((0..28u8, 1..8u64, operations(), any::<u64>()), 1..60);
    (drawn, any::<u128>(), "[a-z]{0,3}").prop_map(|(drawn, lineage, name)| {
        let opened = |spec: &str| Record::AccountOpened(spec.parse().unwrap(), 5);
        let mut log = vec![Record::Lineage(Lineage(lineage), 4, Name::new(&name).ok())];
        log.extend(CUSTOMERS.map(|(account, currency)| opened(&format!("{account}=300:{currency}"))));
        log.push(opened("empty=0:EUR"));
        let mut state = apply(State::new(0), &log, Source::Log);
        for record in drawn.into_iter().filter_map(record) {
            let before = state.clone();
            match state.apply(&record, Source::Log) {
                Ok(_) => log.push(record),
                Err(_) => assert_eq!(state, before, "{record:?}"),
            }
        }
        log
    })
}

fn apply(mut state: State, records: &[Record], source: Source) -> State {
    for record in records {
        let entry = state.apply(record, source).unwrap();
        assert!(entry.is_none() || matches!(source, Source::Log | Source::Checked));
    }
    state
}

fn stored(record: &Record) -> Envelope {
    let mut records = Records::new();
    record.push(&mut records);
    let (bytes, _) = records.iter().next().unwrap();
    covenant_journal::decode(bytes).unwrap()
}

/// The archive item of an entry.
fn item(entry: &Entry) -> Vec<u8> {
    let cause = entry.cause.as_ref();
    let mut item = ItemWriter::new(cause.map(|(xid, transaction_id)| (*xid, transaction_id)));
    for line in &entry.lines {
        item.line(&line.account, line.amount, line.balance_after, line.previous);
    }
    item.finish(entry.prepared_at, entry.committed_at, &[])
}

proptest! {
    #[test]
    fn replay_live_state_and_a_checkpoint_anywhere_agree(log in logs(), cut: Index) {
        let replayed = apply(State::new(0), &log, Source::Log);
        check(&replayed.books, &replayed.prepared().map(|one| one.movements.clone()).collect::<Vec<_>>());
        for source in [Source::Checked, Source::Durable] {
            prop_assert_eq!(&apply(State::new(0), &log, source), &replayed);
        }
        let (below, above) = log.split_at(cut.index(log.len()));
        let below = apply(State::new(0), below, Source::Log);
        let restored = apply(State::new(below.entries), &below.checkpoint().collect::<Vec<_>>(), Source::Checkpoint);
        prop_assert_eq!(&restored, &below);
        prop_assert_eq!(apply(restored, above, Source::Log), replayed);
    }

    #[test]
    fn a_record_comes_back_and_a_corrupt_one_is_refused_or_is_a_record(
        log in logs(), at: Index, flip in 1..=255_u8, kind in 0..20u8, noise: Vec<u8>,
    ) {
        for record in apply(State::new(0), &log, Source::Log).checkpoint().chain(log) {
            let (mut flipped, mut foreign) = (stored(&record), stored(&record));
            if let Record::Prepared(prepared) = &record {
                // PREPARED has its own encoder, and comparing records ignores the trace.
                let generated = proto::LedgerPrepared::decode(&flipped.payload[..]).unwrap();
                prop_assert_eq!(&generated.encode_to_vec(), &flipped.payload);
                prop_assert_eq!(generated.trace, covenant_codec::trace::context(&prepared.trace));
            }
            prop_assert_eq!(Record::decode(&flipped), Ok(record));
            if !flipped.payload.is_empty() {
                *at.get_mut(&mut flipped.payload) ^= flip;
            }
            (foreign.head.kind, foreign.payload) = (kind, noise.clone());
            for corrupt in [flipped, foreign] {
                drop(Header::of(&corrupt.head).map(|header| header.salvage()));
                if let Ok(taken) = Record::decode(&corrupt) {
                    prop_assert_eq!(Record::decode(&stored(&taken)), Ok(taken));
                }
            }
        }
    }

    #[test]
    fn an_operation_comes_back_and_a_corrupt_one_is_refused_or_is_an_operation(
        legs in prop::collection::vec(("[!-.0-?A-~]{1,64}", any::<bool>(), any::<i64>()), 0..5),
        assertions in prop::collection::vec(("[a-z]{1,64}", any::<i64>()), 0..5),
        currency in "[A-Z]{3}",
        at: prop::sample::Index,
        flip in 1..=255_u8,
    ) {
        let currency: Currency = currency.parse().unwrap();
        let leg = |(text, debit, amount): (String, _, _)| {
            let direction = if debit { Direction::Debit } else { Direction::Credit };
            Leg { account: name(&text), direction, amount, currency }
        };
        let assertion = |(text, at_least): (String, _)| Assertion { account: name(&text), at_least, currency };
        let operation = Operation {
            legs: legs.into_iter().map(leg).collect(),
            assertions: assertions.into_iter().map(assertion).collect(),
        };
        let mut bytes = encode(&operation);
        prop_assert_eq!(decode(&bytes).unwrap(), operation);
        if !bytes.is_empty() {
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            for payload in [&bytes[..], &bytes[..at]] {
                if let Ok(taken) = decode(payload) {
                    prop_assert_eq!(&decode(&encode(&taken)).unwrap(), &taken);
                    drop(Movements::of(&taken));
                }
            }
        }
    }

    #[test]
    fn no_entry_and_no_operation_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        drop(Entry::decode(&bytes));
        drop(Entry::decode_transaction_id(&bytes));
        drop(decode(&bytes));
    }

    #[test]
    fn every_entry_comes_back(
        cause in prop::option::of(any::<u64>().prop_map(|n| (xid(n), id(n)))),
        lines in prop::collection::vec(("[a-z]{1,64}", any::<i64>(), any::<i64>(), any::<Option<u64>>()), 0..4),
        prepared_at: u64,
        committed_at: u64,
    ) {
        let line = |(text, amount, balance_after, previous): (String, _, _, _)| {
            Line { account: name(&text), amount, balance_after, previous }
        };
        let entry = Entry { cause, lines: lines.into_iter().map(line).collect(), prepared_at, committed_at };
        let item = item(&entry);
        prop_assert_eq!(&item, &proto::LedgerEntry::decode(&item[..]).unwrap().encode_to_vec());
        let id = entry.cause.as_ref().map(|(_, id)| id.to_string()).unwrap_or_default();
        prop_assert_eq!(Entry::decode_transaction_id(&item), Ok(id));
        prop_assert_eq!(Entry::decode(&item), Ok(entry));
    }
}

#[test]
fn the_largest_entry_fits_an_archive_item() {
    let line = |number: usize| Line {
        account: name(&format!("{number:064}")),
        amount: i64::MIN,
        balance_after: i64::MIN,
        previous: Some(u64::MAX),
    };
    // One line per leg, and one clearing account per leg at the most.
    let lines = (0..2 * MAX_LEGS).map(line).collect();
    let transaction_id = TransactionId::new(&"t".repeat(128)).unwrap();
    let cause = Some((xid(u64::MAX), transaction_id));
    let entry = Entry {
        cause,
        lines,
        prepared_at: u64::MAX,
        committed_at: u64::MAX,
    };
    assert!(item(&entry).len() <= covenant_journal::limits::MAX_ITEM_BYTES);
}

#[test]
fn an_operators_words_are_cut_to_their_bounds() {
    let by = Operator {
        who: "é".repeat(300).into(),
        why: "w".repeat(50_000).into(),
    };
    let stored = stored(&by_hand(1, Decision::Commit, by, 0));
    let Ok(Record::Heuristic(read)) = Record::decode(&stored) else {
        panic!("it decodes")
    };
    assert_eq!((read.by.who.len(), read.by.why.len()), (256, 1024));
}
