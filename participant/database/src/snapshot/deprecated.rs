//! Keeps the released signatures that newer ones have replaced.

use covenant_rules::{Floor, Lineage};

use super::{Adoption, Error};
use crate::Database;

/// Makes a database that was loaded from a dump part of a new site, as [`Adoption::of_loaded`] does.
#[deprecated(note = "use `Adoption::of_loaded`")]
pub async fn adopt(
    name: &str,
    database: &Database,
    ids: (i64, u128),
    log: (Lineage, Floor),
) -> Result<(), Error> {
    adoption(ids, log).of_loaded(name, database).await
}

/// Makes a database that was recovered to a point part of a new site, as [`Adoption::of_recovered`] does.
#[deprecated(note = "use `Adoption::of_recovered`")]
pub async fn adopt_recovered(
    name: &str,
    database: &Database,
    ids: (i64, u128),
    log: (Lineage, Floor),
) -> Result<(), Error> {
    adoption(ids, log).of_recovered(name, database).await
}

fn adoption((stamp, seed): (i64, u128), (former, mark): (Lineage, Floor)) -> Adoption {
    Adoption {
        stamp,
        seed,
        former,
        mark,
    }
}
