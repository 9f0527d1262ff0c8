//! Keeps the released signatures that newer ones have replaced.

use covenant_rules::{Floor, Lineage};

use super::{Adoption, Error};
use crate::Database;

/// As [`Adoption::of_loaded`], with its errors.
#[deprecated(note = "use `Adoption::of_loaded`")]
pub async fn adopt(
    name: &str,
    database: &Database,
    (stamp, seed): (i64, u128),
    (former, mark): (Lineage, Floor),
) -> Result<(), Error> {
    Adoption {
        stamp,
        seed,
        former,
        mark,
    }
    .of_loaded(name, database)
    .await
}

/// As [`Adoption::of_recovered`], with its errors.
#[deprecated(note = "use `Adoption::of_recovered`")]
pub async fn adopt_recovered(
    name: &str,
    database: &Database,
    (stamp, seed): (i64, u128),
    (former, mark): (Lineage, Floor),
) -> Result<(), Error> {
    Adoption {
        stamp,
        seed,
        former,
        mark,
    }
    .of_recovered(name, database)
    .await
}
