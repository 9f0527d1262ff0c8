//! Reads the settings of the HTTP services that sagas may call, and opens their credentials.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use covenant_net::outbound::{Signer, cause, client_for, is_loopback};
use covenant_net::{Peer, Role, Secret};
use covenant_rules::Name;
use covenant_saga::KeyLengths;
use covenant_saga::http::{check_key, is_own_header};
use reqwest::header::{AUTHORIZATION, HeaderName, HeaderValue};
use reqwest::{Client, Identity, Url};
use serde::Deserialize;

use super::oauth::{self, Tokens};

const MAX_SERVICES: usize = 256;
const DEFAULT_MAX_REQUESTS: usize = 64;
const MAX_REQUESTS: usize = 1_024;

/// The settings of one HTTP service. docs/reference/http-steps.md describes the keys.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HttpService {
    /// The base URL. A step's path is appended to it.
    pub url: String,
    /// The names of the callers that may start sagas which use it, or `*` for all. Operators always may.
    #[serde(default)]
    pub callers: Vec<String>,
    /// A file with a token, which is sent as `Authorization: Bearer`.
    pub token_file: Option<PathBuf>,
    /// Headers with fixed values.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// Headers whose values are secrets, each with its file.
    #[serde(default)]
    pub header_files: BTreeMap<String, PathBuf>,
    /// A file with the secrets that sign each request.
    pub signing_secret_file: Option<PathBuf>,
    /// The certificate authorities to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// The client certificate, for mutual TLS.
    pub cert_file: Option<PathBuf>,
    /// The private key of the client certificate.
    pub key_file: Option<PathBuf>,
    /// Allows credentials in clear text to another machine.
    #[serde(default)]
    pub insecure: bool,
    /// How many requests may be under way at once; 64 by default, and at most 1,024.
    pub max_requests: Option<usize>,
    /// The header that takes the idempotency key, unless a step names one; `Idempotency-Key` by default.
    pub key_header: Option<String>,
    /// The most characters of that key, unless a step gives a limit. A longer key is replaced by its hash.
    pub key_length: Option<usize>,
    oauth: Option<oauth::Settings>,
}

/// The HTTP services that sagas may call, by name. Cheap to clone.
#[derive(Clone, Default)]
pub struct HttpServices(pub(super) BTreeMap<String, Arc<Service>>);

pub(super) struct Service {
    /// Without a slash at its end.
    pub(super) url: String,
    callers: Vec<String>,
    pub(super) client: Client,
    /// Opens a connection for each request. A server may close an idle one at the moment of a request, whose outcome
    /// would then be unknown.
    pub(super) fresh_client: Client,
    pub(super) headers: Vec<(HeaderName, Secret<HeaderValue>)>,
    pub(super) signer: Signer,
    pub(super) max_requests: usize,
    pub(super) key_header: Option<String>,
    key_length: Option<usize>,
    pub(super) tokens: Option<Tokens>,
}

