//! Notices that the owner's process has died, so that nobody waits for its lease (H9).
//!
//! A firewall breaks and refuses connections just as a death does. So the standby only writes its *doubt* to the store, and a
//! living owner answers that with a heartbeat.

use std::sync::{Arc, Weak};
use std::time::Duration;

use covenant_net::{Dialer, Role};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::channel::channel;
use crate::log::Owner;
use crate::{Member, lock};

/// How often the owner looks for a doubt, and a standby for a new owner.
const LOOK_PERIOD: Duration = Duration::from_millis(50);

/// How long the owner has to answer a doubt.
pub(crate) const ANSWER_TIME: Duration = Duration::from_millis(250);

/// A host that has refused none of so many new connections, each in this time, is silent. Only the lease decides that.
const MAX_QUESTIONS: usize = 3;
const REFUSAL_TIME: Duration = Duration::from_millis(500);

/// The pause before a standby connects to the same owner again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Watches one owner after the other.
pub(crate) async fn run(member: Weak<Member>) -> Option<()> {
    loop {
        let owner = watched(&member.upgrade()?);
        let replaced = async {
            while member.upgrade().is_some_and(|member| watched(&member) == owner) {
                sleep(LOOK_PERIOD).await;
            }
        };
        tokio::select! {
            () = replaced => {}
            Some(()) = async { watch(&member, owner.as_ref()?).await } => {}
        }
    }
}

/// The owner, if it is another member that answers doubts.
fn watched(member: &Arc<Member>) -> Option<Owner> {
    let view = lock(&member.view);
    let owner = view.owner().filter(|owner| owner.address != member.address)?;
    let answers = view.members.get(&owner.address)?.presence.answers_doubts;
    answers.then(|| owner.clone())
}

async fn watch(member: &Weak<Member>, owner: &Owner) -> Option<()> {
    let uri: http::Uri = owner.address.parse().ok()?;
    let dialer = Dialer::new(&uri, Some(&member.upgrade()?.credentials)).ok()?;
    let connect = || channel(uri.clone(), dialer.clone().expecting(Role::Coordinator));
    loop {
        if breaks(connect()).await && refuses(connect).await {
            // If this fails, the lease remains.
            drop(member.upgrade()?.log.doubt(owner).await);
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// It asks again after a silence, because this host may have been busy. The owner's death can end hundreds of sessions
/// in a database server beside it.
async fn refuses(connect: impl Fn() -> Channel) -> bool {
    for _ in 0..MAX_QUESTIONS {
        if let Ok(serves) = timeout(REFUSAL_TIME, serves(connect())).await {
            return !serves;
        }
    }
    false
}

fn question() -> HealthCheckRequest {
    let service = "owner".to_owned();
    HealthCheckRequest { service }
}

/// Keeps a call open until it ends. Returns false if it never began: an address that cannot be reached says nothing.
async fn breaks(channel: Channel) -> bool {
    let mut client = HealthClient::new(channel);
    let Ok(mut changes) = client.watch(question()).await else {
        return false;
    };
    while let Ok(Some(_)) = changes.get_mut().message().await {}
    true
}

/// A proxy accepts connections for a dead process, and a restarted process has the port again, so only an answer counts.
async fn serves(channel: Channel) -> bool {
    let answer = HealthClient::new(channel).check(question()).await;
    answer.is_ok_and(|answer| answer.get_ref().status() == ServingStatus::Serving)
}

/// For the owner: waits until a standby doubts it.
pub(crate) async fn raised(member: Arc<Member>) {
    loop {
        sleep(LOOK_PERIOD).await;
        if member.log.state().await.is_ok_and(|state| state.is_doubted()) {
            return tracing::warn!(
                "a standby has lost its connection to this coordinator; check the network and --advertise"
            );
        }
    }
}
