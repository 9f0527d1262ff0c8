//! Maps environment variables to configuration keys, and recognises mistyped ones.

use covenant_kit::{parse, secrets};

/// The prefix of this program's environment variables.
pub(super) const PREFIX: &str = "COVENANT_";

/// Variables, without the prefix, that are options of commands rather than configuration keys.
const OPTIONS: &[&str] = &[
    "ACTOR",
    "CONFIG",
    "DATABASES",
    "ENDPOINT",
    "HTTP_SERVICES",
    "LEDGER",
    "LOG",
    "LOG_FORMAT",
    "NEXT_WITHIN",
    "TOKEN",
    "TOKEN_FILE",
];

/// The variable of a key: `log.open_timeout_ms` is `COVENANT_LOG__OPEN_TIMEOUT_MS`.
pub(super) fn variable(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', "__").to_ascii_uppercase())
}

/// Whether a `COVENANT_` variable is meant as a configuration key. Kubernetes sets variables with PORT and SERVICE_HOST
/// in every container if a service is named `covenant` or `covenant-...`.
pub(super) fn is_key(name: &str) -> bool {
    !(OPTIONS.contains(&name) || name.split('_').any(|word| word == "PORT") || name.ends_with("SERVICE_HOST"))
}

/// The variable that `name` is a near miss of: it is mistyped, lacks its table, or is in one of our tables.
pub(super) fn meant_variable(name: &str, keys: &[String]) -> Option<String> {
    let (typed, lower) = (name.to_ascii_uppercase(), name.to_ascii_lowercase());
    let others = secrets::VARIABLES
        .iter()
        .filter_map(|one| one.strip_prefix(PREFIX));
    let variables = Vec::from_iter(keys.iter().map(|key| variable(key)));
    let known = variables.iter().filter_map(|one| one.strip_prefix(PREFIX));
    if let Some(meant) = parse::near_miss(&typed, known.chain(others).chain(OPTIONS.iter().copied())) {
        return Some(format!("{PREFIX}{meant}"));
    }
    let (table, leaf) = lower.split_once("__").unwrap_or((&lower, &lower));
    let in_tables = || keys.iter().filter_map(|key| Some((key, key.split_once('.')?)));
    // A word such as `url` or `user` is too common to be taken for a key without its table.
    let by_leaf = in_tables().find(|(_, parts)| parts.1 == leaf && leaf.contains('_'));
    let (key, _) = by_leaf.or_else(|| in_tables().find(|(_, parts)| parts.0 == table))?;
    Some(variable(key))
}