impl HttpServices {
    /// Checks the settings and reads their files. A relative path begins at `directory`.
    ///
    /// # Errors
    /// A sentence that names the service and the key.
    pub fn open(services: BTreeMap<String, HttpService>, directory: &Path) -> Result<Self, String> {
        if services.len() > MAX_SERVICES {
            return Err(format!(
                "there are {} services; give at most {MAX_SERVICES}",
                services.len()
            ));
        }
        let open = |(name, settings): (String, HttpService)| {
            let named = Name::new(&name).map_err(|why| format!("its name: {why}"));
            match named.and_then(|_| settings.open(directory)) {
                Ok(service) => Ok((name, Arc::new(service))),
                Err(why) => Err(format!("the service {name:?}: {why}")),
            }
        };
        services.into_iter().map(open).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(crate) fn key_lengths(&self) -> KeyLengths {
        let limit = |(name, service): (&String, &Arc<Service>)| Some((name.clone(), service.key_length?));
        self.0.iter().filter_map(limit).collect()
    }

    /// Whether the peer may have the coordinator call this service with its credentials. `None` if there is no such service.
    pub(crate) fn allows(&self, name: &str, peer: &Peer) -> Option<bool> {
        let callers = &self.0.get(name)?.callers;
        let is_listed = |name: &String| callers.iter().any(|one| one == name || one == "*");
        let mut identities = peer.identities().iter();
        Some(
            peer.operator().is_none()
                || identities.any(|one| {
                    one.role == Role::Operator || (one.role == Role::Caller && is_listed(&one.name))
                }),
        )
    }
}

impl HttpService {
    fn open(self, directory: &Path) -> Result<Service, String> {
        let url = self.base_url()?;
        check_key(self.key_header.as_deref(), self.key_length)?;
        let read = |key: &str, path: &Option<PathBuf>| {
            let read = |path| Secret::from_file(&directory.join(path), |text| Ok(text.to_owned()));
            let text = path.as_ref().map(read).transpose();
            text.map(|text| text.map(|text| text.current()))
                .map_err(|why| format!("{key}: {why}"))
        };
        let authorities = read("ca_file", &self.ca_file)?;
        let identity = match (
            read("cert_file", &self.cert_file)?,
            read("key_file", &self.key_file)?,
        ) {
            (None, None) => None,
            (Some(cert), Some(key)) if url.scheme() == "https" => {
                Some(Identity::from_pem(format!("{cert}\n{key}").as_bytes()).map_err(
                    |_| "cert_file and key_file must hold a certificate and its key in PEM format",
                )?)
            }
            _ => return Err("give cert_file and key_file together, and only with an https:// URL".into()),
        };
        let client = |url: &Url, idle| {
            let mut client = client_for(url, authorities.as_deref().map(String::as_str))?;
            if let Some(identity) = &identity {
                client = client.identity(identity.clone());
            }
            let built = client.pool_max_idle_per_host(idle).build();
            built.map_err(|error| format!("TLS cannot be set up: {}", cause(error)))
        };
        let max_requests = self.max_requests.unwrap_or(DEFAULT_MAX_REQUESTS);
        if !(1..=MAX_REQUESTS).contains(&max_requests) {
            return Err(format!(
                "max_requests is {max_requests}; give 1 to {MAX_REQUESTS}"
            ));
        }
        let signer = match &self.signing_secret_file {
            Some(path) => Signer::from_file(&directory.join(path)),
            None => Signer::new(None),
        };
        let tokens = self.oauth.clone().map(|oauth| {
            let url = self.checked_url("oauth.token_url", &oauth.token_url)?;
            oauth.open(url.clone(), client(&url, 0)?, directory, |text| {
                let secret = bare(text, "client_secret")?;
                header_value(secret).map(|_| secret.to_owned())
            })
        });
        Ok(Service {
            tokens: tokens.transpose()?,
            url: url.as_str().trim_end_matches('/').into(),
            client: client(&url, max_requests)?,
            fresh_client: client(&url, 0)?,
            headers: self.all_headers(directory)?,
            signer: signer.map_err(|why| format!("signing_secret_file: {why}"))?,
            callers: self.callers,
            max_requests,
            key_header: self.key_header,
            key_length: self.key_length,
        })
    }

    fn base_url(&self) -> Result<Url, String> {
        let url = self.checked_url("url", &self.url)?;
        match url.query().or(url.fragment()) {
            Some(_) => {
                Err("url has a query or a fragment; put credentials in token_file or header_files".into())
            }
            None => Ok(url),
        }
    }

    /// The errors do not quote the URL, because it may have a password.
    fn checked_url(&self, key: &str, text: &str) -> Result<Url, String> {
        let url = Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"));
        let url =
            url.ok_or_else(|| format!("{key} is not valid; give one such as https://pay.example.com/v1"))?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(format!(
                "{key} has a user; put credentials in token_file, header_files or oauth"
            ));
        }
        let has_secrets = self.token_file.is_some() || !self.header_files.is_empty() || self.oauth.is_some();
        if has_secrets && url.scheme() == "http" && !is_loopback(&url) && !self.insecure {
            return Err(format!(
                "its credentials would travel in clear text; give an https:// {key}, or set insecure = true"
            ));
        }
        Ok(url)
    }

