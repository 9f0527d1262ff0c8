//! Posts events over HTTP, in the binary mode of CloudEvents and signed as Standard Webhooks specifies.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use covenant_net::Secret;
use covenant_proto::v1::CommittedEvent;
use hmac::{Hmac, KeyInit, Mac};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use reqwest::header::RETRY_AFTER;
use reqwest::{Certificate, Client, Response, Url, redirect};
use sha2::Sha256;

use crate::cloudevents::{self, content};
use crate::{Sink, Undelivered};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How much of an answer's body goes into the reason for a failure.
const QUOTED_BYTES: usize = 200;
/// Parts of a URL of at least this length are treated as secrets.
const MIN_TOKEN_BYTES: usize = 12;
/// The characters that the HTTP binding of CloudEvents encodes in a header, besides all non-ASCII ones.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']', '.']);
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => host.rsplit('.').next() == Some("localhost"),
    }
}

/// A URL to post to. Messages never show it, because it may hold a token.
pub struct Webhook {
    client: Client,
    url: Url,
    keys: Secret<Vec<Hmac<Sha256>>>,
}

impl Webhook {
    /// `secrets` has one `whsec_BASE64` per line. `authorities` is PEM, and replaces the system's.
    ///
    /// # Errors
    /// A sentence that says which argument is wrong.
    pub fn new(url: &str, secrets: Option<&str>, authorities: Option<&str>) -> Result<Self, String> {
        let url = Url::parse(url).map_err(|error| format!("the URL is not valid: {error}"))?;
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
            .timeout(REQUEST_TIMEOUT);
        // A proxy is another machine, and would connect to its own loopback.
        let client = if is_loopback(&url) {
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
                return Err(
                    "the URL must begin with https://; http:// is allowed only without a CA file".into(),
                );
            }
        };
        Ok(Self {
            client: client
                .build()
                .map_err(|error| format!("TLS cannot be set up: {}", cause(error)))?,
            url,
            keys: Secret::fixed(secrets.map(keys).transpose()?.unwrap_or_default()),
        })
    }

    /// Signs with the secrets in this file instead, and follows its changes.
    ///
    /// # Errors
    /// The path, and why the file cannot be used.
    pub fn with_secret_file(self, path: &Path) -> Result<Self, String> {
        let keys = Secret::from_file(path, |text| Ok(keys(text)?))?;
        Ok(Self { keys, ..self })
    }

    /// Makes one attempt of at most 15 s. `id` is the same in every attempt, so that the receiver can tell a repeat.
    pub async fn post(
        &self,
        id: &str,
        headers: Vec<(String, String)>,
        body: &[u8],
    ) -> Result<(), Undelivered> {
        self.post_with_status(id, headers, body).await.1
    }

    /// The same, with the HTTP status if an answer came.
    pub async fn post_with_status(
        &self,
        id: &str,
        headers: Vec<(String, String)>,
        body: &[u8],
    ) -> (Option<u16>, Result<(), Undelivered>) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        // A full stop separates the signed parts, so the id must have none.
        let id = utf8_percent_encode(id, ENCODED).to_string().replace('.', "%2E");
        let mut request = self.client.post(self.url.clone()).body(body.to_vec());
        let keys = self.keys.current();
        if !keys.is_empty() {
            request = request.header("webhook-signature", sign(&keys, &id, now, body));
        }
        request = request.header("webhook-id", id).header("webhook-timestamp", now);
        // Set it explicitly: the library omits it for an empty body, which some servers refuse.
        request = request.header("content-length", body.len());
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let after = None;
        let unanswered = match request.send().await {
            Ok(response) => return (Some(response.status().as_u16()), judge(response, &self.url).await),
            Err(error) if error.is_builder() => Err(Undelivered::Refused(cause(error))),
            Err(error) if error.is_connect() => Err(Undelivered::Outage {
                why: cause(error),
                after,
            }),
            Err(error) => Err(Undelivered::Again {
                why: cause(error),
                after,
            }),
        };
        (None, unanswered)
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

/// The start of an answer, without the credentials in `url`: error pages often repeat the request.
fn quote(body: &[u8], url: &Url) -> String {
    let decode = |text| {
        percent_encoding::percent_decode_str(text)
            .decode_utf8_lossy()
            .into_owned()
    };
    let (user, password) = (url.username(), url.password().unwrap_or_default());
    let basic = BASE64_STANDARD.encode(format!("{}:{}", decode(user), decode(password)));
    let parts = url
        .path()
        .split('/')
        .chain(url.query().unwrap_or_default().split(['&', '=']));
    let tokens = parts.chain([user]).filter(|part| part.len() >= MIN_TOKEN_BYTES);
    let mut text = String::from_utf8_lossy(body).into_owned();
    for secret in tokens.chain([basic.as_str()]).chain(url.password()) {
        text = text.replace(secret, "***").replace(&decode(secret), "***");
    }
    text[..text.floor_char_boundary(QUOTED_BYTES)].replace(char::is_control, " ")
}

async fn judge(mut response: Response, url: &Url) -> Result<(), Undelivered> {
    let status = response.status();
    let after = response.headers().get(RETRY_AFTER);
    let after = after.and_then(|value| retry_after(value.to_str().ok()?, SystemTime::now()));
    // Read the body even after a success, because an unread body would close the connection.
    let body = response.chunk().await.ok().flatten().unwrap_or_default();
    let why = match quote(&body, url).trim() {
        _ if status.is_redirection() => {
            format!("HTTP {status}: redirects are not followed; give the new URL")
        }
        "" => format!("HTTP {status}"),
        body => format!("HTTP {status}: {body}"),
    };
    match status.as_u16() {
        200..300 => Ok(()),
        300..400 | 401..=405 | 407 | 410 | 429 | 502..=504 => Err(Undelivered::Outage { why, after }),
        408 | 409 | 423 | 425 => Err(Undelivered::Again { why, after }),
        400..500 if after.is_none() => Err(Undelivered::Refused(why)),
        _ => Err(Undelivered::Again { why, after }),
    }
}

fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let until_date = || httpdate::parse_http_date(value).ok()?.duration_since(now).ok();
    value.parse().ok().map(Duration::from_secs).or_else(until_date)
}

/// The deepest cause, such as "Connection refused".
fn cause(error: reqwest::Error) -> String {
    let error: &dyn std::error::Error = &error.without_url();
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().unwrap_or(error).to_string()
}

/// Posts each event to a webhook.
pub struct WebhookSink {
    webhook: Webhook,
    source: String,
}

impl WebhookSink {
    /// `source` is the events' `source` attribute.
    #[must_use]
    pub fn new(webhook: Webhook, source: String) -> Self {
        Self { webhook, source }
    }
}

impl Sink for WebhookSink {
    async fn deliver(&self, event: &CommittedEvent) -> Result<(), Undelivered> {
        let encode = |value: &str| utf8_percent_encode(value, ENCODED).to_string();
        let headers = cloudevents::headers(event, &self.source, "ce-", encode);
        self.webhook.post(&event.id, headers, &content(event).data).await
    }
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
            assert_eq!(
                retry_after(value, now),
                seconds.map(Duration::from_secs),
                "{value}"
            );
        }
    }
}
