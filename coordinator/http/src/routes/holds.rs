//! Serves the hold during which a program opens its snapshots of several databases (docs/guides/snapshots.md).

use std::collections::BTreeMap;

use covenant_proto::v1;
use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::call::Call;
use crate::json::values::{Duration, Time};
use crate::problem::Problem;
use crate::route::{Answer, Nothing, Route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(
            Method::POST,
            "/v1/holds",
            "/covenant.v1.SnapshotService/HoldCommits",
            hold,
        )
        .named(
            "hold_commits",
            "Holds commits back, so that snapshots of several databases are of one moment.",
        )
        .gives(&[(
            200,
            "The databases have every commit that was decided. Open the snapshots now.",
        )]),
        Route::new(
            Method::POST,
            "/v1/holds/{id}/release",
            "/covenant.v1.SnapshotService/ReleaseCommits",
            release,
        )
        .named(
            "release_commits",
            "Ends a hold. Use its snapshots only after the status 200.",
        )
        .gives(&[(200, "The hold has lasted, so the snapshots are of one moment.")]),
    ]
}

/// A hold to begin.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewHold {
    /// The names of 1 to 128 databases.
    databases: Vec<String>,
    /// Who asks, for the audit log. If the caller is authenticated, that name is recorded instead.
    actor: String,
    /// Why, for the audit log.
    reason: String,
    /// The hold ends by itself after this time. At most 5 s; 1 s by default.
    max_hold: Option<Duration>,
}

/// A hold that is in force.
#[derive(Serialize, JsonSchema)]
struct Hold {
    /// Its id, for the release.
    id: String,
    /// For each database, a number that its snapshot must have in the column `bits` of the agent's table of marks.
    stamps: BTreeMap<String, String>,
    /// The moment of the snapshot.
    moment: Time,
}

async fn hold(mut call: Call, _: Nothing, body: NewHold) -> Answer<Hold> {
    let max_hold = body.max_hold.map(|given| given.0.try_into()).transpose();
    let request = v1::HoldCommitsRequest {
        actor: body.actor,
        reason: body.reason,
        databases: body.databases,
        max_hold: max_hold.map_err(|_| Problem::invalid("max_hold", "it is too long"))?,
    };
    let held: v1::HoldCommitsResponse = call.send(request).await?;
    let stamps = held.stamps.into_iter();
    let hold = Hold {
        id: held.hold_id,
        stamps: stamps.map(|one| (one.database, one.value.to_string())).collect(),
        moment: Time::of(held.moment).unwrap_or_else(Time::now),
    };
    Ok((200, hold))
}

async fn release(mut call: Call, _: Nothing, _: Nothing) -> Answer<Nothing> {
    let hold_id = call.name.clone();
    let v1::ReleaseCommitsResponse {} = call.send(v1::ReleaseCommitsRequest { hold_id }).await?;
    Ok((200, Nothing {}))
}
