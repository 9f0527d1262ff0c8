//! Starts a participant: recovers the resource, checks its holds and spawns the driver.

use std::collections::BTreeSet;
use std::sync::Arc;

use covenant_net::{Credentials, Dialer, Role};
use covenant_rules::participant::{Recovered, RecoveredBranch, RecoveredState};
use tokio::sync::{mpsc, watch};

use crate::config::MAX_WAITING_COMMANDS;
use crate::driver::Driver;
use crate::link::Link;
use crate::{Config, Error, Handle, InDoubt, JoinState, Resource};

/// The entry point for running a resource as a participant.
#[derive(Debug)]
pub struct Participant;

impl Participant {
    /// Starts the resource, restores its prepared branches, and spawns the driver on the current tokio runtime. It
    /// returns before the participant has joined; watch [`Handle::joined`] for that.
    ///
    /// # Errors
    /// [`Error::Address`] for an invalid coordinator address, [`Error::Resource`] if the resource does not start,
    /// [`Error::Contract`] if it breaks RC5, [`Error::Credentials`] for TLS files that cannot be used.
    pub async fn start<R: Resource>(config: Config, resource: Arc<R>) -> Result<Handle, Error> {
        Self::start_with(config, resource, None).await
    }

    /// Like `start`, but uses `credentials` for an `https://` address instead of [`Credentials::of_process`].
    ///
    /// # Errors
    /// As [`Participant::start`].
    pub async fn start_with<R: Resource>(
        config: Config,
        resource: Arc<R>,
        credentials: Option<&Credentials>,
    ) -> Result<Handle, Error> {
        let (endpoint, addresses) = config.endpoint()?;
        let dialer = Dialer::new(endpoint.uri(), credentials)?
            .expecting(Role::Coordinator)
            .following(addresses);
        let recovered = resource.start().await?;
        check_holds(&recovered, resource.in_doubt().await?)?;
        let link = Link::new(endpoint, dialer, config.name.clone(), recovered.identity);
        let machine =
            covenant_rules::Participant::recover(config.limits.clone(), config.name.clone(), recovered);
        let (commands, requests) = mpsc::channel(MAX_WAITING_COMMANDS);
        let (state, joined) = watch::channel(JoinState::Away { reason: None });
        tokio::spawn(Driver::new(&config, link, machine, resource, requests, state).run());
        Ok(Handle { commands, joined })
    }
}

/// Checks that `start` and `in_doubt` name the same prepared branches, before any new work is taken (RC5).
fn check_holds(recovered: &Recovered, in_doubt: Vec<InDoubt>) -> Result<(), Error> {
    let prepared: BTreeSet<InDoubt> = recovered.branches.iter().filter_map(prepared).collect();
    let listed: BTreeSet<InDoubt> = in_doubt.into_iter().collect();
    if prepared == listed {
        return Ok(());
    }
    Err(Error::Contract {
        recovered: prepared.len(),
        listed: listed.len(),
    })
}

fn prepared(branch: &RecoveredBranch) -> Option<InDoubt> {
    match branch.state {
        RecoveredState::Prepared { .. } => Some(InDoubt {
            xid: branch.xid,
            transaction_id: branch.transaction_id.clone(),
        }),
        RecoveredState::Committed | RecoveredState::Heuristic(_) | RecoveredState::Forgotten { .. } => None,
    }
}
