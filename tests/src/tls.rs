//! Makes credentials with `covenant pki`, and connects with them.
//!
//! ```text
//! let cluster = Plan::new()?.with_tls()?.start().await?;
//! cluster.exits(0, "status").await?;                                      // as the operator `admin`
//! let viewer = cluster.pki().issue("viewer vera --token")?;
//! cluster.covenant("tx list").tls(&viewer).exits(0).await?;
//! ```

use std::path::{Path, PathBuf};

use anyhow::Result;
use covenant_client::Link;
use covenant_net::{Credentials, Files};

use crate::metrics::Page;
use crate::{Cmd, Ran, covenant, program};

/// The directory of a private authority.
pub struct Pki(pub PathBuf);

impl Pki {
    /// Runs `covenant pki` with these words; it must succeed.
    pub fn run(&self, line: &str) -> Result<Ran> {
        covenant("pki --dir").arg(&self.0).words(line).output()
    }

    /// Issues credentials for `ROLE NAME [FLAGS]`, and returns their directory.
    pub fn issue(&self, line: &str) -> Result<PathBuf> {
        self.run(&format!("issue {line}"))?;
        Ok(self.of(line))
    }

    /// The credentials directory of `ROLE NAME`.
    pub fn of(&self, line: &str) -> PathBuf {
        self.0.join(Vec::from_iter(line.split(' ').take(2)).join("-"))
    }
}

impl Cmd {
    /// Gives it the credentials in this directory.
    pub fn tls(self, directory: &Path) -> Self {
        self.env("COVENANT_TLS_DIR", directory)
    }
}

/// A link with the credentials in this directory.
pub fn link(url: &str, directory: &Path) -> Result<Link> {
    let credentials = Credentials::load(&Files::in_dir(directory))?;
    Ok(Link::with_credentials(url, &credentials)?)
}

/// Fetches a page with curl, which presents the certificate or token in this directory, if there is one.
pub async fn page(url: &str, directory: &Path, flags: &str) -> Result<Page> {
    let mut curl = program("curl -sS --noproxy * --cacert ca.crt -w %{http_code}").dir(directory);
    if directory.join("tls.crt").exists() {
        curl = curl.words("--cert tls.crt --key tls.key");
    }
    if let Ok(token) = std::fs::read_to_string(directory.join("token")) {
        curl = curl.arg("--oauth2-bearer").arg(token.trim());
    }
    let mut text = curl.words(flags).arg(url).exits(0).await?.stdout;
    let status = text.split_off(text.len() - "200\n".len()).trim().parse()?;
    Ok(Page { status, text })
}