    fn all_headers(&self, directory: &Path) -> Result<Vec<(HeaderName, Secret<HeaderValue>)>, String> {
        let name = |name: &String| {
            let key_header = self.key_header.as_deref().unwrap_or("idempotency-key");
            let is_own =
                |name: &HeaderName| name == key_header || (name == AUTHORIZATION && self.oauth.is_some());
            let is_free = |name: &HeaderName| !is_own_header(name.as_str()) && !is_own(name);
            let parsed = HeaderName::try_from(name).ok().filter(is_free);
            parsed.ok_or_else(|| format!("the header {name:?} is not valid, or only the coordinator sets it"))
        };
        let secret = |path: &PathBuf, name: HeaderName, parse: fn(&str) -> Result<HeaderValue, String>| {
            Secret::from_file(&directory.join(path), move |text| {
                let mut value = parse(bare(text, name.as_str())?)?;
                value.set_sensitive(true);
                Ok(value)
            })
        };
        let mut headers = Vec::new();
        for (key, text) in &self.headers {
            let value = header_value(text).map_err(|why| format!("headers.{key}: {why}"))?;
            headers.push((name(key)?, Secret::fixed(value)));
        }
        for (key, path) in &self.header_files {
            let value =
                secret(path, name(key)?, header_value).map_err(|why| format!("header_files.{key}: {why}"))?;
            headers.push((name(key)?, value));
        }
        if let Some(path) = &self.token_file {
            if self.oauth.is_some() {
                return Err("give either token_file or oauth".into());
            }
            let token = secret(path, AUTHORIZATION, bearer).map_err(|why| format!("token_file: {why}"))?;
            headers.push((AUTHORIZATION, token));
        }
        headers.sort_by(|a, b| a.0.as_str().cmp(b.0.as_str()));
        match headers.windows(2).find(|two| two[0].0 == two[1].0) {
            Some(two) => Err(format!("the header {} is given twice", two[0].0)),
            None => Ok(headers),
        }
    }
}

fn header_value(text: &str) -> Result<HeaderValue, String> {
    let text = Some(text.trim()).filter(|text| !text.is_empty() && text.is_ascii());
    let value = text.and_then(|text| HeaderValue::try_from(text).ok());
    value.ok_or_else(|| "give one line of printable ASCII characters".into())
}

/// A secret without its header's name, which people copy along with it. The errors do not quote the secret.
fn bare<'a>(text: &'a str, header: &str) -> Result<&'a str, String> {
    let text = match text.split_once(':') {
        Some((name, value)) if name.trim().eq_ignore_ascii_case(header) => value.trim(),
        _ => text.trim(),
    };
    // Base64 has = only at its end, and a name without _ may be a part of the secret, as in `key=...`.
    let is_assignment = text.split_once('=').is_some_and(|(name, value)| {
        let name = name.trim_start_matches("export ").trim();
        let is_variable = name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
        is_variable && (name.contains('_') || name == "TOKEN") && !value.trim_matches('=').is_empty()
    });
    match is_assignment || text.starts_with(['"', '\'']) {
        true => Err("give only the secret, without quotation marks or a variable's name".into()),
        false => Ok(text),
    }
}

/// The value of `Authorization` for a token that may have its scheme already.
fn bearer(text: &str) -> Result<HeaderValue, String> {
    header_value(text)?;
    let mut words = text
        .split_whitespace()
        .skip_while(|word| word.eq_ignore_ascii_case("bearer"));
    match (words.next(), words.next()) {
        (Some(token), None) if !token.starts_with(['"', '\'']) => header_value(&format!("Bearer {token}")),
        _ => Err("give the token as one word without quotation marks; for another scheme than Bearer, use header_files.Authorization".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_as_people_paste_it_gives_the_same_header_or_names_the_cause() {
        let token = |text| bare(text, "authorization").and_then(bearer);
        for text in [
            "AB_C==",
            " AB_C==\r\n",
            "Bearer AB_C==\n",
            "bearer\tAB_C==",
            "Authorization: Bearer AB_C==",
        ] {
            assert_eq!(token(text).unwrap(), "Bearer AB_C==", "{text}");
        }
        for (text, why) in [
            ("Bearer \n", "one word"),
            ("Basic hunter2", "header_files.Authorization"),
            ("Bearer \"hunter2\"", "quotation marks"),
            ("'hunter2'", "quotation marks"),
            ("export PAY_TOKEN=hunter2", "a variable's name"),
            ("# payments\nhunter2", "one line"),
        ] {
            let said = token(text).unwrap_err();
            assert!(said.contains(why) && !said.contains("hunter2"), "{text}: {said}");
        }
        for (text, value) in [("X-Api-Key: a:b\n", "a:b"), ("a:b", "a:b"), ("key=a", "key=a")] {
            assert_eq!(bare(text, "x-api-key").unwrap(), value);
        }
    }
}
