//! Gives an address the meaning that it has for libpq, with the variables such as `PGSSLMODE`, or refuses it.

use std::collections::BTreeMap;

use covenant_net::Secret;
use tokio_postgres::Config;

use crate::{Error, address, password};

/// The variables that libpq reads for settings which the address lacks, unless they change nothing here.
const VARIABLES: &str = "channel_binding=PGCHANNELBINDING dbname=PGDATABASE gssencmode=PGGSSENCMODE host=PGHOST \
    hostaddr=PGHOSTADDR load_balance_hosts=PGLOADBALANCEHOSTS min_protocol_version=PGMINPROTOCOLVERSION options=PGOPTIONS \
    passfile=PGPASSFILE port=PGPORT require_auth=PGREQUIREAUTH requirepeer=PGREQUIREPEER service=PGSERVICE \
    ssl_max_protocol_version=PGSSLMAXPROTOCOLVERSION ssl_min_protocol_version=PGSSLMINPROTOCOLVERSION sslcert=PGSSLCERT \
    sslcertmode=PGSSLCERTMODE sslcrl=PGSSLCRL sslcrldir=PGSSLCRLDIR sslkey=PGSSLKEY sslmode=PGSSLMODE \
    sslnegotiation=PGSSLNEGOTIATION sslrootcert=PGSSLROOTCERT sslsni=PGSSLSNI target_session_attrs=PGTARGETSESSIONATTRS \
    user=PGUSER";

/// The settings that this crate carries out, and not the driver.
const OWN: [&str; 7] = [
    "passfile",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    DURABLE,
    PASSWORD_FILE,
];

/// Covenant's own parameter. It names a file with nothing but the password, as secret stores write it.
const PASSWORD_FILE: &str = "password_file";

/// Covenant's own parameter. It declares that the storage keeps commits by other means than the server's fsync.
const DURABLE: &str = "durable_storage";

/// Settings that choose the server or protect the connection in a way that the driver cannot.
const REFUSED: [&str; 5] = ["require_auth", "requirepeer", "service", "sslcrl", "sslcrldir"];

/// Settings that change nothing here, with the values for which that is so; empty: any value. Another value asks for
/// something that the driver cannot do.
const WITHOUT_EFFECT: [(&str, &str); 14] = [
    ("client_encoding", ""),
    ("fallback_application_name", ""),
    ("gssdelegation", ""),
    ("gssencmode", "disable prefer"),
    ("gsslib", ""),
    ("krbsrvname", ""),
    ("max_protocol_version", ""),
    ("min_protocol_version", "3.0"),
    ("ssl_max_protocol_version", "TLSv1.3"),
    ("ssl_min_protocol_version", "TLSv1 TLSv1.1 TLSv1.2"),
    ("sslcertmode", "allow"),
    ("sslcompression", ""),
    ("sslsni", "1"),
    // Covenant connects only to a server that accepts writes.
    ("target_session_attrs", "any primary read-write"),
];

/// The values of [`OWN`], and the password in [`PASSWORD_FILE`].
pub(crate) struct Parameters(BTreeMap<String, String>, Option<Secret<String>>);

impl Parameters {
    /// Also returns the other settings, for the driver.
    pub(crate) fn take_from(address: &str) -> Result<(Self, Config), Error> {
        // The name of an unknown parameter may be the rest of a password.
        Self::read(address, |name| std::env::var(name).ok()).map_err(|error| match error {
            Error::Address(_) if address.contains("://") && address.matches('@').count() > 1 => {
                Error::UnescapedPassword
            }
            other => other,
        })
    }

