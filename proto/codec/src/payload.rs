//! Encodes and decodes the parts that several kinds of stored payload share.

use covenant_proto::log::v1 as stored;
use covenant_rules::{Name, Operator};
use prost::Message;

use crate::Error;
use crate::bounds::{OPERATOR_WHO, OPERATOR_WHY};

pub(crate) fn read<M: Message + Default>(message: &'static str, payload: &[u8]) -> Result<M, Error> {
    M::decode(payload).map_err(|source| Error::Payload { message, source })
}

pub(crate) fn text(name: &Name) -> String {
    name.as_str().to_owned()
}

pub(crate) fn operator(operator: &Operator) -> stored::StoredOperator {
    stored::StoredOperator {
        who: OPERATOR_WHO.cut(&operator.who),
        why: OPERATOR_WHY.cut(&operator.why),
    }
}

pub(crate) fn from_operator(operator: &stored::StoredOperator) -> Result<Operator, Error> {
    OPERATOR_WHO.check("StoredOperator.who", operator.who.len())?;
    OPERATOR_WHY.check("StoredOperator.why", operator.why.len())?;
    Ok(Operator {
        who: operator.who.as_str().into(),
        why: operator.why.as_str().into(),
    })
}
