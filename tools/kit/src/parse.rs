//! Parses the values that people type in options, files and forms, and formats values so that they can be pasted into
//! a shell.
//!
//! Each kind of value has one parser, and it is here. A value with two possible meanings is refused. An error gives the
//! cause and the fix; the caller adds the value and where it came from.

mod times;

use std::collections::HashSet;

use covenant_client::{TraceContext, v1::Xid};
use covenant_codec::{ids, trace};
use covenant_ledger::{AccountName, Currency};
use covenant_rules::{Incarnation, Lineage, Name, TransactionId};
pub use times::{age_text, duration, duration_text, past_time, stored_time, time, time_text};

/// The name of a ledger's clearing account, which balances a one-sided transfer.
pub const CLEARING: &str = "@clearing";

/// The most ids in one list: more than a participant can keep branches.
pub(crate) const MAX_LISTED_IDS: usize = 500_000;

/// Refuses a character that cannot be seen, and names it.
pub fn visible(text: &str) -> Result<&str, String> {
    text.chars()
        .find(|one| is_invisible(*one))
        .map_or(Ok(text), |one| Err(misfit(one)))
}

/// Refuses anything but printable ASCII, and names the character. Many others look just like the one that was meant.
pub fn ascii(text: &str) -> Result<&str, String> {
    text.chars()
        .find(|one| !matches!(one, ' '..='~'))
        .map_or(Ok(text), |one| Err(misfit(one)))
}

fn is_invisible(one: char) -> bool {
    let has_no_width = matches!(
        one,
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}'
    );
    has_no_width || one.is_control() || (one.is_whitespace() && one != ' ')
}

fn misfit(one: char) -> String {
    let code = format!("U+{:04X}", u32::from(one));
    if is_invisible(one) {
        format!(
            "it contains the invisible character {code}; type it again in printable characters instead of pasting it"
        )
    } else if one.is_numeric() {
        format!("it contains the digit {one} ({code}); use the digits 0 to 9")
    } else {
        format!("it contains {one} ({code}); use only printable ASCII characters")
    }
}

/// The known word that `typed` is probably a typing error of: one edit away, or two from eight characters on. Case is
/// ignored.
pub fn near_miss<'a>(typed: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let most = if typed.len() < 8 { 1 } else { 2 };
    let distance = |word: &'a str| {
        (
            strsim::osa_distance(&typed.to_lowercase(), &word.to_lowercase()),
            word,
        )
    };
    let (distance, word) = known.into_iter().map(distance).min()?;
    (distance <= most).then_some(word)
}

/// Reads the name of a participant or a consumer.
pub fn name(text: &str) -> Result<String, String> {
    Name::new(ascii(text)?).map_err(|why| why.to_string())?;
    Ok(text.to_owned())
}

/// Reads names with commas between them. A repeated name is refused, because it probably stands where another was meant.
pub fn names(text: &str) -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    for (number, item) in (1..).zip(text.split(',')) {
        let one = name(item.trim()).map_err(|why| format!("name {number} of the list: {why}"))?;
        if names.contains(&one) {
            return Err(format!("{one} is in the list twice; give each name once"));
        }
        names.push(one);
    }
    Ok(names)
}

/// Reads event types that may have commas between them. A type may have a comma itself, so each whole text counts too.
pub fn event_types(given: &[String]) -> Vec<String> {
    const MAX_TYPE_BYTES: usize = 128;
    let mut types = Vec::new();
    for text in given {
        let is_list = text.contains(',');
        types.extend((!is_list || text.len() <= MAX_TYPE_BYTES).then(|| text.clone()));
        let pieces = text
            .split(',')
            .map(str::trim)
            .filter(|piece| is_list && !piece.is_empty());
        types.extend(pieces.map(str::to_owned));
    }
    types
}

