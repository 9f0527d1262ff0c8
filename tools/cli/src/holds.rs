//! The options that the commands which take a snapshot share.

use std::time::Duration;

use covenant_database::snapshot::Holder;

use crate::admin::default_actor;
use crate::args::EndpointArgs;
use crate::exit::Failure;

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
