//! Serves HTTP: sets security headers, checks host, origin and session, and streams server-sent events.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::{Duration, Instant};

use covenant_kit::exit::{Exit, Failure};
use covenant_net::{Gate, Visitor};
use futures_util::{StreamExt, stream};
use http::request::Parts;
use http::{HeaderValue, Method, Request};
use http_body_util::{BodyExt, Either, Full, Limited, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper_util::rt::{TokioIo, TokioTimer};
use subtle::ConstantTimeEq;
use tokio::net::TcpListener;
use tokio::task::{LocalSet, spawn_local};

use crate::admin::Plans;
use crate::document::Document;
use crate::fields::Fields;
use crate::html::{Field, Form, Page, Section, href};
use crate::session::{Session, Sessions};
use crate::visit::Visit;
use crate::{Result, Site, pages};

/// The maximum size of a request's head, and of its form.
const MAX_REQUEST_BYTES: usize = 32 * 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_STREAMS: usize = 64;
const MAX_STREAMS_OF_SESSION: usize = 8;
const REFRESH_PERIOD: Duration = Duration::from_secs(2);

const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

const HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", POLICY),
    ("x-frame-options", "deny"),
    ("x-content-type-options", "nosniff"),
    // With no-referrer, browsers would send `Origin: null` with the page's own forms.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

type Events = StreamBody<stream::LocalBoxStream<'static, Result<Frame<Bytes>, Infallible>>>;
type Response = http::Response<Either<Full<Bytes>, Events>>;

/// Serves the page until the process ends, and returns its URL. It has its own thread, so it never holds up a coordinator's loop.
///
/// # Errors
/// If an address of `site` is wrong, or the listener's would be unsafe.
pub fn start(site: Site, listener: TcpListener) -> Result<String> {
    let failed = |error| Failure::internal("RUNTIME", format!("the page did not start: {error}"));
    let address = listener.local_addr().map_err(failed)?;
    let gate = site.gate(address)?;
    if site.takes_tokens() && !gate.has_tls() {
        tracing::warn!(
            "the page has no TLS, so browsers send its session cookie to every port of this host, and a program there could \
             act as the signed-in user; give --tls-dir from `covenant pki issue monitor page --host HOST`"
        );
    }
    let (scheme, prefix) = if gate.has_tls() {
        ("https", "__Host-")
    } else {
        ("http", "")
    };
    let listener = listener.into_std().map_err(failed)?;
    let run = move || {
        // Browsers share cookies between the ports of a host.
        let cookie_prefix = format!("{prefix}covenant-{}=", address.port());
        let (sessions, plans, streams) = Default::default();
        let server = Rc::new(Server {
            site,
            gate,
            cookie_prefix,
            sessions,
            plans,
            streams,
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        if let Err(error) =
            runtime.and_then(|runtime| LocalSet::new().block_on(&runtime, server.accept(listener)))
        {
            tracing::error!(%error, "the page is not served");
        }
    };
    std::thread::Builder::new()
        .name("page".to_owned())
        .stack_size(8 << 20)
        .spawn(run)
        .map_err(failed)?;
    Ok(format!("{scheme}://{address}"))
}

struct Server {
    site: Site,
    gate: Gate,
    cookie_prefix: String,
    sessions: Sessions,
    plans: Plans,
    /// Each stream of events holds a clone.
    streams: Rc<()>,
}

fn with(mut response: Response, name: &'static str, value: &str) -> Response {
    let value = HeaderValue::from_str(value).expect("headers are made of printable ASCII");
    response.headers_mut().insert(name, value);
    response
}

fn body(status: u16, kind: &str, text: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Either::Left(Full::new(text.into())));
    *response.status_mut() = status.try_into().expect("a status has three digits");
    with(response, "content-type", &format!("{kind}; charset=utf-8"))
}

fn plain(status: u16, text: &'static str) -> Response {
    body(status, "text/plain", text)
}

fn redirect(to: &str) -> Response {
    // Browsers read `//host` and `/\host` as another site.
    let is_own = to.starts_with('/')
        && !to[1..].starts_with(['/', '\\'])
        && to.bytes().all(|byte| byte.is_ascii_graphic());
    with(plain(303, ""), "location", if is_own { to } else { "/" })
}

fn document(page: &Page, visit: Option<&Visit>) -> Response {
    body(page.status, "text/html", Document { page, visit }.to_string())
}

fn header<'a>(head: &'a Parts, name: &str) -> &'a str {
    head.headers
        .get(name)
        .map_or("", |value| value.to_str().unwrap_or("?"))
}

/// Whether a request comes from another site. One with neither header is not from a browser. This check also protects
/// sign-in, which has no CSRF token yet.
fn is_from_elsewhere(head: &Parts) -> bool {
    match (header(head, "sec-fetch-site"), header(head, "origin")) {
        ("same-origin" | "none", _) | ("", "") => false,
        ("", origin) => origin
            .split_once("://")
            .is_none_or(|(_, host)| host != header(head, "host")),
        _ => true,
    }
}

