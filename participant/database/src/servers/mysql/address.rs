//! Reads a `mysql://` URL, and connects to it. The TLS parameters have the names of the `mysql` client's options.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use covenant_net::Secret;
use mysql_async::prelude::Queryable;
use mysql_async::{ClientIdentity, Conn, DriverError, OptsBuilder, SslOpts};
use percent_encoding::percent_decode_str;
use url::Url;

use super::Link;
use crate::Error;

const FORM: &str = "give mysql://USER@HOST:PORT/DATABASE, and write special characters of a password with %, such as %40 for @";

const PARAMETERS: [&str; 7] = [
    "durable-storage",
    "password-file",
    "socket",
    "ssl-ca",
    "ssl-cert",
    "ssl-key",
    "ssl-mode",
];

/// Each statement must commit by itself, see everything that was committed before it, and mean the same on every server.
/// A wait for a lock must be short, because its holder may be waiting for a prepared branch.
const SESSION: &str = "SET SESSION sql_mode = 'NO_ENGINE_SUBSTITUTION', SESSION autocommit = 1, SESSION completion_type = 0, \
    SESSION innodb_lock_wait_timeout = 2, SESSION lock_wait_timeout = 2, SESSION sql_safe_updates = 0, SESSION sql_big_selects = 1, \
    SESSION sql_select_limit = 18446744073709551615; SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";

/// The driver skips the check of the host's name only if the text of its error has this word, which rustls no longer writes.
/// But that text quotes the name that was expected, and the name is checked after the chain.
const ANY_NAME: &str = "NotValidForName";

pub(crate) struct Address {
    options: OptsBuilder,
    /// The parameters of the URL.
    given: BTreeMap<String, String>,
    password: Secret<String>,
    /// With `ssl-mode=PREFERRED`: a server without TLS is accepted.
    allows_clear_text: bool,
    /// Whether the server had no TLS at the last login. It counts and logs every vain attempt as an aborted connection.
    lacks_tls: AtomicBool,
    /// The operator has declared that the storage keeps commits by other means than the server's flushes.
    pub(crate) is_durable: bool,
}

fn unusable(why: impl std::fmt::Display) -> Error {
    Error::Address(format!("the address of MySQL or MariaDB cannot be used: {why}"))
}

