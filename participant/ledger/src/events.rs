//! Builds the events that the ledger sends with a YES vote.

use covenant_proto::v1::Event;
use prost::Message;

use crate::claim;

/// Returns one event per customer's account that an encoded operation posts to, if it sets `emit_events`.
#[must_use]
pub fn posted_events(payload: &[u8]) -> Vec<Event> {
    /// Decodes only `emit_events`, because this runs for every YES and decoding the legs would allocate.
    #[derive(Message)]
    struct Asks(#[prost(bool, tag = "3")] bool);
    if !matches!(Asks::decode(payload), Ok(Asks(true))) {
        return Vec::new();
    }
    let all = claim::decode(payload).unwrap_or_default().0.movements;
    let customers = all.into_iter().filter(|one| !one.account.is_system());
    let events = customers.map(|one| {
        let (account, currency) = (one.account.to_string(), one.currency.as_str());
        let data = serde_json::json!({"account": account, "amount": one.amount, "currency": currency});
        Event {
            r#type: "EntryPosted".to_owned(),
            subject: account,
            content_type: "application/json".to_owned(),
            data: data.to_string().into(),
            ..Event::default()
        }
    });
    events.collect()
}
