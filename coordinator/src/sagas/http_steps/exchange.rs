//! Makes one try of an HTTP step: sends its request, and reads the response.

use std::sync::Arc;
use std::time::Duration;

use covenant_net::outbound::{cause, retry_after};
use covenant_proto::v1::TraceContext;
use covenant_saga::Answer;
use covenant_saga::http::{Content, Purpose, Request};
use reqwest::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION};
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};

use super::body;
use super::permit::Permit;
use super::renewal::NoToken;
use super::secrets::Secrets;
use super::settings::Service;

const DEFAULT_KEY_HEADER: &str = "idempotency-key";

/// One try of a step.
pub(super) struct Exchange {
    pub(super) name: String,
    pub(super) key: String,
    pub(super) request: Request,
    pub(super) timeout: Duration,
    pub(super) trace: Option<TraceContext>,
}

impl Exchange {
    pub(super) async fn run(self, service: &Service, permit: &Arc<Permit>) -> Answer {
        let answer = self.send(&self.request, service, permit).await;
        match self.request.question(Purpose::Lookup) {
            Some(lookup) if matches!(answer, Answer::Refused(_)) => self.send(&lookup, service, permit).await,
            _ => answer,
        }
    }

    async fn send(&self, request: &Request, service: &Service, permit: &Arc<Permit>) -> Answer {
        let name = &self.name;
        let url = match address(request, &service.url) {
            Ok(url) => url,
            Err(why) => return Answer::Impossible(why),
        };
        let headers = match tokio::time::timeout(permit.time_left(), service.headers()).await {
            Ok(Ok(headers)) => headers,
            Ok(Err(NoToken { why, retry_after })) => {
                let why = format!("no token for {name}: {why}");
                return with_pause(Answer::NotDone(why, None), retry_after);
            }
            Err(_) => return Answer::NotDone(format!("no token for {name} came in time"), None),
        };
        let key_header = request.key_header.as_ref();
        if let Some(clash) = key_header.filter(|header| headers.contains_key(&**header)) {
            return Answer::Impossible(format!(
                "its key-header {clash} is also one of the headers of {name}; rename one"
            ));
        }
        let built = self.build(request, url, service, permit);
        let response = match built.headers(headers.clone()).send().await {
            Ok(response) => response,
            Err(error) if error.is_builder() => {
                return Answer::Impossible(format!("the request cannot be made: {}", cause(error)));
            }
            // In these two cases no byte of the request was written.
            Err(_) if permit.has_held_back() => {
                return Answer::Deferred(
                    "it was not sent, because the coordinator was paused or replaced".into(),
                );
            }
            Err(error) if error.is_connect() => {
                return Answer::NotDone(format!("cannot connect to {name}: {}", cause(error)), None);
            }
            Err(error) if error.is_timeout() => {
                return Answer::Unknown(format!("{name} did not answer within {:?}", self.timeout));
            }
            Err(error) => return Answer::Unknown(format!("{name} did not answer: {}", cause(error))),
        };
        let mut secrets = Secrets::default();
        for value in headers.values().filter(|value| value.is_sensitive()) {
            secrets.add(&String::from_utf8_lossy(value.as_bytes()));
        }
        if let Some(tokens) = &service.tokens {
            secrets.add(&tokens.client_secret());
            if response.status() == StatusCode::UNAUTHORIZED {
                let _ =
                    tokio::time::timeout(permit.time_left(), tokens.refused(&headers[AUTHORIZATION])).await;
            }
        }
        self.read(request, response, &secrets).await
    }

    async fn read(&self, request: &Request, mut response: Response, secrets: &Secrets) -> Answer {
        let (status, body) = (response.status(), body::read(&mut response).await);
        let detail = match &body {
            _ if status.is_redirection() => {
                "redirects are not followed; correct the service's url".to_owned()
            }
            Ok(body) => secrets.quote(body),
            Err(why) => format!("its body was not read: {why}"),
        };
        let to = match request.purpose {
            Purpose::Poll => " the poll with",
            Purpose::Lookup => " the lookup with",
            _ => "",
        };
        let why = format!("{} answered{to} {status}: {detail}", self.name);
        let header = |name: &str| header(&response, name);
        let is_secret = |value: &str| secrets.are_in(value);
        let mut received =
            covenant_saga::Response::new(status.as_u16(), body.as_deref().ok().map(str::as_bytes));
        (received.header, received.is_secret) = (&header, &is_secret);
        let answer = request.read(&received, why.trim_end_matches([':', ' ']).to_owned());
        with_pause(answer, retry_after(&response))
    }

