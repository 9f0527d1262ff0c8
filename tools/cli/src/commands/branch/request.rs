//! Confirms and sends the admin command for one branch.

use covenant_client::{Error, Link};
use covenant_kit::object::Object;
use covenant_operator::branches::{self, Action};
use covenant_proto::v1::LocalBranch;

use crate::admin::AdminArgs;
use crate::args::ParticipantArgs;
use crate::exit::Failure;
use crate::output::{Output, say};
use crate::parse::option;

#[derive(clap::Args)]
pub(crate) struct Target {
    /// How many branches are sent at once. Lower it for a participant with few server threads.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(super) parallel: u16,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
    #[command(flatten)]
    pub(super) participant: ParticipantArgs,
    #[command(flatten)]
    pub(super) output: Output,
}

impl Target {
    /// Asks for confirmation, except in a dry run.
    pub(super) fn confirm(&self, question: &str, action: Option<Action>) -> Result<bool, Failure> {
        let agrees = self.admin.confirm.dry_run || self.admin.confirm.agrees(question)?;
        if agrees && action != Some(Action::Forget) {
            say("the participant asks the coordinator first, and waits up to 5 s for its answer");
        }
        Ok(agrees)
    }

    /// Returns the participant's description of what it did, or would do.
    pub(super) async fn send(
        &self,
        link: &Link,
        branch: &LocalBranch,
        action: Action,
    ) -> Result<String, Error> {
        branches::send(link, branch, action, self.admin.terms(branch.etag.clone())).await
    }

    /// The command that shows whether an unanswered admin command was carried out.
    pub(super) fn look(&self) -> String {
        let endpoint = option("--participant-endpoint", &self.participant.participant_endpoint);
        format!("covenant in-doubt {endpoint}")
    }
}

pub(super) fn view(branch: &LocalBranch, action: Option<Action>, done: bool, what: &str) -> Object {
    Object::default()
        .with("transaction_id", &branch.transaction_id)
        .with("xid", crate::view::xid(branch.xid))
        .with("decision", action.map(Action::word))
        .with("done", done)
        .with("what", what)
}
