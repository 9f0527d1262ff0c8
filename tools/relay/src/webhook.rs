//! Posts events over HTTP, in the binary mode of CloudEvents and signed as Standard Webhooks specifies.

use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use covenant_net::outbound::{Signer, cause, client_for, header_text, retry_after};
use covenant_proto::v1::CommittedEvent;
use reqwest::{Client, Response, Url};

use crate::cloudevents::{self, content};
use crate::{Sink, Undelivered};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How much of an answer's body goes into the reason for a failure.
const QUOTED_BYTES: usize = 200;
/// Parts of a URL of at least this length are treated as secrets.
const MIN_TOKEN_BYTES: usize = 12;

/// A URL to post to. Messages never show it, because it may hold a token.
pub struct Webhook {
    client: Client,
    url: Url,
    signer: Signer,
}

impl Webhook {
    /// `secrets` has one `whsec_BASE64` per line. `authorities` is PEM, and replaces the system's.
    ///
    /// # Errors
    /// A sentence that says which argument is wrong.
    pub fn new(url: &str, secrets: Option<&str>, authorities: Option<&str>) -> Result<Self, String> {
        let url = Url::parse(url).map_err(|error| format!("the URL is not valid: {error}"))?;
        Ok(Self {
            client: client_for(&url, authorities)?
                .timeout(REQUEST_TIMEOUT)
                .build()
                .map_err(|error| format!("TLS cannot be set up: {}", cause(error)))?,
            url,
            signer: Signer::new(secrets)?,
        })
    }

    /// Signs with the secrets in this file instead, and follows its changes.
    ///
    /// # Errors
    /// The path, and why the file cannot be used.
    pub fn with_secret_file(self, path: &Path) -> Result<Self, String> {
        let signer = Signer::from_file(path)?;
        Ok(Self { signer, ..self })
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
        let request = self.client.post(self.url.clone()).body(body.to_vec());
        let mut request = self.signer.sign(request, id, body);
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
    let after = retry_after(&response);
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
        let headers = cloudevents::headers(event, &self.source, "ce-", header_text);
        self.webhook.post(&event.id, headers, &content(event).data).await
    }
}
