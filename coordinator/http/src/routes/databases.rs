//! Serves what an application needs to prepare branches in its own databases (docs/reference/sql-branches.md).

use covenant_proto::v1;
use covenant_saga::draft::each;
use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::call::Call;
use crate::json::values::Time;
use crate::json::work::Branch;
use crate::problem::Problem;
use crate::route::{Answer, Nothing, Route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(
            Method::GET,
            "/v1/databases/{name}",
            "/covenant.v1.DatabaseService/GetDatabase",
            get,
        )
        .named(
            "get_database",
            "Returns what an application needs to prepare branches in a database.",
        )
        .gives(&[(200, "The database.")]),
        Route::new(
            Method::POST,
            "/v1/transactions/{id}/release",
            "/covenant.v1.DatabaseService/ReleaseBranches",
            release,
        )
        .named(
            "release_branches",
            "Asks the agents to roll back prepared branches that no commit will name.",
        )
        .gives(&[(200, "The request was passed on to the agents that are connected.")]),
    ]
}

/// What an application needs to prepare branches.
#[derive(Serialize, JsonSchema)]
struct Database {
    /// The coordinator's log, as 32 hex digits. It is part of every XA id.
    log: String,
    /// The identity that the agent stored in the database, as 32 hex digits.
    identity: String,
    /// The coordinator's clock. Count `created` and the deadline from it.
    now: Time,
}

async fn get(mut call: Call, _: Nothing, _: Nothing) -> Answer<Database> {
    let database = call.name.clone();
    let found: v1::GetDatabaseResponse = call.send(v1::GetDatabaseRequest { database }).await?;
    let hex = |id: v1::Lineage| format!("{:016x}{:016x}", id.high, id.low);
    let database = Database {
        log: hex(found.log.unwrap_or_default()),
        identity: hex(found.identity.unwrap_or_default()),
        now: Time::of(found.now).unwrap_or_else(Time::now),
    };
    Ok((200, database))
}

/// Branches to roll back.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReleasedBranches {
    /// For each database, its list of branches as in the transaction.
    branches: Vec<Branch>,
}

async fn release(mut call: Call, _: Nothing, body: ReleasedBranches) -> Answer<Nothing> {
    let branches = each("branches", body.branches, Branch::build);
    let request = v1::ReleaseBranchesRequest {
        transaction_id: call.name.clone(),
        branches: branches.map_err(|why| Problem::invalid("body", why))?,
    };
    let v1::ReleaseBranchesResponse {} = call.send(request).await?;
    Ok((200, Nothing {}))
}
