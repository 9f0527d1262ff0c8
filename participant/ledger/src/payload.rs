//! Encodes and decodes the payloads of records, the `covenant.log.v1.Ledger*` messages.
//!
//! Decoding never panics. If a payload is corrupt, [`Header::salvage`] recovers what the envelope's head still tells.
//! For many kinds that is the whole effect, and only details for display are lost.

use std::sync::Arc;

use covenant_codec::fields::{put_bytes, put_number};
use covenant_codec::{MAX_OPERATOR_WHO_BYTES, MAX_OPERATOR_WHY_BYTES, trace};
use covenant_journal::{Envelope, Head};
use covenant_proto::log::v1 as proto;
use covenant_proto::log::v1::LedgerRecordKind as Kind;
use covenant_rules::{
    Decision, Floor, Incarnation, Lineage, Name, Noted, Operator, TransactionId, UnixMillis, Xid,
};
use prost::Message;

use crate::account::{Account, AccountName, NameError, OpenSpec};
use crate::claim;
use crate::record::{ByHand, Prepared, Quarantined, Record};
use crate::reservations::{Key, Reservation};

impl Record {
    /// Appends the payload to the buffer.
    pub(crate) fn write(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Lineage(lineage, made_at, name) => proto::LedgerLineage {
                lineage_high: high(*lineage),
                lineage_low: lineage.0 as u64,
                made_at_ms: *made_at,
                name: name.as_ref().map(Name::to_string).unwrap_or_default(),
            }
            .encode(buffer),
            &Self::Incarnation(Incarnation { counter, bits }) => {
                proto::LedgerIncarnation { counter, bits }.encode(buffer)
            }
            Self::Prepared(prepared) => return write_prepared(prepared, buffer),
            &Self::Committed(_, _, at) => proto::LedgerCommitted { committed_at_ms: at }.encode(buffer),
            Self::Aborted(_) | Self::Forgotten(_) => Ok(()),
            Self::Heuristic(by_hand) => proto::LedgerHeuristic {
                who: cut(&by_hand.by.who, MAX_OPERATOR_WHO_BYTES).to_owned(),
                why: cut(&by_hand.by.why, MAX_OPERATOR_WHY_BYTES).to_owned(),
                decided_at_ms: by_hand.at,
                withheld: by_hand.withheld.to_vec(),
            }
            .encode(buffer),
            &Self::Floor(lineage, Floor { counter, seq }) => proto::LedgerFloor {
                lineage_high: high(lineage),
                lineage_low: lineage.0 as u64,
                counter,
                seq,
            }
            .encode(buffer),
            Self::AccountOpened(spec, at) => proto::LedgerAccountOpened {
                account: spec.account.to_string(),
                currency: spec.currency.to_string(),
                opening: spec.opening,
                opened_at_ms: *at,
            }
            .encode(buffer),
            Self::AccountClosed(name) => proto::LedgerAccountClosed {
                account: name.to_string(),
            }
            .encode(buffer),
            Self::Account(name, account, version) => proto::LedgerAccount {
                account: name.to_string(),
                currency: account.currency.to_string(),
                posted: account.posted,
                closed: account.closed,
                last_entry: account.last_entry,
                version: *version,
            }
            .encode(buffer),
            Self::Reservation(key, reservation) => stored_reservation(key, reservation).encode(buffer),
            &Self::Expired(until_ms) => proto::LedgerExpired { until_ms }.encode(buffer),
            &Self::Position(lineage, lsn) => proto::LedgerPosition {
                lineage_high: high(lineage),
                lineage_low: lineage.0 as u64,
                lsn,
            }
            .encode(buffer),
            Self::Quarantined(corrupt) => proto::LedgerQuarantined {
                lsn: corrupt.lsn.unwrap_or(0),
                why: corrupt.why.to_string(),
                bytes: corrupt.bytes.to_vec(),
            }
            .encode(buffer),
        }
        .expect("a vector grows to what is encoded into it");
    }

    pub(crate) fn decode(envelope: &Envelope) -> Result<Self, String> {
        let (header, payload) = (Header::of(&envelope.head)?, &*envelope.payload);
        Ok(match header.kind {
            Kind::Unspecified => return Err("its kind is 0".to_owned()),
            Kind::Lineage => {
                let stored: proto::LedgerLineage = get(payload)?;
                let name = (!stored.name.is_empty()).then(|| Name::new(&stored.name));
                let name = name.transpose().map_err(|error| format!("its name: {error}"))?;
                let lineage = whole(stored.lineage_high, stored.lineage_low);
                Self::Lineage(lineage, stored.made_at_ms, name)
            }
            Kind::Incarnation => {
                let proto::LedgerIncarnation { counter, bits } = get(payload)?;
                Self::Incarnation(Incarnation { counter, bits })
            }
            Kind::Prepared => header.prepared(get(payload)?)?,
            Kind::Committed => header.committed(get::<proto::LedgerCommitted>(payload)?.committed_at_ms)?,
            Kind::Aborted => Self::Aborted(get::<proto::LedgerAborted>(payload).and(header.xid())?),
            Kind::HeuristicCommit | Kind::HeuristicAbort => header.by_hand(get(payload)?)?,
            Kind::Forgotten => Self::Forgotten(get::<proto::LedgerForgotten>(payload).and(header.xid())?),
            Kind::Floor => {
                let stored @ proto::LedgerFloor { counter, seq, .. } = get(payload)?;
                let lineage = whole(stored.lineage_high, stored.lineage_low);
                Self::Floor(lineage, Floor { counter, seq })
            }
            Kind::AccountOpened => {
                let stored: proto::LedgerAccountOpened = get(payload)?;
                let spec = OpenSpec {
                    account: AccountName::new(&stored.account).map_err(text)?,
                    currency: stored.currency.parse().map_err(text)?,
                    opening: stored.opening,
                };
                Self::AccountOpened(spec, stored.opened_at_ms)
            }
            Kind::AccountClosed => {
                let stored: proto::LedgerAccountClosed = get(payload)?;
                Self::AccountClosed(AccountName::any(&stored.account).map_err(text)?)
            }
            Kind::Account => {
                let stored: proto::LedgerAccount = get(payload)?;
                let currency = stored.currency.parse().map_err(text)?;
                let account = Account::stored(currency, stored.posted, stored.closed, stored.last_entry);
                let name = AccountName::any(&stored.account).map_err(text)?;
                Self::Account(name, account, stored.version)
            }
            Kind::Reservation => read_reservation(get(payload)?)?,
            Kind::Expired => Self::Expired(get::<proto::LedgerExpired>(payload)?.until_ms),
            Kind::Position => {
                let stored: proto::LedgerPosition = get(payload)?;
                Self::Position(whole(stored.lineage_high, stored.lineage_low), stored.lsn)
            }
            Kind::Quarantined => {
                let stored: proto::LedgerQuarantined = get(payload)?;
                Self::Quarantined(Quarantined {
                    lsn: (stored.lsn != 0).then_some(stored.lsn),
                    xid: header.xid,
                    transaction_id: header.transaction_id,
                    why: stored.why.into(),
                    bytes: stored.bytes.into(),
                })
            }
        })
    }
}

