//! Parses command-line values, and formats values so that they can be pasted into a shell.

use std::time::Duration;

use covenant_client::{TraceContext, UnixMillis, v1::Xid};
use covenant_codec::{ids, trace};
use covenant_ledger::{AccountName, Currency};
use covenant_rules::{Incarnation, Lineage, Name, TransactionId};
use jiff::{SignedDuration, Timestamp};

/// The name of a ledger's clearing account, which balances a one-sided transfer.
pub const CLEARING: &str = "@clearing";

/// An account at a participant: `PARTICIPANT/ACCOUNT`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccountPath {
    /// The name under which the ledger joined.
    pub participant: String,
    /// The account's name. Only the ledger knows whether it exists.
    pub account: String,
}

impl std::fmt::Display for AccountPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.participant, self.account)
    }
}

/// Reads `ledger-a/alice`, or `ledger-a/@clearing`.
pub fn transfer_path(text: &str) -> Result<AccountPath, String> {
    let way = "give PARTICIPANT/ACCOUNT, for example ledger-a/alice";
    let (participant, account) = text.split_once('/').ok_or(way)?;
    Name::new(participant).map_err(|why| format!("the participant '{participant}': {why}"))?;
    if account != CLEARING {
        AccountName::new(account).map_err(|why| why.to_string())?;
    }
    Ok(AccountPath {
        participant: participant.to_owned(),
        account: account.to_owned(),
    })
}

/// A participant's name and address: `NAME=http://HOST:PORT`.
#[derive(Clone, Debug)]
pub struct NamedUrl {
    /// The participant's name.
    pub name: String,
    /// The participant's own address.
    pub url: String,
}

/// Reads `ledger-a=http://127.0.0.1:7410`.
pub fn named_url(text: &str) -> Result<NamedUrl, String> {
    let named = text
        .split_once('=')
        .filter(|(_, url)| url.to_ascii_lowercase().starts_with("http"));
    let (name, url) = named.ok_or("give NAME=URL, for example ledger-a=http://127.0.0.1:7410")?;
    let name = Name::new(name).map_err(|why| format!("the name '{name}': {why}"))?;
    Ok(NamedUrl {
        name: name.as_str().to_owned(),
        url: url.to_owned(),
    })
}

/// Reads a `traceparent` of W3C Trace Context. A server would silently ignore an invalid one.
pub fn traceparent(text: &str) -> Result<TraceContext, String> {
    let example = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let read = trace::parse(text, "").ok_or(format!(
        "give it in lower-case hexadecimal, for example {example}"
    ))?;
    Ok(TraceContext {
        parent: trace::parent(&read),
        state: String::new(),
    })
}

/// Reads a currency: three upper-case letters.
pub fn currency(text: &str) -> Result<Currency, String> {
    text.parse()
        .map_err(|why: covenant_ledger::NameError| why.to_string())
}

/// Reads a transaction id.
pub fn transaction_id(text: &str) -> Result<String, String> {
    TransactionId::new(text)
        .map(|id| id.as_str().to_owned())
        .map_err(|why| why.to_string())
}

/// Reads an attempt as lists and logs show it.
pub fn xid(text: &str) -> Result<Xid, String> {
    let read = || {
        let mut parts = text.split('/');
        let (lineage, start, seq) = (parts.next()?, parts.next()?, parts.next()?);
        let lineage = u128::from_str_radix(&lineage.replace('-', ""), 16).ok()?;
        let (counter, bits) = start.split_once('.')?;
        let xid = covenant_rules::Xid {
            lineage: Lineage(lineage),
            incarnation: Incarnation {
                counter: counter.parse().ok()?,
                bits: u64::from_str_radix(bits, 16).ok()?,
            },
            seq: seq.parse().ok()?,
        };
        // The round trip rejects trailing text and other spellings.
        (xid.to_string() == text).then(|| ids::xid(xid))
    };
    read().ok_or_else(|| "give an attempt as it is shown: LINEAGE/START/NUMBER".to_owned())
}

/// Reads an amount of money: a whole number of minor units above 0.
pub fn amount(text: &str) -> Result<i64, String> {
    let way = format!(
        "an amount is a whole number of minor units, 1 to {}: 1.50 THB is 150",
        i64::MAX
    );
    text.parse().ok().filter(|amount| *amount > 0).ok_or(way)
}

/// Reads `5s`, `500ms`, `1m 30s`; above 0.
pub fn duration(text: &str) -> Result<Duration, String> {
    let signed: SignedDuration = text
        .parse()
        .map_err(|_| "give a duration with its unit, for example 5s or 500ms".to_owned())?;
    match Duration::try_from(signed) {
        Ok(duration) if !duration.is_zero() => Ok(duration),
        Ok(_) | Err(_) => Err("it must be above 0".to_owned()),
    }
}

