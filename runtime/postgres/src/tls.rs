//! Connects with or without TLS, as libpq's `sslmode`, `sslrootcert`, `sslcert` and `sslkey` say.

use std::error::Error as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use covenant_net::external::{Settings, Trust};
use futures_util::FutureExt;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Config, NoTls, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::parameters::Parameters;
use crate::{Connection, Error, error};

const MODES: [&str; 6] = [
    "disable",
    "allow",
    "prefer",
    "require",
    "verify-ca",
    "verify-full",
];

/// How long a dropped connection stays open if a statement is still running on it.
const GOODBYE_TIME: Duration = Duration::from_millis(50);

pub(crate) struct Tls(pub(crate) Parameters, pub(crate) CancelledWaits);

/// Counts the warnings of all connections that a commit's wait for a synchronous standby was cancelled.
type CancelledWaits = Arc<AtomicU64>;

impl Tls {
    pub(crate) fn new(parameters: Parameters) -> Result<Self, Error> {
        let tls = Self(parameters, Arc::default());
        let modes = if tls.trusts_system() {
            &["verify-full"][..]
        } else {
            &MODES
        };
        if !modes.contains(&tls.mode()) {
            let (mode, modes) = (tls.mode(), modes.join(", "));
            return Err(Error::Tls(format!(
                "sslmode (or PGSSLMODE) is {mode:?}; with this sslrootcert give one of: {modes}"
            )));
        }
        Ok(tls)
    }

    fn trusts_system(&self) -> bool {
        self.0.get("sslrootcert").is_some_and(|name| name == "system")
    }

    pub(crate) fn mode(&self) -> &str {
        let default = if self.trusts_system() {
            "verify-full"
        } else {
            "prefer"
        };
        self.0.get("sslmode").unwrap_or(default)
    }

    /// The file that the key names, or else libpq's default file if it exists.
    fn file(&self, key: &str, default: &str) -> Option<PathBuf> {
        let default =
            || Some(std::env::home_dir()?.join(".postgresql").join(default)).filter(|path| path.exists());
        self.0.get(key).map(PathBuf::from).or_else(default)
    }

    fn load(&self) -> Result<MakeRustlsConnect, String> {
        let trust = match self.file("sslrootcert", "root.crt") {
            _ if self.trusts_system() => Trust::System,
            Some(_) if self.file("sslcrl", "root.crl").is_some() => {
                return Err("libpq would check ~/.postgresql/root.crl, and Covenant cannot; use another home directory".into());
            }
            Some(path) => Trust::File(path),
            None if self.mode().starts_with("verify") => {
                return Err(
                    "the server cannot be verified; give sslrootcert=FILE or sslrootcert=system".into(),
                );
            }
            None => Trust::Any,
        };
        let settings = Settings {
            trust,
            checks_host: self.mode() == "verify-full",
            certificate: self.file("sslcert", "postgresql.crt"),
            key: self.file("sslkey", "postgresql.key"),
        };
        settings.load("postgresql").map(MakeRustlsConnect::new)
    }

    /// Logs in at one host. The files are read each time.
    pub(crate) async fn log_in(&self, mut config: Config) -> Result<Connection, Error> {
        let advice = self.0.fill_in_password(&mut config);
        if let ([], &[ip]) = (config.get_hosts(), config.get_hostaddrs()) {
            // The driver starts no handshake without a name.
            config.host(ip.to_string());
        }
        let is_socket = matches!(
            (config.get_hosts(), config.get_hostaddrs()),
            ([Host::Unix(_)], [])
        );
        let (first, second) = match self.mode() {
            mode if is_socket || mode == "disable" => (SslMode::Disable, None),
            "allow" => (SslMode::Disable, Some(SslMode::Prefer)),
            "prefer" => (SslMode::Prefer, Some(SslMode::Disable)),
            _ => (SslMode::Require, None),
        };
        let (error, second) = match (self.attempt(config.ssl_mode(first), &advice).await, second) {
            (Err(error), Some(second)) if !error.to_string().contains("error connecting to server") => {
                (error, second)
            }
            (result, _) => return result,
        };
        match self.attempt(config.ssl_mode(second), &advice).await {
            // The server allows only the first mode, so the first error is more useful.
            Err(Error::NotAllowed { said, .. }) if said.contains("pg_hba.conf") => Err(error),
            Ok(connection) if matches!(error, Error::Tls(_)) => {
                tracing::warn!("{error}; connected in clear text, which sslmode=prefer allows");
                Ok(connection)
            }
            result => result,
        }
    }

    async fn attempt(&self, config: &Config, advice: &str) -> Result<Connection, Error> {
        let opened = match config.get_ssl_mode() {
            SslMode::Disable => open(config, NoTls, self.1.clone()).await,
            _ => open(config, self.load().map_err(Error::Tls)?, self.1.clone()).await,
        };
        opened
            .map_err(|error| explain(&error).unwrap_or_else(|| error::refused(config, error, advice.into())))
    }
}

async fn open<T>(
    config: &Config,
    tls: T,
    cancelled: CancelledWaits,
) -> Result<Connection, tokio_postgres::Error>
where
    T: MakeTlsConnect<Socket, Stream: Send + 'static>,
{
    let (client, mut socket) = config.connect(tls).await?;
    let serve = async move {
        while let Some(message) = std::future::poll_fn(|context| socket.poll_message(context)).await {
            match message {
                // The warning has no code of its own, and its text may be translated.
                Ok(AsyncMessage::Notice(notice)) if notice.routine() == Some("SyncRepWaitForLSN") => {
                    cancelled.fetch_add(1, Ordering::SeqCst);
                }
                Ok(_) => {}
                Err(error) => return tracing::warn!(error = %Error::from(error), "a connection ended"),
            }
        }
    };
    // A dropped `Connection` aborts its task at once. That is a stand-in, so that the real one can say goodbye, or the
    // server would count the session as abandoned.
    let (in_use, dropped) = tokio::sync::oneshot::channel::<()>();
    tokio::spawn(async move {
        tokio::select! {
            () = serve => {}
            () = dropped.then(|_| tokio::time::sleep(GOODBYE_TIME)) => {}
        }
    });
    let stand_in = tokio::spawn(std::future::pending().map(move |()| drop(in_use)));
    Ok(Connection::new(client, stand_in))
}

/// Explains a failed TLS handshake; `None` for any other error.
fn explain(error: &tokio_postgres::Error) -> Option<Error> {
    let cause = error.source()?;
    let inner = cause.downcast_ref().and_then(std::io::Error::get_ref);
    let way = match inner.and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "the server needs a valid X.509 version 3 certificate for this host, from an authority in sslrootcert"
        }
        Some(_) => "check sslcert, sslkey and the server's log",
        None if cause.to_string().contains("not support TLS") => "set ssl = on there, or change sslmode",
        None if cause.to_string().contains("channel binding") => {
            "channel_binding (or PGCHANNELBINDING) is require, so the login needs TLS and a SCRAM password"
        }
        None if error.as_db_error()?.message().contains("certificate") => {
            "give the user's sslcert and sslkey"
        }
        None => return None,
    };
    Some(Error::Tls(format!("{cause}; {way}")))
}
