//! Parses the TLS options, and checks that a server may listen on its addresses.

use std::net::SocketAddr;
use std::path::PathBuf;

use covenant_net::{Credentials, Files, Gate, Role};

use crate::exit::Failure;
use crate::parse::option;

// Options of every command. They are read once, into the credentials of the process.
#[derive(clap::Args)]
#[command(next_help_heading = "TLS")]
pub(crate) struct TlsArgs {
    /// A directory from `covenant pki issue`. It contains ca.crt, and either tls.crt with tls.key or a token. Also
    /// COVENANT_TLS_DIR.
    #[arg(long, value_name = "DIR", global = true)]
    tls_dir: Option<PathBuf>,
    /// The trusted authorities, instead of DIR/ca.crt. Also COVENANT_TLS_CA.
    #[arg(long, value_name = "FILE", global = true)]
    tls_ca: Option<PathBuf>,
    /// This process's certificate, instead of DIR/tls.crt. Also COVENANT_TLS_CERT.
    #[arg(long, value_name = "FILE", global = true)]
    tls_cert: Option<PathBuf>,
    /// This process's private key, instead of DIR/tls.key. Also COVENANT_TLS_KEY.
    #[arg(long, value_name = "FILE", global = true)]
    tls_key: Option<PathBuf>,
    /// Hashes of tokens and revoked certificates, instead of DIR/access. Also COVENANT_ACCESS_FILE.
    #[arg(long, value_name = "FILE", global = true)]
    access_file: Option<PathBuf>,
    /// A bearer token, instead of DIR/token. Also COVENANT_TOKEN_FILE, or the token itself in COVENANT_TOKEN.
    #[arg(long, value_name = "FILE", global = true)]
    token_file: Option<PathBuf>,
}

impl TlsArgs {
    pub(crate) fn install(self) {
        let mut files = Files::from_env();
        files.dir = self.tls_dir.or(files.dir);
        files.ca = self.tls_ca.or(files.ca);
        files.cert = self.tls_cert.or(files.cert);
        files.key = self.tls_key.or(files.key);
        files.access = self.access_file.or(files.access);
        files.token = self.token_file.or(files.token);
        Credentials::set_process_files(files);
    }
}

/// The TLS paths given as flags, each with its configuration key.
pub(crate) fn flags() -> Vec<(&'static str, String)> {
    let paths = |of: Files| [of.dir, of.ca, of.cert, of.key, of.access, of.token];
    let keys = [
        "tls_dir",
        "tls_ca",
        "tls_cert",
        "tls_key",
        "access_file",
        "token_file",
    ];
    let both = paths(Credentials::process_files().clone())
        .into_iter()
        .zip(paths(Files::from_env()));
    let given = keys
        .into_iter()
        .zip(both)
        .filter(|(_, (used, variable))| used != variable);
    given
        .filter_map(|(key, (used, _))| Some((key, used?.display().to_string())))
        .collect()
}

/// The TLS flags, formatted for a suggested command.
pub(crate) fn to_options() -> String {
    let repeat =
        |(key, path): (&str, String)| format!(" {}", option(&format!("--{}", key.replace('_', "-")), &path));
    flags().into_iter().map(repeat).collect()
}

/// A warning if TLS flags were given and `url` is clear text.
pub(crate) fn unused_for(url: &str) -> Option<String> {
    let (url, flags) = (covenant_kit::secrets::mask(url), to_options());
    (url.to_ascii_lowercase().starts_with("http://") && !flags.is_empty())
        .then(|| format!("{url} uses clear text, so these flags are ignored:{flags}; for TLS write https://"))
}

// `--insecure` for every server except the coordinator, where it is a configuration key.
#[derive(clap::Args, Clone, Copy)]
pub(crate) struct InsecureArgs {
    /// Accept clear-text connections from anybody. Use it to listen on an address other than loopback without TLS, or
    /// alongside TLS while clients migrate.
    #[arg(long, env = "COVENANT_INSECURE", help_heading = "TLS")]
    insecure: bool,
}

impl InsecureArgs {
    /// The gate for these addresses, with the credentials of the process.
    pub(crate) fn gate(self, addresses: &[Option<SocketAddr>]) -> Result<Gate, Failure> {
        checked(Gate::new(Credentials::of_process()?, self.insecure)?, addresses)
    }
}

/// The gate that a coordinator's configuration describes.
pub(crate) fn coordinator_gate(config: &covenant_coordinator::Config) -> Result<Gate, Failure> {
    let credentials = Credentials::load(&config.tls_files())?;
    if let Some(own) = credentials
        .certificate()
        .filter(|own| own.is_other_than(Role::Coordinator))
    {
        let why = format!(
            "the certificate is that of {own}, so participants would refuse this server; give --tls-dir with a directory \
             from `covenant pki issue coordinator NAME`"
        );
        return Err(Failure::usage("TLS_FILES", why));
    }
    let addresses = [Some(config.listen), config.metrics_address().ok().flatten()];
    checked(Gate::new(credentials, config.insecure)?, &addresses)
}

fn checked(gate: Gate, addresses: &[Option<SocketAddr>]) -> Result<Gate, Failure> {
    for address in addresses.iter().flatten() {
        gate.check_address(*address)
            .map_err(|denied| Failure::usage(denied.code, denied.message))?;
    }
    Ok(gate)
}
