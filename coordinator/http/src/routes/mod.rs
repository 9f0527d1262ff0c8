//! Lists the routes of each kind of server.

mod accounts;
mod databases;
mod events;
mod holds;
mod sagas;
mod status;
mod transactions;

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;

use crate::json::values;
use crate::problem::Problem;
use crate::route::Route;

/// The longest `max_wait`.
const MAX_WAIT: Duration = Duration::from_secs(120);

/// How long a route may take to read the current state after its `max_wait` has passed.
const LAST_LOOK: Duration = Duration::from_secs(1);

pub(crate) fn of_coordinator() -> Vec<Route> {
    let all = [
        transactions::routes(),
        sagas::routes(),
        events::routes(),
        databases::routes(),
        holds::routes(),
        status::routes(),
    ];
    all.into_iter().flatten().collect()
}

pub(crate) fn of_ledger() -> Vec<Route> {
    accounts::routes()
}

/// The query of a list without filters.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Paging {
    /// At most 1,000; 100 by default.
    page_size: Option<u32>,
    /// The `next_page_token` of the previous page.
    page_token: Option<String>,
}

fn max_wait(given: Option<values::Duration>) -> Result<Option<Duration>, Problem> {
    match given {
        Some(given) if given.0 > MAX_WAIT => {
            let (millis, most) = (given.millis(), MAX_WAIT.as_secs());
            let why = format!(
                "it is {millis} ms; the bound MAX_WAIT is {most} s; repeat the request to wait longer"
            );
            Err(Problem::invalid("max_wait", why))
        }
        _ => Ok(given.map(|given| given.0)),
    }
}
