//! Reads what the agent would query before its vote, in the round trip that prepares a branch (A26). The agent can then
//! vote on a digest of that, the *attestation*.

use covenant_agent::attestation::Attestation;
use tokio_postgres::Error;

use super::errors::code;
use super::own::{Own, Sender};
use crate::protocol::directory::Asker;
use crate::session::{Plan, Vote};

/// Names the server and the database, if the agent may finish the branch. tokio-postgres does not show that a wait for a
/// standby was cancelled, so there must be no synchronous one.
const SERVER: &str = "SELECT CASE WHEN pg_has_role($1::oid, current_user, \
    CASE WHEN current_setting('server_version_num')::int4 < 160000 THEN 'MEMBER' ELSE 'SET' END) \
    AND current_setting('synchronous_standby_names') = '' \
    THEN concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), current_database()) END";

/// It follows the prepare, so that its failure does not fail the branch. A standby may have been named meanwhile.
const MARKS: &str = "SELECT concat_ws(' ', incarnation, bits, log_position, low_counter, low_seq) \
    FROM covenant_agent.mark WHERE tag = $1 AND log = $2 AND current_setting('synchronous_standby_names') = ''";

/// Sends `before` and then `prepare`. The branch is prepared unless one of these fails.
pub(super) async fn prepare(
    sender: Sender<'_>,
    plan: &Plan,
    asker: Asker,
    mut before: Vec<Own>,
    prepare: Own,
) -> Result<Vote, Error> {
    before.push(Own::Query(SERVER.into(), vec![asker.role.to_string()]));
    let key = vec![plan.id.tag.to_string(), format!("{:032x}", plan.id.branch.log.0)];
    let (prepare, read, asked) = ([prepare], [Own::Query(MARKS.into(), key)], asker.now());
    let after = sender.send_with(&prepare, async { Ok(sender.send(&read).await) });
    let (server, (_, marks)) = sender.send_with(&before, after).await?;
    Ok(match (&server[..], marks.as_deref()) {
        (_, Err(error)) if code(error) == Some("42501") => Vote::MayNotAttest,
        ([Some(server)], Ok([Some(marks)])) => Vote::Prepared(Some(Attestation::new(
            asked,
            asker.role,
            &format!("{marks} {server}"),
        ))),
        _ => Vote::Prepared(None),
    })
}
