//! Finds and reads a process's certificates, key, access file and token.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use covenant_base::text_file;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tonic::metadata::AsciiMetadataValue;

use crate::Certificate;
use crate::access::Access;
use crate::limits::MAX_FILE_BYTES;
use crate::tls::{PROVIDER, in_words};
use crate::verify::{Authorities, Own};

/// Where a process's credentials are. The default is none: clear text only.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Files {
    /// A directory with `ca.crt`, and any of `tls.crt`, `tls.key`, `access` and `token`. Each other field overrides one of them.
    pub dir: Option<PathBuf>,
    /// The trusted authorities, in PEM.
    pub ca: Option<PathBuf>,
    /// The process's certificate, followed by any intermediate ones, in PEM.
    pub cert: Option<PathBuf>,
    /// Its private key, in PEM without a passphrase.
    pub key: Option<PathBuf>,
    /// Hashes of tokens, and revoked certificates.
    pub access: Option<PathBuf>,
    /// A bearer token for the process's calls.
    pub token: Option<PathBuf>,
}

/// An error that says which credentials file is unusable, why, and how to fix it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct FilesError(pub(crate) String);

fn bad(path: &Path, why: impl Display) -> FilesError {
    FilesError(format!("{}: {why}", path.display()))
}

/// A file's inode, length and ctime. They change when it is written, replaced or made readable.
pub(crate) type Stamp = Option<(u64, u64, i64, i64)>;

impl Files {
    /// The files of a directory that `covenant pki issue` or Kubernetes wrote.
    pub fn in_dir(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: Some(dir.into()),
            ..Self::default()
        }
    }

    /// The files named by `COVENANT_TLS_DIR`, `_TLS_CA`, `_TLS_CERT`, `_TLS_KEY`, `_ACCESS_FILE` and `_TOKEN_FILE`.
    #[must_use]
    pub fn from_env() -> Self {
        let path = |name: &str| {
            let value = std::env::var_os(format!("covenant_{name}").to_uppercase());
            value.filter(|value| !value.is_empty()).map(PathBuf::from)
        };
        Self {
            dir: path("tls_dir"),
            ca: path("tls_ca"),
            cert: path("tls_cert"),
            key: path("tls_key"),
            access: path("access_file"),
            token: path("token_file"),
        }
    }

    fn required(&self, given: &Option<PathBuf>, name: &str) -> Option<PathBuf> {
        given.clone().or_else(|| Some(self.dir.as_ref()?.join(name)))
    }

    /// The path of an optional file. `None` if the file is missing, was not named explicitly, and `was_there` is false.
    fn optional(&self, given: &Option<PathBuf>, name: &str, was_there: bool) -> Option<PathBuf> {
        let counts = |path: &PathBuf| given.is_some() || was_there || path.try_exists().unwrap_or(true);
        self.required(given, name).filter(counts)
    }

    pub(crate) fn stamps(&self) -> [Stamp; 5] {
        let files = [
            (&self.ca, "ca.crt"),
            (&self.cert, "tls.crt"),
            (&self.key, "tls.key"),
            (&self.access, "access"),
            (&self.token, "token"),
        ];
        files.map(|(given, name)| {
            let found = self.required(given, name)?.metadata().ok()?;
            Some((found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
        })
    }

    pub(crate) fn authorities(&self) -> Result<Option<Arc<Authorities>>, FilesError> {
        let Some(path) = self.required(&self.ca, "ca.crt") else {
            if self.cert.is_some() || self.key.is_some() || self.access.is_some() {
                return Err(FilesError(
                    "no authority is named; give --tls-ca FILE or --tls-dir DIR".to_owned(),
                ));
            }
            return Ok(None);
        };
        let (roots, certificates) = certificates(&path)?;
        let authorities = Authorities::new(roots, certificates).map_err(|why| bad(&path, why))?;
        Ok(Some(Arc::new(authorities)))
    }

    pub(crate) fn own(&self, was_there: bool) -> Result<Option<Arc<Own>>, FilesError> {
        let wanted = was_there || self.optional(&self.key, "tls.key", false).is_some();
        let paths = (
            self.optional(&self.cert, "tls.crt", wanted),
            self.required(&self.key, "tls.key"),
        );
        let (cert, key) = match paths {
            (Some(cert), Some(key)) => (cert, key),
            (None, _) if !wanted => return Ok(None),
            _ => {
                return Err(FilesError(
                    "give both --tls-cert and --tls-key, or --tls-dir".to_owned(),
                ));
            }
        };
        let (chain, certificates) = certificates(&cert)?;
        let text = read(&key)?;
        // The parser's error may quote the key.
        let secret = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
            bad(
                &key,
                "it has no complete private key in PEM without a passphrase; `openssl pkey` converts one",
            )
        })?;
        let pair = CertifiedKey::from_der(chain, secret, &PROVIDER).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => bad(
                &key,
                format!(
                    "it is not the key of the first certificate in {}; copy both files again",
                    cert.display()
                ),
            ),
            rustls::Error::InvalidCertificate(_) => bad(&cert, in_words(&error) + "; issue a new one"),
            other => bad(
                &key,
                format!(
                    "{other}; use X.509 version 3 with P-256, P-384, Ed25519 or RSA of 2048 to 4096 bits"
                ),
            ),
        })?;
        Ok(Some(Arc::new(Own::new(pair, certificates))))
    }

    pub(crate) fn read_access(&self, was_there: bool, access: &mut Access) -> Result<(), FilesError> {
        let Some(path) = self.optional(&self.access, "access", was_there) else {
            return Ok(());
        };
        access.has_file = true;
        access.read(&read(&path)?).map_err(|why| bad(&path, why))
    }

    pub(crate) fn token(&self) -> Result<Option<AsciiMetadataValue>, FilesError> {
        let path = self.optional(&self.token, "token", false);
        path.map(|path| bearer(&read(&path)?).map_err(|why| bad(&path, why)))
            .transpose()
    }
}

