//! Sends requests to other people's HTTP servers: builds the client, signs a request, and reads `Retry-After`.
//!
//! Webhooks and the HTTP steps of sagas share it. Each of them decides by itself what a status means.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::Secret;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use reqwest::header::RETRY_AFTER;
use reqwest::{Certificate, Client, ClientBuilder, RequestBuilder, Response, Url, redirect};
use sha2::Sha256;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The characters that the HTTP binding of CloudEvents encodes in a header, besides all non-ASCII ones.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

/// Whether the URL names this machine.
#[must_use]
pub fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']', '.']);
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => host.rsplit('.').next() == Some("localhost"),
    }
}

/// A client that follows no redirect and never sends a request twice. `authorities` is PEM, and replaces the system's.
///
/// # Errors
/// A sentence that says which argument is wrong.
pub fn client_for(url: &Url, authorities: Option<&str>) -> Result<ClientBuilder, String> {
    // This fails only if a provider is already installed.
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange, but builds much faster than aws-lc"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = Client::builder()
        .user_agent(concat!("covenant/", env!("CARGO_PKG_VERSION")))
        .redirect(redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .retry(reqwest::retry::never());
    // A proxy is another machine, and would connect to its own loopback.
    let client = if is_loopback(url) {
        client.no_proxy()
    } else {
        client
    };
    let client = match (url.scheme(), authorities) {
        ("https", Some(pem)) => match Certificate::from_pem_bundle(pem.as_bytes()) {
            Ok(found) if !found.is_empty() => client.tls_certs_only(found),
            _ => return Err("the CA file holds no certificate in PEM format".into()),
        },
        ("https", None) => client,
        // Plain HTTP also works on a system that has no certificates, and passes no proxy.
        ("http", None) => client.tls_certs_only([]).no_proxy(),
        _ => {
            return Err("the URL must begin with https://; http:// is allowed only without a CA file".into());
        }
    };
    Ok(client)
}

/// Percent-encodes what a header's value cannot have.
#[must_use]
pub fn header_text(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Signs requests as Standard Webhooks specifies.
pub struct Signer(Secret<Vec<Hmac<Sha256>>>);

impl Signer {
    /// `secrets` has one `whsec_BASE64` per line. Without secrets, requests get only the id and the time.
    ///
    /// # Errors
    /// The form that a secret must have.
    pub fn new(secrets: Option<&str>) -> Result<Self, String> {
        Ok(Self(Secret::fixed(
            secrets.map(keys).transpose()?.unwrap_or_default(),
        )))
    }

    /// Signs with the secrets in this file, and follows its changes.
    ///
    /// # Errors
    /// The path, and why the file cannot be used.
    pub fn from_file(path: &Path) -> Result<Self, String> {
        Secret::from_file(path, |text| Ok(keys(text)?)).map(Self)
    }

    /// Adds the headers `webhook-id`, `webhook-timestamp` and `webhook-signature`.
    pub fn sign(&self, mut request: RequestBuilder, id: &str, body: &[u8]) -> RequestBuilder {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        // A full stop separates the signed parts, so the id must have none.
        let id = header_text(id).replace('.', "%2E");
        let keys = self.0.current();
        if !keys.is_empty() {
            request = request.header("webhook-signature", sign(&keys, &id, now, body));
        }
        request.header("webhook-id", id).header("webhook-timestamp", now)
    }
}

fn keys(secrets: &str) -> Result<Vec<Hmac<Sha256>>, &'static str> {
    let key = |secret: &str| {
        let bytes = BASE64_STANDARD.decode(secret.trim_start_matches("whsec_")).ok();
        Hmac::new_from_slice(&bytes.filter(|bytes| bytes.len() >= 24)?).ok()
    };
    let keys: Option<Vec<_>> = secrets.split_whitespace().map(key).collect();
    keys.filter(|keys| !keys.is_empty())
        .ok_or("a signing secret must be whsec_ and then at least 24 random bytes in base64")
}

fn sign(keys: &[Hmac<Sha256>], id: &str, seconds: u64, body: &[u8]) -> String {
    let signatures = keys.iter().map(|key| {
        let mac = key
            .clone()
            .chain_update(format!("{id}.{seconds}."))
            .chain_update(body);
        format!("v1,{}", BASE64_STANDARD.encode(mac.finalize().into_bytes()))
    });
    signatures.collect::<Vec<_>>().join(" ")
}

/// How long the server asks to be left alone.
#[must_use]
pub fn retry_after(response: &Response) -> Option<Duration> {
    pause(
        response.headers().get(RETRY_AFTER)?.to_str().ok()?,
        SystemTime::now(),
    )
}

fn pause(value: &str, now: SystemTime) -> Option<Duration> {
    let until_date = || httpdate::parse_http_date(value).ok()?.duration_since(now).ok();
    value.parse().ok().map(Duration::from_secs).or_else(until_date)
}

/// The deepest cause, such as "Connection refused".
#[must_use]
pub fn cause(error: reqwest::Error) -> String {
    let error: &dyn std::error::Error = &error.without_url();
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().unwrap_or(error).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_is_that_of_the_standard_webhooks_test_vector_once_for_each_secret() {
        let keys = keys(&"whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\r\n".repeat(2)).unwrap();
        let signed = sign(
            &keys,
            "msg_p5jXN8AQM9LWM0D4loKWxJek",
            1_614_265_330,
            br#"{"test": 2432232314}"#,
        );
        assert_eq!(
            signed,
            ["v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="; 2].join(" ")
        );
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now = UNIX_EPOCH + Duration::from_secs(60);
        for (value, seconds) in [
            ("7", Some(7)),
            ("Thu, 01 Jan 1970 00:01:30 GMT", Some(30)),
            ("Thu, 01 Jan 1970 00:00:30 GMT", None),
            ("-1", None),
        ] {
            assert_eq!(pause(value, now), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
