//! Encodes admin commands for the audit: who, what, when, why, and the states before and after. It stores no
//! payloads.

use covenant_proto::v1;
use covenant_rules::{Decision, Name, Operator, TransactionId, UnixMillis, Xid};
use prost::Message;

use crate::bounds::{OPERATOR_WHO, OPERATOR_WHY};

/// One command, before it is carried out.
#[derive(Clone, Copy, Debug)]
pub struct Audited<'a> {
    /// When it was given, by the server's wall clock.
    pub at: UnixMillis,
    /// Who gave it, and why.
    pub by: &'a Operator,
    /// What was ordered, in the words of protocol.md, section 11.
    pub order: &'a str,
    /// The transaction that it is about.
    pub transaction_id: Option<&'a TransactionId>,
    /// The attempt that it is about.
    pub xid: Option<Xid>,
    /// The participants that it names.
    pub participants: &'a [Name],
    /// The state before the command.
    pub before: &'a str,
    /// The state after the command.
    pub after: &'a str,
}

impl Audited<'_> {
    /// The bytes that are kept and hashed: a `covenant.v1.AuditedOrder`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (actor, authenticated_by) = split_actor(&self.by.who).unwrap_or((&self.by.who, ""));
        let order = v1::AuditedOrder {
            time_unix_ms: self.at,
            actor: OPERATOR_WHO.cut(actor),
            reason: OPERATOR_WHY.cut(&self.by.why),
            order: self.order.to_owned(),
            transaction_id: self.transaction_id.map(ToString::to_string).unwrap_or_default(),
            xid: self.xid.map(|xid| xid.to_string()).unwrap_or_default(),
            participants: self.participants.iter().map(ToString::to_string).collect(),
            before: self.before.to_owned(),
            after: self.after.to_owned(),
            authenticated_by: OPERATOR_WHO.cut(authenticated_by),
        };
        order.encode_to_vec()
    }
}

/// The text for [`Operator::who`]. For an authenticated peer, `known` is its name and proof, and the text is `NAME
/// (PROOF; typed: TYPED)`.
///
/// It is a single string so that every resource can store the identity in its existing formats.
///
/// # Errors
/// An explanation, if an anonymous peer typed a text that looks like a verified identity.
pub fn actor(known: Option<(&str, &str)>, typed: &str) -> Result<String, &'static str> {
    match known {
        Some((name, proof)) => {
            let text = format!("{name} ({proof}; typed: {typed}");
            Ok(format!(
                "{})",
                &text[..text.floor_char_boundary(crate::MAX_OPERATOR_WHO_BYTES - 1)]
            ))
        }
        None if split_actor(typed).is_some() => {
            Err("it has the form of a verified identity; give only your name")
        }
        None => Ok(typed.to_owned()),
    }
}

fn split_actor(who: &str) -> Option<(&str, &str)> {
    let (name, rest) = who.strip_suffix(')')?.split_once(" (")?;
    let has_proof = rest.starts_with("certificate ") || rest.starts_with("token ");
    (has_proof && rest.contains("; typed: ")).then_some((name, rest))
}

/// The state of a branch that was decided by hand.
fn by_hand(what: Decision) -> &'static str {
    match what {
        Decision::Commit => "HEURISTIC_COMMIT",
        Decision::Abort => "HEURISTIC_ABORT",
    }
}

/// The encoded audit entry for deciding a prepared branch by hand (P14), the same at every participant.
#[must_use]
pub fn resolved_by_hand(
    at: UnixMillis,
    by: &Operator,
    transaction_id: &TransactionId,
    xid: Xid,
    what: Decision,
) -> Vec<u8> {
    Audited {
        at,
        by,
        order: "Resolve",
        transaction_id: Some(transaction_id),
        xid: Some(xid),
        participants: &[],
        before: "PREPARED",
        after: by_hand(what),
    }
    .encode()
}

/// The encoded audit entry for forgetting a branch that was decided by hand, at its participant (P19).
#[must_use]
pub fn forgotten_by_hand(
    at: UnixMillis,
    by: &Operator,
    transaction_id: &TransactionId,
    xid: Xid,
    what: Decision,
) -> Vec<u8> {
    Audited {
        at,
        by,
        order: "ForgetBranch",
        transaction_id: Some(transaction_id),
        xid: Some(xid),
        participants: &[],
        before: by_hand(what),
        after: "FORGOTTEN",
    }
    .encode()
}

/// One link of the chain in which commands are kept.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditLink {
    /// Its number, from 0 without gaps.
    pub number: u64,
    /// SHA-256 over the hash before it and the command.
    pub hash: [u8; 32],
    /// The command, as [`Audited::encode`] wrote it.
    pub order: Vec<u8>,
}

impl AuditLink {
    /// Converts the link to its wire type. A command that does not decode becomes an empty one, which fails
    /// verification.
    #[must_use]
    pub fn to_wire(&self) -> v1::AuditEntry {
        let order = v1::AuditedOrder::decode(&*self.order).unwrap_or_default();
        v1::AuditEntry {
            number: self.number,
            hash: self.hash.to_vec().into(),
            subject: Some(subject(&order)),
            order: Some(order),
        }
    }
}

/// A stored command has no field for its subject, and its hash allows none. No other code may look into its words.
fn subject(order: &v1::AuditedOrder) -> v1::AuditSubject {
    let mut subject = v1::AuditSubject::default();
    if order.order.contains("Saga") {
        subject.saga_id.clone_from(&order.transaction_id);
    } else if let Some((consumer, _)) = order
        .before
        .split_once(": ")
        .filter(|_| order.order.ends_with("Consumer"))
    {
        consumer.clone_into(&mut subject.consumer);
    }
    subject
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_command_names_its_saga_or_its_consumer() {
        for (command, before, expected) in [
            ("RetrySaga", "STUCK", ["T", ""]),
            ("ResetConsumer", "mail: position 7", ["", "mail"]),
            ("Retry", "a: PREPARED", ["", ""]),
        ] {
            let order = v1::AuditedOrder {
                order: command.into(),
                transaction_id: "T".into(),
                before: before.into(),
                ..Default::default()
            };
            let found = subject(&order);
            assert_eq!([found.saga_id, found.consumer], expected);
        }
    }
}
