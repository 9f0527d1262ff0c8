//! Keeps secrets out of messages and core dumps.
//!
//! Messages never quote a secret's own file or variable, but many quote arguments and settings. This module collects
//! the secrets in those, and [`mask`] removes them from logs and failures.

use std::sync::{PoisonError, RwLock};

use rustix::process::{Resource, getrlimit, setrlimit};

/// What is shown instead of a secret.
pub const MASK: &str = "***";

/// The environment variables that hold a secret.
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

/// The environment variable that, when `true`, keeps the system's core dump settings.
pub const CORE_DUMPS: &str = "COVENANT_CORE_DUMPS";

/// In any value, the text after one of these markers is secret.
const MARKERS: &[&str] = &["password=", "password =", "whsec_", "private key-----"];

/// More markers, for HTTP URLs only.
const QUERY_MARKERS: &[&str] = &["token=", "key=", "secret=", "sig=", "code="];

/// Pairs of text and replacement. The text includes the secret's delimiters, so a password that is a common word is not
/// masked elsewhere.
static HIDDEN: RwLock<Vec<(String, String)>> = RwLock::new(Vec::new());

/// Finds the secrets in one argument or setting. Each result is the prefix, the secret and the suffix.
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
    // A token from `covenant pki issue --token`.
    let token = value.split_once("covenant_").and_then(|(_, rest)| rest.get(..64));
    let token = token.filter(|token| token.bytes().all(|byte| byte.is_ascii_hexdigit()));
    login
        .into_iter()
        .chain(rest)
        .chain(token.map(|token| ["covenant_", token, ""]))
        .filter(|[_, secret, _]| !secret.is_empty())
        .collect()
}

/// Registers the secrets in `value`, so that [`mask`] removes them.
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
         such as PGPASSFILE, COVENANT_DATABASES, COVENANT_RELAY_TO or COVENANT_PUSH_URL"
    ))
}

/// Hides the secrets in the arguments and the environment, and turns core dumps off. Call it first in `main`.
pub fn protect() {
    std::env::args_os().for_each(|word| hide(&word.to_string_lossy()));
    for (name, value) in std::env::vars_os() {
        match value.to_string_lossy() {
            // Taken as one URL, everything between the first login and the last would be a password.
            list if name == "COVENANT_DATABASES" => list.split_whitespace().for_each(hide),
            value => hide(&value),
        }
    }
    if std::env::var(CORE_DUMPS).is_ok_and(|value| value == "true") {
        return;
    }
    // A limit of 0 does not stop a dump that is piped to a handler; a limit of exactly 1 byte stops both kinds. Setting
    // it fails under a hard limit of 0, so the filter also keeps all memory out of the dump. PR_SET_DUMPABLE would make
    // /proc/self/io unreadable, which the journal needs.
    let mut limit = getrlimit(Resource::Core);
    limit.current = Some(1);
    let _ = setrlimit(Resource::Core, limit);
    let _ = std::fs::write("/proc/self/coredump_filter", "0");
}