fn stored_reservation((account, name): &Key, reservation: &Reservation) -> proto::LedgerReservation {
    proto::LedgerReservation {
        account: account.to_string(),
        name: name.to_string(),
        amount: reservation.amount,
        expires_at_ms: reservation.expires_at,
        transaction_id: reservation
            .made_by
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
    }
}

fn read_reservation(stored: proto::LedgerReservation) -> Result<Record, String> {
    let account = AccountName::new(&stored.account).map_err(text)?;
    let reservation = Reservation {
        amount: stored.amount,
        expires_at: stored.expires_at_ms,
        made_by: TransactionId::new(&stored.transaction_id).ok(),
    };
    Ok(Record::Reservation((account, stored.name.into()), reservation))
}

/// Encodes a `LedgerPrepared` directly, without copying the operation into a message first.
fn write_prepared(prepared: &Prepared, buffer: &mut Vec<u8>) {
    put_bytes(buffer, 1, &prepared.operation);
    put_number(buffer, 2, prepared.position);
    put_number(buffer, 3, prepared.prepared_at);
    if let Some(context) = trace::context(&prepared.trace) {
        put_bytes(buffer, 4, &context.encode_to_vec());
    }
}

/// What is still known of a record whose payload did not decode.
pub(crate) enum Salvage {
    /// The whole effect is known; only times, names and reasons are lost.
    Effect(Record),
    /// Safe to lose: a low-water mark or position that will come again, or quarantined bytes.
    Harmless,
    /// An INCARNATION whose counter is unknown.
    Start,
    /// A PREPARED whose holds are unknown.
    Holds(Xid, TransactionId),
    /// The effect is unknown: it may concern accounts or the log's identity, or the head itself is unusable.
    Nothing,
}

