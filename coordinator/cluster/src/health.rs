//! Asks the store periodically for its size, and for what else may need an operator.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use crate::member::Task;
use crate::store::Watch;
use crate::{Error, Member, lock};

/// Keeps what a member knows of the store up to date, and logs each problem when it begins. Standbys do this too, so
/// that a wrong setup shows at their start and not at a takeover.
pub(crate) async fn run(member: Weak<Member>) {
    let mut watch = Watch::default();
    while let Some(member) = member
        .upgrade()
        .filter(|one| !one.has_left.load(Ordering::Acquire))
    {
        let has_log = lock(&member.view).state.head.is_some();
        let health = member.log.store.look(&mut watch, &member.settings, has_log).await;
        note_login(&member, health.login_failure);
        if let Some((space, problems)) = health.found {
            *lock(&member.space) = space;
            member.note(Task::Space, space.has_alarm.then_some(&Error::Quota));
            report(&member, problems, space.has_alarm);
        }
        drop(member);
        tokio::time::sleep(health.pause).await;
    }
}

fn note_login(member: &Member, failure: Option<String>) {
    let mut presence = lock(&member.presence);
    if let (Some(why), None) = (&failure, &presence.login_failure) {
        tracing::error!(
            code = "LOG_LOGIN_FAILS",
            "a new login to the log's database fails: {why}"
        );
    }
    presence.login_failure = failure.map(|why| format!("{why:.300}"));
}

fn report(member: &Member, problems: Vec<(&'static str, String)>, is_logged: bool) {
    let mut before = lock(&member.store_problems);
    for (code, why) in &problems {
        if !is_logged && before.iter().all(|(known, _)| known != code) {
            tracing::error!(code, "{why}");
        }
    }
    *before = problems;
}
