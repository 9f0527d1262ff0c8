//! Parses a TransferCompleted event, and composes the message about it.

use covenant_client::v1::CommittedEvent;
use covenant_client::{UnixMillis, from_timestamp};
use covenant_relay::SourcedId;
use iso_currency::Currency;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The type of the events that cause notifications.
pub const EVENT_TYPE: &str = "TransferCompleted";

#[derive(Serialize, Deserialize)]
pub(crate) struct Transfer {
    from: String,
    to: String,
    amount: i64,
    currency: String,
}

/// A valid event, as it is stored.
pub(crate) struct Received {
    pub(crate) id: String,
    /// A digest of its source; `None` for an event of the feed.
    pub(crate) source: Option<String>,
    pub(crate) time: UnixMillis,
    pub(crate) account: String,
    pub(crate) transfer: String,
}

impl Received {
    pub(crate) fn read(committed: &CommittedEvent) -> Result<Self, String> {
        let event = committed.event.as_ref().ok_or("the event is empty")?;
        let transfer: Transfer = serde_json::from_slice(&event.data)
            .map_err(|error| format!("its data must be JSON with from, to, amount and currency: {error}"))?;
        let Transfer { amount, currency, .. } = &transfer;
        if *amount <= 0 || currency.len() != 3 || !currency.bytes().all(|byte| byte.is_ascii_uppercase()) {
            return Err(format!(
                "give an amount above 0 and a currency of three capital letters, not {amount} {currency:?}"
            ));
        }
        if transfer.from != event.subject {
            return Err("the subject differs from `from`; both must be the account that pays".into());
        }
        // Only the feed's events have positions.
        let sourced = (committed.position == 0).then(|| SourcedId::split(&committed.id));
        Ok(Self {
            id: sourced.as_ref().map_or(&*committed.id, |(id, _)| id).to_owned(),
            source: sourced.map(|(_, source)| source),
            time: committed
                .time
                .as_ref()
                .and_then(from_timestamp)
                .ok_or("the event has no time")?,
            account: one_line(&event.subject),
            transfer: serde_json::json!(transfer).to_string(),
        })
    }
}

/// What a customer is told. A push has it as its JSON body.
#[derive(Serialize)]
pub(crate) struct Message<'a> {
    pub(crate) event_id: &'a str,
    pub(crate) time_ms: UnixMillis,
    pub(crate) name: &'a str,
    /// The e-mail address or the push token.
    pub(crate) to: &'a str,
    pub(crate) title: String,
    pub(crate) body: String,
    transfer: Transfer,
}

impl<'a> Message<'a> {
    pub(crate) fn new(
        event_id: &'a str,
        time_ms: UnixMillis,
        transfer: Transfer,
        name: &'a str,
        to: &'a str,
    ) -> Self {
        let title = format!("You sent {}", amount_text(transfer.amount, &transfer.currency));
        let (own_id, _) = SourcedId::split(event_id);
        let reference = own_id.rsplit_once('/').map_or(own_id, |(id, _)| id);
        let body = one_line(&format!(
            "{title} from {} to {}. Reference: {reference}",
            transfer.from, transfer.to
        ));
        Self {
            event_id,
            time_ms,
            name,
            to,
            title,
            body,
            transfer,
        }
    }

    /// The idempotency key of all attempts. It includes the time, because two installations may use the same id.
    pub(crate) fn key(&self) -> String {
        let hash = Sha256::digest(format!("{} {}", self.time_ms, self.event_id));
        hash[..16].iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

pub(crate) fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Formats minor units as `1,000.00 THB`, with the decimals of ISO 4217. An unknown currency is shown in minor units.
pub fn amount_text(minor: i64, currency: &str) -> String {
    let Some(decimals) = Currency::from_code(currency).and_then(|known| known.exponent()) else {
        return format!("{minor} minor units of {currency}");
    };
    let decimals = usize::from(decimals);
    let mut text = format!("{:01$}", minor.unsigned_abs(), decimals + 1);
    let whole = text.len() - decimals;
    if decimals > 0 {
        text.insert(whole, '.');
    }
    for at in (1..whole.saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    format!("{}{text} {currency}", if minor < 0 { "-" } else { "" })
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_amount_has_the_decimals_of_its_currency() {
        for (minor, text) in [
            (5, "0.05 THB"),
            (-99_999, "-999.99 THB"),
            (i64::MAX, "92,233,720,368,547,758.07 USD"),
            (1_500, "1,500 JPY"),
            (1_500, "1.500 KWD"),
            (7, "0.007 BHD"),
            (1_500, "1500 minor units of ZZZ"),
        ] {
            assert_eq!(super::amount_text(minor, &text[text.len() - 3..]), text);
        }
    }
}
