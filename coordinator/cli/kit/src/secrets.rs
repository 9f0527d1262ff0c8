//! Keeps secrets out of messages and core dumps.
//!
//! No message quotes a secret's own file or variable. But many quote an argument or a setting, so the secrets in those
//! are collected here, and [`mask`] removes them from the log and from failures.

use std::sync::{PoisonError, RwLock};

use rustix::process::{Resource, getrlimit, setrlimit};

/// What is shown instead of a secret.
pub const MASK: &str = "***";

/// The variables that hold a secret.
pub const VARIABLES: &[&str] = &[
    "COVENANT_PUSH_SECRET",
    "COVENANT_PUSH_URL",
    "COVENANT_RELAY_TO",
    "COVENANT_SMTP_PASSWORD",
    "COVENANT_TOKEN",
    "COVENANT_WEBHOOK_SECRET",
    "OTEL_EXPORTER_OTLP_HEADERS",
    "OTEL_EXPORTER_OTLP_TRACES_HEADERS",
    "PGPASSWORD",
];

/// Set to `true`, it leaves core dumps as the system has them.
pub const CORE_DUMPS: &str = "COVENANT_CORE_DUMPS";

/// In any value, the rest after one of these is secret.
const MARKERS: &[&str] = &["password=", "password =", "whsec_", "private key-----"];

/// The same in the query of an HTTP URL.
const QUERY_MARKERS: &[&str] = &["token=", "key=", "secret=", "sig=", "code="];

/// Each secret with the text before it, and that text with the mask. So a password that is a common word hides nothing else.
static HIDDEN: RwLock<Vec<(String, String)>> = RwLock::new(Vec::new());

/// The secrets in one argument or setting, each between the text before and after it.
fn find(value: &str) -> Vec<[&str; 3]> {
    let lower = value.to_ascii_lowercase();
    let is_http = lower.contains("http://") || lower.contains("https://");
    let markers = MARKERS.iter().chain(QUERY_MARKERS.iter().filter(|_| is_http));
    let first = markers
        .filter_map(|marker| Some((lower.find(marker)?, marker.len())))
        .min();
    let rest = first.map(|(at, length)| [&value[at..at + length], value[at + length..].trim_end(), ""]);
    let login = value
        .split_once("://")
        .and_then(|(_, rest)| rest.rsplit_once('@'));
    let login = login.and_then(|(login, _)| match login.split_once(':') {
        Some((_, password)) => Some([":", password, "@"]),
        None => is_http.then_some(["//", login, "@"]),
    });
    // What `covenant pki issue --token` makes.
    let token = value.split_once("covenant_").and_then(|(_, rest)| rest.get(..64));
    let token = token.filter(|token| token.bytes().all(|byte| byte.is_ascii_hexdigit()));
    login
        .into_iter()
        .chain(rest)
        .chain(token.map(|token| ["covenant_", token, ""]))
        .filter(|[_, secret, _]| !secret.is_empty())
        .collect()
}

/// From now on, [`mask`] removes the secrets that this value holds.
pub fn hide(value: &str) {
    let mut hidden = HIDDEN.write().unwrap_or_else(PoisonError::into_inner);
    for [before, secret, after] in find(value) {
        let quoted = format!("{secret:?}");
        for form in [&quoted[1..quoted.len() - 1], secret] {
            let pair = ([before, form, after].concat(), [before, MASK, after].concat());
            if !hidden.contains(&pair) {
                hidden.push(pair);
            }
        }
    }
}

/// The text without the secrets given to [`hide`].
pub fn mask(text: &str) -> String {
    let hidden = HIDDEN.read().unwrap_or_else(PoisonError::into_inner);
    hidden.iter().fold(text.to_owned(), |text, (secret, masked)| {
        text.replace(secret, masked)
    })
}

/// A warning, if the command line holds a secret.
pub fn warning() -> Option<String> {
    let place = std::env::args_os().position(|word| !find(&word.to_string_lossy()).is_empty())?;
    Some(format!(
        "argument {place} seems to hold a secret, which every user of this machine can see; use a file or a variable, \
         such as PGPASSFILE, COVENANT_RELAY_TO or COVENANT_PUSH_URL"
    ))
}

/// Hides the secrets in the arguments and the environment, and turns core dumps off. Call it first in `main`.
pub fn protect() {
    let values = std::env::args_os().chain(std::env::vars_os().map(|(_, value)| value));
    values.for_each(|value| hide(&value.to_string_lossy()));
    if std::env::var(CORE_DUMPS).is_ok_and(|value| value == "true") {
        return;
    }
    // A limit of 0 does not stop a dump that is piped to a handler; exactly 1 byte stops both kinds. It fails under a hard
    // limit of 0, and the filter then keeps all memory out of the dump. PR_SET_DUMPABLE would make /proc/self/io
    // unreadable, which the journal needs.
    let mut limit = getrlimit(Resource::Core);
    limit.current = Some(1);
    let _ = setrlimit(Resource::Core, limit);
    let _ = std::fs::write("/proc/self/coredump_filter", "0");
}