    fn read(address: &str, variable: impl Fn(&str) -> Option<String>) -> Result<(Self, Config), Error> {
        let mut all = BTreeMap::new();
        if variable("PGREQUIRESSL").is_some_and(|value| value.starts_with('1')) {
            all.insert("sslmode".to_owned(), "require".to_owned());
        }
        for (name, source) in variables() {
            let given = variable(source).filter(|value| !value.is_empty());
            all.extend(given.map(|value| (name.into(), value)));
        }
        all.extend(address::settings(address)?.into_iter().map(current_name));
        check_protection(&all)?;
        all.retain(|_, value| !value.is_empty());
        let (mut own, mut others) = (BTreeMap::new(), Vec::new());
        for (name, value) in &all {
            match WITHOUT_EFFECT.iter().find(|(known, _)| known == name) {
                Some((_, allowed)) => check(name, value, allowed)?,
                None if REFUSED.contains(&&**name) => {
                    return Err(unsupported(
                        name,
                        "cannot be used; remove it, or give it an empty value in the address",
                    ));
                }
                None if OWN.contains(&&**name) => drop(own.insert(name.clone(), value.clone())),
                None => others.push((&**name, &**value)),
            }
        }
        own.get(DURABLE)
            .map_or(Ok(()), |value| check(DURABLE, value, "true false"))?;
        let mut config: Config = address::for_driver(others.into_iter())?
            .parse()
            .map_err(Error::Address)?;
        check_hosts(&config, all.get("host").map_or("", |hosts| hosts))?;
        // The driver would do the same, but a password file is searched by this name.
        if let (None, Ok(user)) = (config.get_user(), whoami::username()) {
            config.user(user);
        }
        let password = own
            .get(PASSWORD_FILE)
            .map(|path| Secret::from_first_line(path.as_ref()));
        let password = password
            .transpose()
            .map_err(|why| unsupported(PASSWORD_FILE, &format!("names {why}")))?;
        Ok((Self(own, password), config))
    }

