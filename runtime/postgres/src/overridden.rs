//! Warns where libpq's rules drop a host or a protection that an address seems to ask for.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::{Mutex, PoisonError};

/// The most warnings of one process.
const MAX_WARNINGS: usize = 64;

/// The warnings for the settings of an address, in the order in which they are written.
pub(crate) fn find(written: &[(String, String)], variable: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let values = |name: &str| Vec::from_iter(written.iter().filter(|one| one.0 == name).map(|one| &*one.1));
    let mut warnings = Vec::new();
    for name in ["host", "hostaddr"] {
        if let [earlier @ .., last] = &values(name)[..] {
            let is_dropped = |host: &&str| !host.is_empty() && !last.split(',').any(|kept| kept == *host);
            let hosts = earlier.iter().flat_map(|list| list.split(','));
            let dropped = Vec::from_iter(hosts.filter(is_dropped)).join(",");
            if !dropped.is_empty() {
                warnings.push(format!(
                    "the PostgreSQL host {dropped:?} is not used, because a later {name}= replaces it with {last:?}; \
                     remove it, or list all hosts as in {name}=a,b and their ports as in port=1,2"
                ));
            }
        }
    }
    let other = variable("PGHOSTADDR").filter(|other| !other.is_empty() && values("hostaddr").is_empty());
    if let Some((other, host)) = other
        .zip(values("host").pop())
        .filter(|(other, host)| other != host)
    {
        warnings.push(format!(
            "PGHOSTADDR sends the connections for the PostgreSQL host {host:?} to {other:?}; unset it, or give hostaddr= \
             in the address"
        ));
    }
    let modes = ["ssl", "requiressl", "sslmode"];
    let last = written.iter().rfind(|(name, _)| modes.contains(&&**name));
    let mode = values("sslmode")
        .pop()
        .map(str::to_owned)
        .or_else(|| variable("PGSSLMODE"));
    if let Some(((name, _), mode)) = last.zip(mode)
        && name != "sslmode"
        && mode.starts_with("verify")
    {
        warnings.push(format!(
            "{name}= in the address of PostgreSQL replaces the sslmode {mode:?} with a weaker one; remove {name}="
        ));
    }
    warnings
}

/// Gives each warning once. A program without a log, such as `covenant database check`, gets it on stderr.
pub(crate) fn warn(warnings: &[String]) {
    static GIVEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    for warning in warnings {
        let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
        if given.len() < MAX_WARNINGS && given.insert(warning.clone()) {
            match tracing::dispatcher::get_default(|log| log.is::<tracing::subscriber::NoSubscriber>()) {
                true => drop(writeln!(std::io::stderr(), "warning: {warning}")),
                false => tracing::warn!("{warning}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_what_is_dropped_is_named() {
        let cases = r#"
            host=a host=b host=c | | host "a,b" is not used
            postgres://u@a,b/d?host=b | | host "a" is not used
            postgres:///d?hostaddr=::1&hostaddr=::2 | | a later hostaddr=
            postgres://u@a/d | PGHOSTADDR=::1 | host "a" to "::1"
            postgres://u@a/d?sslmode=verify-ca&ssl=true | | remove ssl=
            postgres://u@a/d?requiressl=1 | PGSSLMODE=verify-full | remove requiressl=
            postgres://u@a/d?ssl=true&sslmode=verify-full | |
            postgres://u@a/d?ssl=true | PGSSLMODE=prefer |
            postgres://u@a/d?host=a,b | PGHOST=c |
            postgres://u@/d?host=a&hostaddr=::2 | PGHOSTADDR=::1 |
            postgres:///d | PGHOSTADDR=::1 |"#;
        for case in cases.lines().skip(1) {
            let [address, set, expected] = Vec::from_iter(case.split('|').map(str::trim))[..] else {
                panic!("{case}");
            };
            let variable = |name: &str| set.strip_prefix(&format!("{name}=")).map(str::to_owned);
            let found = super::find(&crate::address::settings(address).unwrap(), variable).concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{case}: {found}"
            );
        }
    }
}