/// Reads an RFC 3339 time; parts finer than a millisecond are cut.
pub fn time(text: &str) -> Result<UnixMillis, String> {
    let why = "give an RFC 3339 time from 1970 on, for example 2026-11-30T12:00:00.000Z";
    let timestamp: Timestamp = text.parse().map_err(|_| why.to_owned())?;
    UnixMillis::try_from(timestamp.as_millisecond()).map_err(|_| why.to_owned())
}

/// Writes a time as [`time`] reads it, always with milliseconds.
pub fn time_text(millis: UnixMillis) -> String {
    let timestamp = i64::try_from(millis)
        .ok()
        .and_then(|millis| Timestamp::from_millisecond(millis).ok());
    timestamp.map_or_else(|| format!("{millis} ms"), |timestamp| format!("{timestamp:.3}"))
}

/// Formats a duration as [`duration`] reads it, in the largest of s, ms and ns that gives a whole number.
pub fn duration_text(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match (nanos % 1_000_000_000, nanos % 1_000_000) {
        (0, _) => format!("{}s", nanos / 1_000_000_000),
        (_, 0) => format!("{}ms", nanos / 1_000_000),
        _ => format!("{nanos}ns"),
    }
}

/// Writes how long ago something was, in its two largest units.
pub fn age_text(millis: u64) -> String {
    let (seconds, hours) = (millis / 1_000, millis / 3_600_000);
    match (hours / 24, hours % 24, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0, 0) => format!("{millis}ms"),
        (0, 0, 0, seconds) => format!("{seconds}s"),
        (0, 0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (0, hours, minutes, _) => format!("{hours}h{minutes}m"),
        (days, hours, _, _) => format!("{days}d{hours}h"),
    }
}

/// Writes an option with its value, so that a value that begins with a dash is not read as an option.
pub fn option(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{name}{separator}{}", quoted(value))
}

/// Quotes a word for a POSIX shell if it needs that.
pub fn quoted(word: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=@%+,".contains(&byte);
    if !word.is_empty() && word.bytes().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const XID: &str = "018f3c5e-7b1a-7cc3-98c4-dc0c0c07398f/3.00000000000000ff/17";

    fn refuses<T>(read: fn(&str) -> Result<T, String>, hint: &str, bad: &[&str]) {
        for text in bad.iter().chain(&[""]) {
            assert!(read(text).err().expect(text).contains(hint), "{text}");
        }
    }

    #[test]
    fn invalid_values_are_refused() {
        let long = format!("a/{}", "x".repeat(65));
        refuses(transfer_path, "", &["b", "/b", "a/", "a a/b", "a/b/c"]);
        refuses(transfer_path, "", &["a/b c", "a/@clearing:THB", &long]);
        refuses(duration, "", &["5", "0s", "-1s", "five"]);
        let bound = "minor units, 1 to 9223372036854775807";
        refuses(amount, bound, &["0", "-5", "1.50", "1e3", "9223372036854775808"]);
        refuses(xid, "LINEAGE", &["T1", "a/b/c", &XID[1..], &format!("{XID}/1")]);
        refuses(time, "RFC 3339", &["now", "2026-11-30", "1969-12-31T23:59:59Z"]);
        refuses(transaction_id, "", &["é", &"x".repeat(129)]);
    }

    #[test]
    fn values_are_written_as_they_are_read() {
        assert_eq!(transfer_path("a/alice").unwrap().to_string(), "a/alice");
        assert_eq!(amount("9223372036854775807"), Ok(i64::MAX));
        assert_eq!(transaction_id("T 100").unwrap(), "T 100");
        assert_eq!(ids::from_xid(xid(XID).unwrap()).to_string(), XID);
        let durations = ["1m 30s", "1500ms", "1500000ns"].map(|text| duration_text(duration(text).unwrap()));
        assert_eq!(durations, ["90s", "1500ms", "1500000ns"]);
        let millis = time("2026-11-30T23:31:34.1209+01:00").unwrap();
        assert_eq!(time_text(millis), "2026-11-30T22:31:34.120Z");
        let ages = [999, 59_999, 61_000, 7_260_000, 90_000_000].map(age_text);
        assert_eq!(ages, ["999ms", "59s", "1m1s", "2h1m", "1d1h"]);
    }

    #[test]
    fn words_and_options_survive_a_shell() {
        let words = ["T-1:2.3", "it's", "$(x)", ""].map(quoted);
        assert_eq!(words, ["T-1:2.3", r"'it'\''s'", "'$(x)'", "''"]);
        assert_eq!(option("--from", "a/x y"), "--from 'a/x y'");
        assert_eq!(option("--from", "-a/x"), "--from=-a/x");
    }
}