    /// Puts the password into `config`, and returns advice to show if the server refuses the login.
    pub(crate) fn fill_in_password(&self, config: &mut Config) -> String {
        let Some((path, password)) = self.get(PASSWORD_FILE).zip(self.1.as_ref()) else {
            return password::fill_in(config, self.get("passfile"));
        };
        config.password(&*password.current());
        format!("correct the password in {path}; it is read again for every connection")
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.get(DURABLE)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}

fn variables() -> impl Iterator<Item = (&'static str, &'static str)> {
    VARIABLES.split_whitespace().filter_map(|one| one.split_once('='))
}

/// Translates older spellings, and one that the driver spells differently.
fn current_name((name, value): (String, String)) -> (String, String) {
    let mode = |mode: &str| ("sslmode".to_owned(), mode.to_owned());
    match (&*name, &*value) {
        ("ssl", "true") => mode("require"),
        ("requiressl", _) => mode(if value.starts_with('1') {
            "require"
        } else {
            "prefer"
        }),
        ("keepalives_count", _) => ("keepalives_retries".to_owned(), value),
        _ => (name, value),
    }
}

fn unsupported(name: &str, why: &str) -> Error {
    let variable = variables().find(|(known, _)| *known == name);
    let variable = variable.map_or(String::new(), |(_, variable)| format!(" (or {variable})"));
    Error::Unsupported(format!("{name}{variable} {why}"))
}

fn check(name: &str, value: &str, allowed: &str) -> Result<(), Error> {
    match allowed.is_empty() || allowed.split(' ').any(|one| one.eq_ignore_ascii_case(value)) {
        true => Ok(()),
        false => Err(unsupported(
            name,
            &format!("can only be {}", allowed.replace(' ', " or ")),
        )),
    }
}

/// Refuses what libpq refuses, where the driver would connect in clear text.
fn check_protection(all: &BTreeMap<String, String>) -> Result<(), Error> {
    let value = |name: &str| all.get(name).map(String::as_str);
    if let Some(name) = ["sslmode", "channel_binding"]
        .into_iter()
        .find(|name| value(name) == Some(""))
    {
        return Err(unsupported(name, "is empty"));
    }
    let default = if value("sslrootcert") == Some("system") {
        "verify-full"
    } else {
        "prefer"
    };
    match (value("sslnegotiation"), value("sslmode").unwrap_or(default)) {
        (Some("direct"), "disable" | "allow" | "prefer") => Err(unsupported(
            "sslnegotiation",
            "can be direct only with sslmode=require or a stricter one",
        )),
        _ => Ok(()),
    }
}

fn check_hosts(config: &Config, written: &str) -> Result<(), Error> {
    let (names, addresses) = (config.get_hosts().len(), config.get_hostaddrs().len());
    let ports = config.get_ports().len();
    if names > 0 && addresses > 0 && names != addresses {
        return Err(unsupported("hostaddr", "needs one entry for each host"));
    }
    if ports > 1 && ports != names.max(addresses) {
        return Err(unsupported("port", "needs one entry, or one for each host"));
    }
    // For an empty host, libpq uses a socket directory that depends on how it was built.
    match names > 0
        && addresses == 0
        && written
            .split(',')
            .any(|one| one.is_empty() || one.starts_with('@'))
    {
        true => Err(unsupported(
            "host",
            "needs a name, an IP address or a directory in each entry",
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use tokio_postgres::config::Host;

    use super::*;

    /// The hosts, the ports, the user, the password, the database, the TLS mode and the channel binding, or the error.
    fn meaning(address: &str, variables: &str) -> String {
        let set = || variables.split(' ').filter_map(|one| one.split_once('='));
        let variable = |name: &str| set().find(|one| one.0 == name).map(|one| one.1.to_owned());
        let (own, config) = match Parameters::read(address, variable) {
            Ok(read) => read,
            Err(error) => return error.to_string(),
        };
        let host = |host: &Host| match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(path) => path.display().to_string(),
        };
        format!(
            "{} {:?} {}:{} {} {} {:?}",
            Vec::from_iter(config.get_hosts().iter().map(host)).join(","),
            config.get_ports(),
            config.get_user().unwrap(),
            String::from_utf8_lossy(config.get_password().unwrap_or_default()),
            config.get_dbname().unwrap_or("-"),
            own.get("sslmode").unwrap_or("-"),
            config.get_channel_binding(),
        )
    }

    #[test]
    fn an_address_means_what_it_means_to_libpq_or_is_refused() {
        let cases = r"
            postgres://u:p@a:1/d?host=/run&port=2 | | /run [2] u:p d -
            postgres://u@a:1/d?port=2 | | a [2] u: d
            postgres://u@/d?host=/x,/y&port=1,2 | | /x,/y [1, 2] u: d
            postgres://u@a,[::1]:2,%2Frun/d | PGPORT=9 | a,::1,/run [5432, 2, 5432] u: d
            postgres://u@a/d?user=v&dbname=e&password=%27%5C | PGPORT=9 | a [9] v:'\ e
            postgres://a/d?user=v@server | | a [] v@server: d
            postgres://a:1/d?password=p@ss | PGUSER=v | a [1] v:p@ss d
            postgres:// | PGHOST=a PGUSER=v PGDATABASE=e | a [] v: e
            postgres://u:p/w@a/d | PGHOST=b PGUSER=v PGDATABASE=e | a [] u:p/w d
            host=a host=b user = 'u \' v' | PGPORT=9 | b [9] u ' v: -
            postgres://u@a/d?ssl=true | PGSSLMODE=prefer | d require
            postgres://u@a/d?sslmode=disable&ssl=true | | d require
            postgres://u@a/d?ssl=true&sslmode=verify-full | | d verify-full
            postgres://u@a/d | PGREQUIRESSL=1 | d require
            postgres://u@a/d | PGREQUIRESSL=1 PGSSLMODE=allow | d allow
            postgres://u@a/d | PGCHANNELBINDING=require | d - Require
            postgres://u@a/d?channel_binding=disable | PGCHANNELBINDING=require | d - Disable
            postgres://u@a/d | PGGSSENCMODE=require | gssencmode (or PGGSSENCMODE) can only be
            postgres://u@a/d | PGSERVICE=s | service (or PGSERVICE) cannot be used
            postgres://u@a/d?service= | PGSERVICE=s | a [] u: d
            postgres://u@a/d | PGREQUIREAUTH=scram-sha-256 | PGREQUIREAUTH
            postgres://u@a/d | PGSSLCRL=f | PGSSLCRL
            postgres://u@a/d | PGSSLMINPROTOCOLVERSION=TLSv1.3 | PGSSLMINPROTOCOLVERSION
            postgres://u@a,b,c/d?port=1,2 | | one for each host
            postgres://u@a/d?host=b, | | in each entry
            postgres://u@a,b/d?hostaddr=127.0.0.1 | | one entry for each host
            postgres://u@a/d?sslmode= | PGSSLMODE=require | is empty
            postgres://u@a/d?channel_binding= | PGCHANNELBINDING=require | is empty
            postgres://u@a/d | PGSSLNEGOTIATION=direct | sslmode=require
            postgres://u:1/w@a | | %2F
            postgres://u@a/d?x%3D1%20host=b | | cannot be used";
        for case in cases.lines().skip(1) {
            let [address, variables, expected] = Vec::from_iter(case.split('|').map(str::trim))[..] else {
                panic!("{case}");
            };
            let found = meaning(address, variables);
            assert!(found.contains(expected), "{case}: {found}");
        }
    }
}