/// The value of the header `authorization` for a token.
pub(crate) fn bearer(token: &str) -> Result<AsciiMetadataValue, FilesError> {
    let token = token.trim();
    // RFC 6750, section 2.1.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/".contains(&byte);
    let is_word = (1..=1_024).contains(&token.len()) && token.trim_end_matches('=').bytes().all(is_allowed);
    let value = format!("Bearer {token}")
        .parse::<AsciiMetadataValue>()
        .ok()
        .filter(|_| is_word);
    let mut value = value.ok_or_else(|| {
        let way = "give it without quotes or a variable's name";
        FilesError(format!(
            "a token is one word of 1 to 1024 letters, digits or -._~+/; {way}"
        ))
    })?;
    value.set_sensitive(true);
    Ok(value)
}

/// Reads the certificates of a PEM file, which must have at least one.
fn certificates(path: &Path) -> Result<(Vec<CertificateDer<'static>>, Vec<Certificate>), FilesError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(read(path)?.as_bytes()).collect();
    let found = found.ok().filter(|found| !found.is_empty());
    let found = found.ok_or_else(|| {
        bad(
            path,
            "it has no certificate in PEM, or one is cut off. PEM has lines from -----BEGIN CERTIFICATE----- to \
             -----END CERTIFICATE-----; `openssl x509` and `openssl pkcs7 -print_certs` convert other forms",
        )
    })?;
    let parsed: Result<_, _> = found.iter().map(|der| Certificate::parse(der)).collect();
    Ok((
        found,
        parsed.map_err(|why| bad(path, format!("a certificate is corrupt ({why}); copy it again")))?,
    ))
}

/// Reads a text file, removing indentation and normalising line ends.
pub(crate) fn read(path: &Path) -> Result<String, FilesError> {
    let way = "check the path; certificates and keys must be PEM, and readable for this user";
    let text =
        text_file::read_ascii(path, MAX_FILE_BYTES).map_err(|why| bad(path, format!("{why}; {way}")))?;
    // Separate PEM files that were concatenated without a newline.
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(text_file::lines(&text)
        .flat_map(|(_, line)| [line, "\n"])
        .collect())
}
