//! The options and the failures that the commands which take a snapshot share.

use std::time::Duration;

use covenant_database::snapshot::{self, Holder};
use covenant_database::{Database, Error};

use crate::admin::default_actor;
use crate::args::EndpointArgs;
use crate::exit::{Exit, Failure};

#[derive(clap::Args)]
pub(crate) struct HoldArgs {
    /// The longest time for which commits wait while the snapshots are opened; at most 5s.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = crate::parse::duration)]
    max_hold: Duration,
    /// The reason for that wait, which is recorded in the audit log. Default: the name of the command.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// The operator's name, which is recorded. Default: USER@HOST.
    #[arg(long, value_name = "NAME", env = "COVENANT_ACTOR")]
    actor: Option<String>,
}

impl HoldArgs {
    pub(crate) fn holder(self, endpoint: &EndpointArgs, command: &str) -> Result<Holder, Failure> {
        Ok(Holder {
            operators: endpoint.client()?.operators(),
            actor: self.actor.unwrap_or_else(default_actor),
            reason: self.reason.unwrap_or_else(|| format!("covenant {command}")),
            max_hold: self.max_hold,
        })
    }
}

pub(crate) fn failed(error: snapshot::Error) -> Failure {
    let why = error.to_string();
    match error {
        snapshot::Error::Hold(error) => error.into(),
        snapshot::Error::NoStamp(_) => Failure::usage("DATABASE_URL", why),
        snapshot::Error::Database(_, Error::Statement(_)) => {
            Failure::new(Exit::Negative, "QUERY_FAILED", why)
        }
        snapshot::Error::Database(..) => Failure::new(Exit::NeverSent, "DATABASE_UNAVAILABLE", why),
    }
}

/// For commands that change the settings of their sessions, or run programs that do.
pub(crate) async fn refuse_pooler(name: &str, database: &Database) -> Result<(), Failure> {
    let is_shared = database.shares_sessions().await;
    if is_shared.map_err(|error| failed(snapshot::Error::Database(name.into(), error)))? {
        let why = "the URL leads to a pooler that shares sessions, where this command's settings would break the queries \
            of other clients; give the address of the server itself, or of a pool in session mode";
        return Err(Failure::usage("DATABASE_URL", format!("{name}: {why}")));
    }
    Ok(())
}