/// Reads transaction ids or XIDs, one per line. Blank lines and repeats are left out.
pub fn id_lines(text: &str) -> Result<Vec<String>, String> {
    let (mut seen, mut ids) = (HashSet::new(), Vec::new());
    for (number, id) in covenant_base::text_file::lines(text) {
        if !id.is_empty() && seen.insert(id) {
            let refused = |why| {
                format!(
                    "line {number} ({:?}): {why}; give one id per line",
                    format!("{id:.40}")
                )
            };
            ids.push(transaction_id(id).map_err(refused)?);
        }
        if ids.len() > MAX_LISTED_IDS {
            return Err(format!("it has more than {MAX_LISTED_IDS} ids; split it"));
        }
    }
    Ok(ids)
}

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
    let (participant, account) = ascii(text)?.split_once('/').ok_or(way)?;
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
    if url.contains(',') {
        return Err("give one NAME=URL, and repeat the flag for each".to_owned());
    }
    Ok(NamedUrl {
        name: self::name(name).map_err(|why| format!("the name '{name}': {why}"))?,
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
    ascii(text)?
        .parse()
        .map_err(|why: covenant_ledger::NameError| why.to_string())
}

/// Reads a transaction id.
pub fn transaction_id(text: &str) -> Result<String, String> {
    TransactionId::new(ascii(text)?)
        .map(|id| id.as_str().to_owned())
        .map_err(|why| why.to_string())
}

/// Reads an attempt as lists and logs show it.
pub fn xid(text: &str) -> Result<Xid, String> {
    ascii(text)?;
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
        "an amount is a whole number of minor units, 1 to {}, without separators: 1.50 THB is 150",
        i64::MAX
    );
    ascii(text)?.parse().ok().filter(|amount| *amount > 0).ok_or(way)
}

/// An address to listen on, as `IP:PORT`.
pub fn listen_address(text: &str) -> Result<std::net::SocketAddr, String> {
    text.parse().map_err(|_| {
        let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
        match port.parse::<u16>() {
            Ok(port) if host.is_empty() => {
                format!("it has no host; give 127.0.0.1:{port} for this machine only, or 0.0.0.0:{port} for every network")
            }
            Ok(port) => format!("the host must be an IP address, as in 127.0.0.1:{port} or [::1]:{port}"),
            Err(_) => "give an IP address and a port from 0 to 65535, such as 127.0.0.1:7400".to_owned(),
        }
    })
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
    use super::times::{MAX_CLOCK_SKEW_MS, not_ahead};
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
    fn a_duration_has_one_meaning_or_is_refused() {
        refuses(duration, "", &["1mo", "1y", "-1d", "0d", "1,000,000ms"]);
        for text in ["3,600s", "90,000ms", "1h 1,500s", "PT3,600S"] {
            assert!(duration(text).unwrap_err().contains("thousands"), "{text}");
        }
        let read = [
            "1d", "2 days", "1d12h", "1w", "P1D", "1,5s", "0,250s", "1m, 100s", "01:30:00",
        ];
        assert_eq!(
            read.map(|text| duration_text(duration(text).unwrap())).join(" "),
            "86400s 172800s 129600s 604800s 86400s 1500ms 250ms 160s 5400s"
        );
        assert_eq!(duration(&age_text(90_000_000)), duration("25h"));
    }

    #[test]
    fn a_time_in_the_future_is_refused_with_the_likely_cause() {
        let now = stored_time("2026-03-04T12:00:00Z").unwrap();
        let past = |text| not_ahead(stored_time(text).unwrap(), now, MAX_CLOCK_SKEW_MS);
        for (text, cause) in [
            ("2569-01-01T00:00:00+07:00", "subtract 543"),
            ("2026-03-04T19:00:00Z", "offset"),
            ("2026-04-03T12:00:00Z", "month"),
        ] {
            assert!(past(text).unwrap_err().contains(cause), "{text}");
        }
        assert!(past("2026-03-04T12:00:30Z").is_ok());
        assert!(time("2569-01-01T00:00:00Z").is_err());
    }

    #[test]
    fn a_character_that_only_looks_right_is_named() {
        for (refused, named) in [
            (transfer_path("a/x\u{200b}").err(), "invisible character U+200B"),
            (name("l\u{435}dger").err(), "U+0435"),
            (amount("๕๐").err(), "digit ๕"),
            (duration("5\u{a0}s").err(), "U+00A0"),
            (time("2026\u{2011}11-30T12:00:00Z").err(), "U+2011"),
            (transaction_id("T1\r").err(), "U+000D"),
        ] {
            assert!(refused.unwrap().contains(named), "{named}");
        }
    }

    #[test]
    fn a_list_is_checked_whole() {
        assert_eq!(names("a, b").unwrap(), ["a", "b"]);
        refuses(names, "list", &["a,", "a,,b", "a b", "a,a"]);
        assert_eq!(
            id_lines(" T 1\r\n\r\nT2\rT 1\n\u{feff}T3").unwrap(),
            ["T 1", "T2", "T3"]
        );
        let long = id_lines(&format!("T1\r\n\r\n{}", "x".repeat(100_000))).unwrap_err();
        assert!(long.starts_with("line 3") && long.len() < 200, "{long}");
        assert_eq!(near_miss("legder-b", ["ledger-a", "ledger-b"]), Some("ledger-b"));
        assert_eq!(near_miss("home", ["name"]), None);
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