impl Server {
    async fn accept(self: Rc<Self>, listener: std::net::TcpListener) -> std::io::Result<()> {
        let mut connections = self.gate.incoming_http(TcpListener::from_std(listener)?);
        while let Some(connection) = connections.next().await {
            let (server, visitor) = (Rc::clone(&self), connection.visitor());
            spawn_local(async move {
                let service = hyper::service::service_fn(|request| server.answer(request, &visitor));
                let mut http = hyper::server::conn::http1::Builder::new();
                http.timer(TokioTimer::new())
                    .header_read_timeout(REQUEST_TIMEOUT)
                    .max_buf_size(MAX_REQUEST_BYTES);
                if let Err(error) = http.serve_connection(TokioIo::new(connection), service).await {
                    tracing::debug!(%error, "a connection to the page broke");
                }
            });
        }
        Ok(())
    }

    async fn answer(
        self: &Rc<Self>,
        request: Request<Incoming>,
        visitor: &Visitor,
    ) -> Result<Response, Infallible> {
        let (head, form) = request.into_parts();
        let is_known = self.sessions.find(self.cookie(&head)).is_some();
        if is_known {
            visitor.admit();
        }
        let form = tokio::time::timeout(REQUEST_TIMEOUT, Limited::new(form, MAX_REQUEST_BYTES).collect());
        let mut response = if self.site.is_outdated() {
            plain(
                503,
                "The coordinator has turned TLS on or off since this page started. Restart the coordinator, or run `covenant page`.",
            )
        } else if self.gate.has_tls() && !visitor.has_tls() {
            plain(400, "This page needs https:// in its address.")
        } else if !visitor.has_tls() && !self.site.answers_to(header(&head, "host")) {
            plain(
                421,
                "The page does not know this host name. Use its IP address, or start it with --host NAME (--page-host for `covenant serve`).",
            )
        } else if head.method == Method::POST && is_from_elsewhere(&head) {
            plain(403, "This form was sent from another site. Nothing was done.")
        } else if let Ok(Ok(form)) = form.await {
            Box::pin(self.route(&head, &Fields::read(&form.to_bytes()))).await
        } else {
            plain(
                413,
                "The form is larger than 32 KiB, or did not arrive. Nothing was done.",
            )
        };
        if !is_known {
            // Close now: the gate would soon cut this unauthenticated connection, perhaps during its next request.
            response = with(response, "connection", "close");
        }
        Ok(HEADERS
            .iter()
            .fold(response, |response, (name, value)| with(response, name, value)))
    }