/// The head of an envelope, decoded.
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) xid: Option<Xid>,
    pub(crate) transaction_id: Option<TransactionId>,
}

impl Header {
    pub(crate) fn of(head: &Head) -> Result<Self, String> {
        let kind =
            Kind::try_from(i32::from(head.kind)).map_err(|_| format!("its kind {} is unknown", head.kind))?;
        let id = head.transaction_id.as_deref().map(TransactionId::new).transpose();
        let transaction_id = id.map_err(|error| format!("its transaction id: {error}"))?;
        Ok(Self {
            kind,
            xid: head.xid.as_ref().map(Xid::from_bytes),
            transaction_id,
        })
    }

    /// Recovers what the head tells about a record whose payload did not decode.
    pub(crate) fn salvage(&self) -> Salvage {
        let effect = match self.kind {
            Kind::Committed => self.committed(0),
            Kind::HeuristicCommit | Kind::HeuristicAbort => self.by_hand(proto::LedgerHeuristic {
                who: "unknown".into(),
                why: "the record is corrupt".into(),
                ..Default::default()
            }),
            Kind::Aborted => self.xid().map(Record::Aborted),
            Kind::Forgotten => self.xid().map(Record::Forgotten),
            Kind::Prepared => match (self.xid(), self.transaction_id()) {
                (Ok(xid), Ok(transaction_id)) => return Salvage::Holds(xid, transaction_id),
                (Ok(_) | Err(_), Ok(_) | Err(_)) => return Salvage::Nothing,
            },
            Kind::Incarnation => return Salvage::Start,
            Kind::Floor | Kind::Position | Kind::Quarantined => return Salvage::Harmless,
            Kind::Unspecified
            | Kind::Lineage
            | Kind::AccountOpened
            | Kind::AccountClosed
            | Kind::Account
            | Kind::Reservation
            | Kind::Expired => {
                return Salvage::Nothing;
            }
        };
        effect.map_or(Salvage::Nothing, Salvage::Effect)
    }

    fn xid(&self) -> Result<Xid, String> {
        self.xid.ok_or_else(|| "its envelope shows no xid".to_owned())
    }

    fn transaction_id(&self) -> Result<TransactionId, String> {
        self.transaction_id
            .clone()
            .ok_or_else(|| "its envelope shows no transaction id".to_owned())
    }

    fn prepared(&self, prepared: proto::LedgerPrepared) -> Result<Record, String> {
        let (movements, claims) = claim::decode(&prepared.operation).map_err(|no| no.detail.to_string())?;
        Ok(Record::Prepared(Arc::new(Prepared {
            xid: self.xid()?,
            transaction_id: self.transaction_id()?,
            operation: prepared.operation.into(),
            movements,
            claims,
            places: Noted::default(),
            position: prepared.position,
            prepared_at: prepared.prepared_at_ms,
            trace: trace::from_context(prepared.trace.as_ref()),
        })))
    }

    fn committed(&self, committed_at: UnixMillis) -> Result<Record, String> {
        let (xid, transaction_id) = (self.xid()?, self.transaction_id()?);
        Ok(Record::Committed(xid, transaction_id, committed_at))
    }

    fn by_hand(&self, stored: proto::LedgerHeuristic) -> Result<Record, String> {
        let (who, why) = (stored.who.into(), stored.why.into());
        Ok(Record::Heuristic(ByHand {
            xid: self.xid()?,
            transaction_id: self.transaction_id()?,
            what: match self.kind {
                Kind::HeuristicCommit => Decision::Commit,
                _ => Decision::Abort,
            },
            by: Operator { who, why },
            at: stored.decided_at_ms,
            withheld: stored.withheld.into(),
        }))
    }
}

fn text(error: NameError) -> String {
    error.to_string()
}

fn get<M: Message + Default>(payload: &[u8]) -> Result<M, String> {
    M::decode(payload).map_err(|error| format!("its payload: {error}"))
}

fn high(lineage: Lineage) -> u64 {
    (lineage.0 >> 64) as u64
}

fn whole(high: u64, low: u64) -> Lineage {
    Lineage((u128::from(high) << 64) | u128::from(low))
}

/// Truncates to at most `max` bytes, at a character boundary.
fn cut(text: &str, max: usize) -> &str {
    &text[..text.floor_char_boundary(max)]
}
