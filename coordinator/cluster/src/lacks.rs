//! Compares what the members' tests of their databases have found (H10).

use std::collections::{BTreeMap, BTreeSet};

use covenant_proto::v1::LackedDatabase;
use serde::{Deserialize, Serialize};

/// The result of a coordinator's last test of a database whose agent it runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Access {
    /// The first test has not ended.
    Untested,
    /// The agent could work. This is the database's identity, unless it has no tables of an agent yet.
    Reached(Option<String>),
    /// Why the agent could not work.
    Failed(String),
}

/// A coordinator's databases, by name.
pub type Databases = BTreeMap<String, Access>;

/// The identities of a log's databases, by name.
pub(crate) type Identities = BTreeMap<String, String>;

/// What a standby with these databases lacks. The result does not name the standby.
pub(crate) fn compare(own: &Databases, of_owner: &Databases) -> Vec<LackedDatabase> {
    let lack = |name: &String| {
        let problem = match (own.get(name), of_owner.get(name)) {
            (None, _) => "it was started without this database",
            (Some(Access::Failed(why)), _) => why,
            (Some(Access::Reached(own)), Some(Access::Reached(wanted @ Some(_)))) if own != wanted => {
                "its URL leads to another database than the owner's"
            }
            _ => return None,
        };
        Some(LackedDatabase {
            database: name.clone(),
            problem: problem.to_owned(),
            owner_reaches: matches!(of_owner.get(name), Some(Access::Reached(_))),
            ..LackedDatabase::default()
        })
    };
    let names = BTreeSet::from_iter(own.keys().chain(of_owner.keys()));
    names.into_iter().filter_map(lack).collect()
}