impl Address {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let url = Url::parse(text).map_err(|why| unusable(format!("{why}; {FORM}")))?;
        let decode = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let database = decode(url.path().trim_start_matches('/'));
        // An unescaped '/', '?' or '#' ends a password early. The rest of it must not reach DNS or a message.
        let is_cut = url.fragment().is_some() || (url.username().is_empty() && text.contains('@'));
        let host = url
            .host_str()
            .filter(|_| !is_cut && !database.is_empty() && !url.username().is_empty());
        let host =
            host.ok_or_else(|| unusable(format!("it lacks the user, the host or the database; {FORM}")))?;
        let given: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
        // Applications' URLs often name the character set that the agent uses anyway.
        let is_known =
            |key: &str, value: &str| PARAMETERS.contains(&key) || (key, value) == ("charset", "utf8mb4");
        // Only the first is named. If that is `password`, the next may be the rest of its value.
        if let Some((unknown, _)) = url.query_pairs().find(|(key, value)| !is_known(key, value)) {
            let known = PARAMETERS.join(", ");
            return Err(unusable(format!(
                "it has the parameter {unknown:?}; the known ones are {known}"
            )));
        }
        let password = match given.get("password-file") {
            Some(path) => Secret::from_first_line(Path::new(path))
                .map_err(|why| unusable(format!("password-file names {why}")))?,
            None => Secret::fixed(decode(url.password().unwrap_or_default())),
        };
        let (tls, allows_clear_text) = tls(&given)?;
        let is_durable = match given.get("durable-storage").map(String::as_str) {
            None | Some("false") => false,
            Some("true") => true,
            Some(other) => {
                return Err(unusable(format!(
                    "durable-storage is {other:?}; give true or false"
                )));
            }
        };
        let options = OptsBuilder::default()
            .ip_or_hostname(host.trim_matches(['[', ']']))
            .tcp_port(url.port().unwrap_or(3306))
            .user(Some(decode(url.username())))
            .db_name(Some(database))
            .socket(given.get("socket"))
            // Otherwise the driver would change to whatever socket path a server on loopback names.
            .prefer_socket(false)
            .tcp_keepalive(Some(Duration::from_secs(5)))
            .ssl_opts(tls.filter(|_| !given.contains_key("socket")))
            // Tokens of clouds, PAM and LDAP need this. It sends the password as it is, so the way must be encrypted or local.
            .enable_cleartext_plugin(!allows_clear_text || given.contains_key("socket"))
            .init(vec![SESSION]);
        Ok(Self {
            options,
            given,
            password,
            allows_clear_text,
            lacks_tls: AtomicBool::new(false),
            is_durable,
        })
    }

    /// A text that is the same for all addresses of one host and port, or of one socket.
    pub(crate) fn host(&self) -> String {
        let options = mysql_async::Opts::from(self.options.clone());
        format!(
            "{:?}",
            (options.ip_or_hostname(), options.tcp_port(), options.socket())
        )
    }

    /// Adds the options and the password with which a client program connects as the agent does. `more` come before the
    /// database's name.
    pub(crate) fn address_program(
        &self,
        command: &mut std::process::Command,
        is_mariadb: bool,
        more: &[&str],
    ) {
        let options = mysql_async::Opts::from(self.options.clone());
        let mode = tls_mode(&self.given);
        // An option file could name another server, or leave tables out. MySQL reads ~/.mylogin.cnf even without defaults.
        command
            .arg("--no-defaults")
            .env("MYSQL_TEST_LOGIN_FILE", "/dev/null/none")
            .env("MYSQL_PWD", &*self.password.current());
        let mut set = |name: &str, value: &str| {
            command.arg(format!("--{name}={value}"));
        };
        set("user", options.user().unwrap_or_default());
        let mode = if let Some(socket) = options.socket() {
            set("host", "localhost");
            set("protocol", "socket");
            set("socket", socket);
            "DISABLED"
        } else {
            set("host", options.ip_or_hostname());
            set("protocol", "tcp");
            set("port", &options.tcp_port().to_string());
            &mode
        };
        for name in ["ssl-ca", "ssl-cert", "ssl-key"] {
            self.given
                .get(name)
                .filter(|_| mode != "DISABLED")
                .inspect(|path| set(name, path));
        }
        let flag = |is_on| if is_on { "1" } else { "0" };
        if is_mariadb {
            // These programs fall back to clear text unless they verify the server.
            set(
                "ssl-verify-server-cert",
                flag(!matches!(mode, "DISABLED" | "PREFERRED")),
            );
            set("ssl", flag(mode != "DISABLED"));
        } else {
            if mode == "VERIFY_IDENTITY" && !self.given.contains_key("ssl-ca") {
                set("ssl-capath", "/etc/ssl/certs");
            }
            set("ssl-mode", mode);
            set("get-server-public-key", "1");
            set("enable-cleartext-plugin", flag(options.enable_cleartext_plugin()));
        }
        command
            .args(more)
            .args(["--", options.db_name().unwrap_or_default()]);
    }

    async fn log_in(&self) -> mysql_async::Result<Link> {
        let password = self.password.current().to_string();
        let options = self.options.clone().pass(Some(password));
        let in_clear_text = async || Conn::new(options.clone().ssl_opts(None)).await.map(Link::new);
        if self.lacks_tls.load(Ordering::Relaxed) {
            // After a failure or a restart, the server may offer TLS or demand it.
            let still_lacks = async {
                let mut link = in_clear_text().await?;
                let offer = "SHOW GLOBAL VARIABLES WHERE Variable_name = 'have_ssl' AND Value = 'YES'";
                let offered: Option<mysql_async::Row> = link.query_first(offer).await?;
                Ok(offered.is_none().then_some(link))
            };
            let result = still_lacks.await;
            self.lacks_tls
                .store(matches!(result, Ok(Some(_))), Ordering::Relaxed);
            if let Some(result) = result.transpose() {
                return result;
            }
        }
        match Conn::new(options.clone()).await {
            Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer))
                if self.allows_clear_text =>
            {
                self.lacks_tls.store(true, Ordering::Relaxed);
                in_clear_text().await
            }
            connected => connected.map(Link::new),
        }
    }

    pub(crate) async fn connect(&self) -> Result<Link, Error> {
        let connected = Box::pin(self.log_in()).await;
        connected.map_err(|error| {
            let way = match super::code(&error) {
                None if matches!(error, mysql_async::Error::Driver(DriverError::CleartextPluginDisabled)) => {
                    "; this login sends its password in clear text, so give ssl-ca, or ssl-mode=REQUIRED or stricter"
                }
                Some(1045) => "; correct the user or the password. If both are right, an anonymous user may match first: create the user for this very host",
                Some(1044 | 1049) => "; create the database, and grant the user its privileges on it",
                _ => "",
            };
            Error::Unavailable(format!("{}{way}", Error::from(error)))
        })
    }
}