    fn cookie<'a>(&self, head: &'a Parts) -> &'a str {
        // Other programs on this host may have set cookies that are not ASCII.
        let all = head.headers.get("cookie").map_or(&[][..], HeaderValue::as_bytes);
        let own = |one| str::from_utf8(one).ok()?.trim().strip_prefix(&self.cookie_prefix);
        all.split(|byte| *byte == b';').find_map(own).unwrap_or_default()
    }

    fn set_cookie(&self, value: &str, next: &str) -> Response {
        let secure = if self.gate.has_tls() { "; Secure" } else { "" };
        let cookie = format!(
            "{}{value}; Path=/; HttpOnly; SameSite=Strict{secure}",
            self.cookie_prefix
        );
        with(redirect(next), "set-cookie", &cookie)
    }

    async fn route(self: &Rc<Self>, head: &Parts, form: &Fields) -> Response {
        let (path, cookie, is_post) = (head.uri.path(), self.cookie(head), head.method == Method::POST);
        let query = Fields::read(head.uri.query().unwrap_or_default().as_bytes());
        match path {
            _ if !is_post && !head.method.is_safe() => {
                return with(plain(405, ""), "allow", "GET, HEAD, POST");
            }
            "/page.css" => return body(200, "text/css", include_str!("../assets/page.css")),
            "/page.js" => return body(200, "text/javascript", include_str!("../assets/page.js")),
            "/icon.svg" => return body(200, "image/svg+xml", include_str!("../assets/icon.svg")),
            "/sign-in" if is_post => return self.sign_in(form, cookie).await,
            "/sign-in" if query.given("ended").is_some() => {
                let page = Page::new("Sign in").verdict("warn", "Your session has ended. Sign in again.");
                return self.sign_in_form(page, &query);
            }
            "/sign-in" => return self.sign_in_form(Page::new("Sign in"), &query),
            _ if path.starts_with("/live/") => return self.events(cookie, &path["/live".len()..], query),
            _ => {}
        }
        let next = if is_post {
            String::new()
        } else {
            head.uri.to_string()
        };
        let ended = if cookie.is_empty() { "" } else { "yes" };
        let sign_in = redirect(&href("/sign-in", &[("next", &next), ("ended", ended)]));
        let Some(session) = self.sessions.find(cookie) else {
            return sign_in;
        };
        session.used.set(Instant::now());
        let is_own_form = bool::from(form.get("csrf").as_bytes().ct_eq(session.csrf.as_bytes()));
        let visit = Visit {
            session,
            path: path.to_owned(),
            query,
            letters: Rc::default(),
        };
        let page = match path {
            _ if is_post && !is_own_form => {
                return plain(
                    403,
                    "This form belongs to another session. Nothing was done. Go back and reload.",
                );
            }
            "/sign-out" if is_post => {
                self.sessions.end(cookie);
                return self.set_cookie("; Max-Age=0", "/sign-in");
            }
            "/order" if !visit.session.is_operator => Err(Failure::new(
                Exit::NotAllowed,
                "WRONG_ROLE",
                "Only an operator may run admin commands.",
            )),
            "/order" if is_post => match self.plans.confirm(&visit, form) {
                Ok(None) => return redirect(&href("/result", &[("plan", form.get("plan"))])),
                again => again.map(Option::unwrap_or_default),
            },
            "/order" => self.plans.preview(&visit).await,
            "/result" => self.plans.result(&visit).await,
            _ => pages::show(&visit).await,
        };
        self.unless_revoked(page, &visit, cookie)
            .map_or(sign_in, |page| document(&page, Some(&visit)))
    }

    /// Turns a failure into an error page. If the token was refused, ends the session and returns `None`.
    fn unless_revoked(&self, page: Result<Page>, visit: &Visit, cookie: &str) -> Option<Page> {
        if page
            .as_ref()
            .is_err_and(|failure| failure.code == "TOKEN_REFUSED")
        {
            self.sessions.end(cookie);
            return None;
        }
        Some(page.unwrap_or_else(|failure| pages::problem(visit, &failure)))
    }

    async fn sign_in(&self, form: &Fields, cookie: &str) -> Response {
        match Session::open(&self.site, form).await {
            Ok(session) => {
                tracing::info!(person = session.name, "signed in to the page");
                self.sessions.end(cookie);
                self.set_cookie(&self.sessions.add(session), form.get("next"))
            }
            Err(failure) => self.sign_in_form(Page::new("Sign in").failed(&failure), form),
        }
    }

    fn sign_in_form(&self, page: Page, fields: &Fields) -> Response {
        let field = if self.site.takes_tokens() {
            Field::new("token", "Your token")
                .secret()
                .hint("From: covenant pki issue operator NAME --token")
        } else {
            Field::new("name", "Your name")
                .hint("Your name is recorded with your admin commands. It is not verified, because this coordinator has no TLS.")
        };
        let form =
            Form::new("post", "/sign-in", "Sign in", [field.required()]).hidden("next", fields.get("next"));
        document(&page.with(Section::new("").with(form)), None)
    }

    /// Streams a page's content as server-sent events. The servers are no longer polled once the browser disconnects.
    fn events(self: &Rc<Self>, cookie: &str, path: &str, query: Fields) -> Response {
        if Rc::strong_count(&self.streams) > MAX_STREAMS {
            return plain(503, "The limit of 64 pages with live updates is reached.");
        }
        if !pages::may_refresh(path) {
            return plain(404, "This page has no live updates.");
        }
        let own = self.sessions.find(cookie).map(|one| Rc::clone(&one.streams));
        // The session itself holds one more reference.
        if own.as_ref().map_or(0, Rc::strong_count) > MAX_STREAMS_OF_SESSION + 1 {
            return plain(
                429,
                "This session has reached its limit of 8 pages with live updates.",
            );
        }
        let letters = Rc::default();
        let (server, cookie, path) = (Rc::clone(self), cookie.to_owned(), path.to_owned());
        let render = async move || {
            let visit = Visit {
                session: server.sessions.find(&cookie)?,
                path: path.clone(),
                query: query.clone(),
                letters: Rc::clone(&letters),
            };
            server.unless_revoked(Box::pin(pages::show(&visit)).await, &visit, &cookie)
        };
        let first = Some((render, String::new(), (Rc::clone(&self.streams), own)));
        let events = stream::unfold(first, async |state| {
            let (render, last, place) = state?;
            if !last.is_empty() {
                tokio::time::sleep(REFRESH_PERIOD).await;
            }
            let Some((content, is_live)) = render().await.map(|page| (page.to_string(), page.is_live)) else {
                return Some(("event: ended\ndata:\n\n".to_owned(), None));
            };
            // An empty event tells the browser that what it shows is still true.
            let data = if content == last { "" } else { &content };
            let event = format!("data: {}\n\n", data.replace(['\n', '\r'], "\ndata: "));
            Some((event, is_live.then_some((render, content, place))))
        });
        let frames = events.map(|event| Ok(Frame::data(Bytes::from(event))));
        body(200, "text/event-stream", "").map(|_| Either::Right(StreamBody::new(frames.boxed_local())))
    }
}