    fn build(&self, request: &Request, url: Url, service: &Service, permit: &Arc<Permit>) -> RequestBuilder {
        let client = match request.is_repeatable() {
            true => &service.client,
            false => &service.fresh_client,
        };
        let method = Method::try_from(&*request.method).expect("the definition is checked");
        let built = client.request(method.clone(), url).timeout(permit.time_left());
        let mut built = service.signer.sign(built, &self.key, request.body.as_bytes());
        // Without this header, a server may choose any compression.
        built = built.header(ACCEPT_ENCODING, "identity");
        if request.purpose == Purpose::Work {
            let name = request.key_header.as_ref().or(service.key_header.as_ref());
            built = built.header(name.map_or(DEFAULT_KEY_HEADER, String::as_str), &request.key);
        }
        built = match request.content {
            Some(Content::Json) => built.header(CONTENT_TYPE, "application/json"),
            Some(Content::Form) => built.header(CONTENT_TYPE, "application/x-www-form-urlencoded"),
            None => built,
        };
        let trace = self.trace.iter();
        for (name, text) in trace.flat_map(|one| [("traceparent", &one.parent), ("tracestate", &one.state)]) {
            if let (false, Ok(value)) = (text.is_empty(), HeaderValue::try_from(text)) {
                built = built.header(name, value);
            }
        }
        built.body(permit.body(&method, request.body.clone()))
    }
}

impl Service {
    /// The headers of its settings as they are now.
    async fn headers(&self) -> Result<HeaderMap, NoToken> {
        let given = self.headers.iter();
        let mut headers =
            HeaderMap::from_iter(given.map(|(name, value)| (name.clone(), (*value.current()).clone())));
        if let Some(tokens) = &self.tokens {
            headers.insert(AUTHORIZATION, tokens.current().await?);
        }
        Ok(headers)
    }
}

/// Adds a `Retry-After` to an answer that another try follows.
fn with_pause(answer: Answer, pause: Option<Duration>) -> Answer {
    match (answer, pause) {
        (answer @ (Answer::NotDone(..) | Answer::Unknown(_) | Answer::RetryAfter(..)), Some(pause)) => {
            Answer::RetryAfter(pause.as_millis().try_into().unwrap_or(u64::MAX), answer.into())
        }
        (answer, _) => answer,
    }
}

/// The request's URL, which is below the service's. A checked path has no dot segments.
fn address(request: &Request, base: &str) -> Result<Url, String> {
    let below = format!("{base}/");
    let url = match request.is_link {
        true => Url::parse(&below).and_then(|base| base.join(&request.path)),
        false => Url::parse(&format!("{base}{}", request.path)),
    };
    let url = url.ok().filter(|url| url.as_str().starts_with(&below));
    url.ok_or_else(|| {
        format!(
            "the URL {:.96} is not below the service's url, so it is not called",
            request.path
        )
    })
}

/// A header as a text. Cookies are credentials, and are not given.
fn header(response: &Response, name: &str) -> Option<String> {
    let value = response
        .headers()
        .get(name)
        .filter(|_| !name.eq_ignore_ascii_case("set-cookie"))?;
    let text = match str::from_utf8(value.as_bytes()) {
        Ok(text) => text.to_owned(),
        Err(_) => String::from_iter(value.as_bytes().iter().copied().map(char::from)),
    };
    // Later, nobody knows which URL a relative one is relative to.
    let is_url = name.to_lowercase().ends_with(LOCATION.as_str());
    let absolute = is_url.then(|| response.url().join(&text).ok()).flatten();
    Some(absolute.map_or(text, String::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_followed_only_below_the_services_url() {
        let follow = |link: &str| {
            let mut request = Request::default();
            (request.path, request.is_link) = (link.into(), true);
            address(&request, "https://pay.invalid/v1").map(String::from)
        };
        for link in [
            "https://PAY.invalid:443/v1/jobs/7",
            "/v1/jobs/7",
            "//pay.invalid/v1/jobs/7",
            "jobs/7",
        ] {
            assert_eq!(follow(link).unwrap(), "https://pay.invalid/v1/jobs/7");
        }
        for link in [
            "http://pay.invalid/v1/a",
            "//other.invalid/v1/a",
            "/v10/a",
            "/v1/%2e%2e/a",
            "https://pay.invalid:1/v1/a",
            "https://me@pay.invalid/v1/a",
        ] {
            assert!(follow(link).is_err(), "{link}");
        }
    }
}