fn tls_mode(given: &BTreeMap<String, String>) -> String {
    let default = if given.contains_key("ssl-ca") {
        "VERIFY_IDENTITY"
    } else {
        "PREFERRED"
    };
    given
        .get("ssl-mode")
        .map_or(default.into(), |mode| mode.to_ascii_uppercase())
}

/// The TLS settings, and whether a server without TLS is accepted.
fn tls(given: &BTreeMap<String, String>) -> Result<(Option<SslOpts>, bool), Error> {
    let file = |key: &str| match given.get(key) {
        Some(path) => match std::fs::File::open(path) {
            Ok(_) => Ok(Some(PathBuf::from(path))),
            Err(why) => Err(unusable(format!(
                "{key} names {path}, which cannot be read: {why}"
            ))),
        },
        None => Ok(None),
    };
    let identity = match (file("ssl-cert")?, file("ssl-key")?) {
        (Some(certificate), Some(key)) => Some(ClientIdentity::new(certificate.into(), key.into())),
        (None, None) => None,
        _ => return Err(unusable("give both ssl-cert and ssl-key, or neither")),
    };
    let (tls, authority) = (SslOpts::default().with_client_identity(identity), file("ssl-ca")?);
    let mode = tls_mode(given);
    match (&*mode, authority) {
        ("DISABLED", None) => Ok((None, true)),
        ("PREFERRED" | "REQUIRED", None) => Ok((
            Some(tls.with_danger_accept_invalid_certs(true)),
            mode == "PREFERRED",
        )),
        ("VERIFY_IDENTITY", None) => Ok((Some(tls), false)),
        ("VERIFY_CA" | "VERIFY_IDENTITY", Some(authority)) => {
            let tls = tls
                .with_root_certs(vec![authority.into()])
                .with_disable_built_in_roots(true)
                .with_danger_skip_domain_validation(mode == "VERIFY_CA")
                .with_danger_tls_hostname_override((mode == "VERIFY_CA").then_some(ANY_NAME));
            Ok((Some(tls), false))
        }
        ("VERIFY_CA", None) => Err(unusable(
            "ssl-mode is VERIFY_CA, which needs the authority's certificate; add ssl-ca=FILE",
        )),
        _ => Err(unusable(format!(
            "ssl-mode is {mode:?}; give DISABLED, PREFERRED, REQUIRED or VERIFY_IDENTITY, and with ssl-ca only VERIFY_CA or VERIFY_IDENTITY"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_address_is_explained_and_never_shows_the_password() {
        for (url, said) in [
            ("mysql://u:s3cret@h", "lacks the user, the host or the database"),
            ("mysql://h/d", "lacks the user"),
            ("mysql://u:12/s3cret@h/d", "%40"),
            ("mysql://u:12/a?s3cret@h/d", "%40"),
            ("mysql://u:a#s3cret@h/d", "%40"),
            ("mysql://u@h/d?password=a&0s3cret", "password-file"),
            ("mysql://u:s3cret@h:99999/d", "port"),
            ("mysql://u:s3cret@h/d?sslmode=require", "ssl-mode"),
            ("mysql://u:s3cret@h/d?ssl-mode=verify_ca", "add ssl-ca"),
            ("mysql://u:s3cret@h/d?ssl-mode=always", "VERIFY_IDENTITY"),
            ("mysql://u:s3cret@h/d?charset=latin1", "charset"),
            ("mysql://u:s3cret@h/d?durable-storage=1", "true or false"),
            ("mysql://u:s3cret@h/d?ssl-ca=/no/such", "/no/such"),
            ("mysql://u@h/d?password-file=/no/such", "/no/such"),
        ] {
            let error = Address::parse(url).err().expect(url).to_string();
            assert!(
                error.contains(said) && !error.contains("s3cret"),
                "{url}: {error}"
            );
        }
        let address = Address::parse("mariadb://u%40x:p%40ss@[::1]:3307/shop?charset=utf8mb4").unwrap();
        let options = mysql_async::Opts::from(address.options);
        let found = (
            options.user(),
            options.ip_or_hostname(),
            options.tcp_port(),
            options.db_name(),
        );
        assert_eq!(found, (Some("u@x"), "::1", 3307, Some("shop")));
        assert_eq!(*address.password.current(), "p@ss");
    }
}
