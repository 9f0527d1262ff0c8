//! Tests of the participant machine: the rows by name, every state against every event, and properties over
//! arbitrary event orders. They cannot show what a resource or a driver does with the effects.

extern crate std;

mod properties;
mod rows;
mod script;
mod sessions;
mod table;

use crate::Incarnation;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use script::{Play, after, event, told};

use super::*;
use crate::{NoReason, ToCoordinator, ToParticipant, Vote};

const HOME: Lineage = Lineage(7 << 96);
const COORDINATOR: Incarnation = Incarnation { counter: 3, bits: 30 };

fn xid(seq: u64) -> Xid {
    Xid {
        lineage: HOME,
        incarnation: COORDINATOR,
        seq,
    }
}

fn id(text: &str) -> TransactionId {
    TransactionId::new(text).unwrap()
}

fn operation(text: &str) -> Arc<[u8]> {
    Arc::from(text.as_bytes())
}

fn operator() -> Operator {
    Operator {
        who: Arc::from("ann"),
        why: Arc::from("the coordinator is lost"),
    }
}

fn recovered(branches: Vec<RecoveredBranch>) -> Recovered {
    let incarnation = Incarnation { counter: 1, bits: 10 };
    Recovered {
        identity: Identity {
            lineage: Lineage(9),
            incarnation,
        },
        floors: vec![],
        positions: vec![],
        branches,
    }
}

fn limits() -> Limits {
    Limits {
        max_waiting_prepares: 2,
        max_participant_branches: 8,
        ..Limits::DEFAULT
    }
}

fn participant(recovered: Recovered) -> Participant {
    Participant::recover(limits(), Name::new("ledger-a").unwrap(), recovered)
}

fn frame(message: ToParticipant) -> Event {
    Event::Frame {
        messages: vec![message],
        floor: None,
        position: 0,
    }
}

fn stored(seq: u64, id_text: &str, state: RecoveredState) -> RecoveredBranch {
    RecoveredBranch {
        xid: xid(seq),
        transaction_id: id(id_text),
        state,
        trace: crate::Trace::default(),
    }
}

fn in_doubt() -> RecoveredState {
    let operation = operation("debit");
    RecoveredState::Prepared { operation }
}
