//! Finds the action services that sagas wait for in vain, for the status and the metrics. No rule depends on it.

use std::collections::BTreeSet;

use covenant_proto::v1;
use covenant_rules::Millis;
use covenant_saga::SagaState;
use tokio::time::Instant;

use crate::driver::Driver;
use crate::sagas::service_health::OUTAGE_GAP;

/// The most services that the status lists.
const MAX_LISTED: usize = 1_000;

/// A service, and the code of its need if its problem has lasted too long.
pub(crate) type Service = (v1::ServiceStatus, Option<&'static str>);

/// Every service that is configured, that ever joined, or that a saga waits for: those with a problem first, then by name.
pub(crate) fn all(driver: &Driver, too_long_ms: Millis) -> Vec<Service> {
    let mut waiting = driver.sagas.machine.waiting_actions();
    let http = BTreeSet::from_iter(driver.services.http.services.names());
    for name in driver
        .sagas
        .barriers
        .keys()
        .map(String::as_str)
        .chain(http.iter().copied())
    {
        waiting.entry(name).or_default();
    }
    let (seen, replicas) = (&driver.services.health, driver.services.replicas());
    let age_ms = |at: Instant| at.elapsed().as_millis() as u64;
    let service = |(name, waiting): (&str, u64)| {
        let replicas = replicas.get(name).copied().unwrap_or(0);
        let found = match seen.failing.get(name) {
            _ if waiting == 0 => None,
            _ if replicas == 0 && !http.contains(name) => {
                let disconnected_ms = seen.left.get(name).map_or(driver.clock.now(), |at| age_ms(*at));
                let why = match driver.sagas.barriers.contains_key(name) {
                    true => "it is not connected; start it",
                    false => {
                        "it has never connected; start it, or check the name in the saga's definition and in --http-services"
                    }
                };
                let cause = seen
                    .why_left
                    .get(name)
                    .map_or(String::new(), |cause| format!(" ({cause})"));
                Some(("SERVICE_AWAY", disconnected_ms, format!("{why}{cause}")))
            }
            Some(failures) if failures.last.elapsed() < OUTAGE_GAP => {
                let why = format!("its actions fail: {}", failures.why);
                Some(("SERVICE_FAILING", age_ms(failures.first), why))
            }
            _ => None,
        };
        let need = found
            .as_ref()
            .filter(|(_, age_ms, _)| *age_ms > too_long_ms)
            .map(|(code, ..)| *code);
        let status = v1::ServiceStatus {
            name: name.to_owned(),
            replicas,
            waiting,
            http: http.contains(name),
            problem: found.map(|(.., why)| why).unwrap_or_default(),
        };
        (status, need)
    };
    let mut all = Vec::from_iter(waiting.into_iter().map(service));
    all.sort_by_key(|(one, _)| one.problem.is_empty());
    all
}

pub(crate) fn summary(driver: &Driver, services: Vec<Service>) -> v1::SagaSummary {
    let mut summary = v1::SagaSummary::default();
    for one in driver.sagas.machine.durable_from("") {
        summary.open += 1;
        summary.stuck += u64::from(one.state() == SagaState::Stuck);
    }
    let listed = services.into_iter().take(MAX_LISTED);
    summary.services = listed.map(|(one, _)| one).collect();
    summary
}
