//! Converts between indexes and participant names or transaction ids. A participant's index is its *place*.

use covenant_rules::{Name, TransactionId};

const NAMES: [&str; 3] = ["a", "b", "c"];
const IDS: [&str; 2] = ["T1", "T2"];

pub(crate) fn name_of(place: usize) -> Name {
    Name::new(NAMES[place]).expect("a name within bounds")
}

pub(crate) fn place_of(name: &Name) -> usize {
    let at = NAMES.iter().position(|known| *known == name.as_str());
    at.expect("a name of this model")
}

pub(crate) fn transaction_id(id: u8) -> TransactionId {
    TransactionId::new(IDS[usize::from(id)]).expect("an id within bounds")
}

pub(crate) fn id_of(id: &TransactionId) -> u8 {
    u8::from(id.as_str() == IDS[1])
}
