//! Checks received values against the size limits, and truncates outgoing texts to them.

use crate::{Error, limits};

/// A limit, with its name and unit for error messages.
#[derive(Clone, Copy)]
pub(crate) struct Bound {
    pub(crate) name: &'static str,
    pub(crate) value: usize,
    pub(crate) unit: &'static str,
}

macro_rules! bounds {
    ($($bound:ident = $constant:ident $unit:literal;)*) => {
        $(pub(crate) const $bound: Bound =
            Bound { name: stringify!($constant), value: limits::$constant, unit: $unit };)*
    };
}

bounds! {
    OPERATION = MAX_OPERATION_BYTES "bytes";
    REASON_CODE = MAX_REASON_CODE_BYTES "bytes";
    REASON_DETAIL = MAX_REASON_DETAIL_BYTES "bytes";
    OPERATOR_WHO = MAX_OPERATOR_WHO_BYTES "bytes";
    OPERATOR_WHY = MAX_OPERATOR_WHY_BYTES "bytes";
    PROTOCOL_VERSIONS = MAX_PROTOCOL_VERSIONS "versions";
    SEEN_POSITIONS = MAX_SEEN_POSITIONS "positions";
    BRANCHES = MAX_BRANCHES "branches";
    FORMER_LINEAGES = MAX_FORMER_LINEAGES "lineages";
}

impl Bound {
    /// Refuses a received length above the limit.
    pub(crate) fn check(self, field: &'static str, found: usize) -> Result<(), Error> {
        let Self {
            name: bound,
            value,
            unit,
        } = self;
        if found <= value {
            Ok(())
        } else {
            Err(Error::Beyond {
                field,
                found,
                unit,
                bound,
                value,
            })
        }
    }

    /// Truncates an outgoing text to the limit, at a character boundary.
    pub(crate) fn cut(self, text: &str) -> String {
        text[..text.floor_char_boundary(self.value)].to_owned()
    }
}
