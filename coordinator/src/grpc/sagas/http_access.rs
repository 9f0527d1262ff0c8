//! Checks that the HTTP services of a new saga exist, and that a caller may make a saga call them.

use covenant_net::Peer;
use covenant_proto::v1::SagaDefinition;
use covenant_saga::{Key, Saga, check_reported_keys, http_services};
use tonic::{Code, Status};

use crate::driver::Driver;
use crate::refusal::{self, invalid};

/// How many names a refusal lists.
const MAX_LISTED: usize = 20;

pub(super) fn check(
    driver: &Driver,
    peer: &Peer,
    id: &str,
    definition: &SagaDefinition,
) -> Result<(), Status> {
    let services = &driver.services.http.services;
    for name in http_services(definition) {
        match services.allows(name, peer) {
            // A server removes the spaces before a header's value, so two sagas would share their keys.
            Some(true) if id.starts_with(' ') => {
                return Err(invalid(
                    "saga_id",
                    "it begins with a space, which an Idempotency-Key cannot",
                ));
            }
            Some(true) => {}
            Some(false) => return Err(not_listed(peer, name)),
            None => {
                let known = Vec::from_iter(services.names().take(MAX_LISTED)).join(", ");
                let known = if known.is_empty() { "none" } else { &known };
                let why = format!(
                    "saga {id} is not started: the coordinator has no HTTP service {name} (it has: {known}). Correct the \
                     name, or add the service to the file of `covenant serve --http-services`"
                );
                return Err(refusal::new(
                    Code::FailedPrecondition,
                    "HTTP_SERVICE_UNKNOWN",
                    why,
                ));
            }
        }
    }
    check_reported_keys(&id.into(), definition, &services.key_lengths())
        .map_err(|why| invalid("saga_id", why))
}

/// Checks that the peer may influence an open saga, which can then send a compensation to any of its services.
pub(super) fn check_open(driver: &Driver, peer: &Peer, id: &str) -> Result<(), Status> {
    let saga = driver.sagas.machine.latest(id).map(Saga::of);
    let definitions = saga.iter().flat_map(|saga| &saga.start().definition);
    let services = &driver.services.http.services;
    match definitions
        .flat_map(http_services)
        .find(|name| services.allows(name, peer) == Some(false))
    {
        Some(name) => Err(not_listed(peer, name)),
        None => Ok(()),
    }
}

/// The same for a transaction's id. Whoever aborts the transactions of a step makes its saga compensate.
pub(crate) fn check_step(driver: &Driver, peer: &Peer, transaction_id: &str) -> Result<(), Status> {
    Key::parse(transaction_id).map_or(Ok(()), |key| check_open(driver, peer, &key.saga))
}

fn not_listed(peer: &Peer, name: &str) -> Status {
    let who = peer.operator().map_or("", |(who, _)| who);
    let why = format!(
        "{who} may not use the HTTP service {name}; add the caller's name to `callers` in the coordinator's \
         --http-services file"
    );
    refusal::new(Code::PermissionDenied, "WRONG_NAME", why)
}
