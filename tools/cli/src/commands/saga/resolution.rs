//! Sends one admin command to a STUCK saga, and formats the answer. `resolve` and `resume` share it.

use std::sync::Once;
use std::time::{Duration, Instant};

use covenant_client::v1::{ResolveSagaRequest, ResolveSagaResponse};
use covenant_client::{Error, Sagas};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};

use crate::admin::COMMAND_TIMEOUT;
use crate::output::say;

/// How long to wait for the minute after `clear-suspect` to end, and how often to try meanwhile.
const CLEARED_TIMEOUT: Duration = Duration::from_secs(300);
const CLEARED_PAUSE: Duration = Duration::from_secs(1);

pub(super) const COLUMNS: &[Column] = &[
    column("ID", "saga_id"),
    column("STATE", "state"),
    column("BY-HAND", "by_hand"),
    column("ETAG", "etag").wide(),
    column("WHAT", "what"),
];

/// Sends the request, and repeats it until the minute after `clear-suspect` is over. If `turn-back` were refused in
/// that minute, an operator might resume the saga instead, and so charge a cancelled purchase.
pub(super) async fn when_cleared(
    sagas: &Sagas,
    request: &ResolveSagaRequest,
) -> Result<ResolveSagaResponse, Error> {
    static SAID: Once = Once::new();
    let began = Instant::now();
    loop {
        match sagas.resolve(request, COMMAND_TIMEOUT).await {
            Err(Error::Refused(why))
                if why.reason == "SUSPECT_CLEARED" && began.elapsed() < CLEARED_TIMEOUT =>
            {
                SAID.call_once(|| say("waiting for the minute after `clear-suspect` to end"));
                tokio::time::sleep(CLEARED_PAUSE).await;
            }
            answer => return answer,
        }
    }
}

pub(super) fn row(answer: ResolveSagaResponse) -> Object {
    let saga = answer.saga.unwrap_or_default();
    Object::default()
        .with("saga_id", &saga.saga_id)
        .with("state", covenant_saga::word(saga.state()))
        .with("by_hand", saga.by_hand)
        .with("etag", saga.etag)
        .with("what", answer.consequence)
}
