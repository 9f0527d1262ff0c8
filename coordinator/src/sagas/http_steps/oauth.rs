//! Gets a service's token by the client credentials grant of OAuth 2 (RFC 6749, section 4.4), and renews it.
//!
//! One request for a token runs at a time. Errors show neither the token nor the secret.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use covenant_net::Secret;
use covenant_net::outbound::{cause, retry_after};
use reqwest::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use reqwest::{Client, Url};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;

use super::body;
use super::renewal::{NoToken, Renewal};
use super::secrets::Secrets;

/// How long a token is used if the server does not say when it expires, and at most.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(3_600);
const MAX_LIFETIME: Duration = Duration::from_secs(86_400);

/// The table `oauth` of a service.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Settings {
    pub(super) token_url: String,
    client_id: String,
    client_secret_file: PathBuf,
    scope: Option<String>,
    audience: Option<String>,
    #[serde(default)]
    credentials_in_body: bool,
}

pub(super) struct Tokens {
    settings: Settings,
    url: Url,
    client: Client,
    secret: Secret<String>,
    /// It is locked while a token is fetched, so that one request serves all tries.
    renewal: Mutex<Renewal>,
}

impl Settings {
    pub(super) fn open(
        self,
        url: Url,
        client: Client,
        directory: &Path,
        parse: fn(&str) -> Result<String, String>,
    ) -> Result<Tokens, String> {
        let secret = Secret::from_file(&directory.join(&self.client_secret_file), parse);
        Ok(Tokens {
            secret: secret.map_err(|why| format!("oauth.client_secret_file: {why}"))?,
            settings: self,
            url,
            client,
            renewal: Mutex::default(),
        })
    }
}

impl Tokens {
    pub(super) fn client_secret(&self) -> Arc<String> {
        self.secret.current()
    }

    /// The value of `Authorization`.
    pub(super) async fn current(&self) -> Result<HeaderValue, NoToken> {
        let mut renewal = self.renewal.lock().await;
        let asked = Instant::now();
        if let Some(answer) = renewal.answer(asked) {
            return answer;
        }
        renewal.asking(asked);
        match self.fetch().await {
            Ok((token, lifetime)) => {
                renewal.got(asked, token.clone(), lifetime);
                Ok(token)
            }
            Err(cause) => {
                let now = Instant::now();
                renewal.failed(now, cause.clone());
                renewal.answer(now).unwrap_or(Err(cause))
            }
        }
    }

    /// Notes that the service has answered 401 to this token.
    pub(super) async fn refused(&self, token: &HeaderValue) {
        self.renewal.lock().await.refused(Instant::now(), token);
    }

    async fn fetch(&self) -> Result<(HeaderValue, Duration), NoToken> {
        let (given, secret) = (&self.settings, self.client_secret());
        let mut form = vec![("grant_type", "client_credentials")];
        form.extend(given.scope.as_deref().map(|scope| ("scope", scope)));
        form.extend(given.audience.as_deref().map(|audience| ("audience", audience)));
        let mut request = self.client.post(self.url.clone());
        if given.credentials_in_body {
            form.extend([("client_id", &*given.client_id), ("client_secret", &**secret)]);
        } else {
            let encode = covenant_saga::template::encode;
            request = request.basic_auth(encode(&given.client_id), Some(encode(&secret)));
        }
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(form)
            .finish();
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let request = request.header(ACCEPT, "application/json").body(form);
        let mut response = request.send().await.map_err(cause)?;
        let (status, retry_after) = (response.status(), retry_after(&response));
        let failed = |why| NoToken { why, retry_after };
        let text = body::read(&mut response).await.map_err(failed)?;
        let answer: Value = serde_json::from_str(&text).unwrap_or_default();
        let token = answer["access_token"]
            .as_str()
            .filter(|token| status.is_success() && !token.is_empty());
        let Some(mut token) = token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok())
        else {
            // Only the error's code is shown, because the rest may have a token.
            let mut secrets = Secrets::default();
            secrets.add(&secret);
            secrets.add(&covenant_saga::template::encode(&secret));
            let code = secrets.quote(answer["error"].as_str().unwrap_or("no access_token"));
            return Err(failed(format!("oauth.token_url answered {status}: {code:.64}")));
        };
        token.set_sensitive(true);
        let seconds = &answer["expires_in"];
        let seconds = seconds.as_f64().or_else(|| seconds.as_str()?.parse().ok());
        let lifetime = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        Ok((token, lifetime.unwrap_or(DEFAULT_LIFETIME).min(MAX_LIFETIME)))
    }
}
