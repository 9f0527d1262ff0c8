//! Calls etcd: picks a member, signs in, and also asks another if one is slow. So requests must be safe to repeat.

mod compactor;
mod pulse;
mod requests;
mod space;
mod watch;
mod wire;

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use covenant_net::{Credentials, Dialer, Files, Secret};
use covenant_proto::codec::WholeMessages;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::runtime::Handle;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::channel::{CALL_TIMEOUT, channel, describe};
use crate::settings::given;
use crate::{Error, Settings, lock};
pub(super) use compactor::Compactor;
pub(crate) use pulse::Pulse;
pub(super) use watch::Watch;
use wire::{Compaction, LoggedIn, Login, Size};

/// After this long without an answer, the next member is asked too. A request that etcd lost in an election hangs for seconds.
const HEDGE_AFTER: Duration = Duration::from_millis(300);

/// The wait grows by `HEDGE_AFTER` for each this many bytes of a request, so that repeats do not saturate a slow link.
const HEDGE_BYTES: usize = 32 << 10;

const SIZE_TIMEOUT: Duration = Duration::from_secs(2);

/// Parts of etcd's error messages for a request above its limits.
const TOO_LARGE: [&str; 3] = ["request is too large", "larger than max", "too many operations"];

pub(crate) struct Etcd {
    prefix: String,
    members: Vec<Server>,
    /// The member that answered last.
    preferred: AtomicUsize,
    /// The user, and its password.
    login: Option<(String, Secret<String>)>,
}

struct Server {
    uri: http::Uri,
    channel: Channel,
    session: Mutex<Session>,
    /// Lets one call at a time sign in, because etcd's password hash is slow on purpose.
    signing_in: tokio::sync::Mutex<()>,
}

/// How the configured user is known to one member.
#[derive(Clone, PartialEq)]
enum Session {
    New,
    /// etcd has authentication turned off, and gives no token.
    Open,
    Token(AsciiMetadataValue),
}

impl Etcd {
    pub(crate) fn new(settings: &Settings, runtime: &Handle) -> Result<Self, Error> {
        let form = "give the log as postgres://USER@HOST/DATABASE or etcd://HOST:PORT,HOST:PORT/PREFIX";
        let (uris, prefix) = settings.place().ok_or_else(|| Error::Settings(form.to_owned()))?;
        let _entered = runtime.enter();
        let unusable = |why| Error::Settings(format!("cluster.tls_dir: {why}"));
        let credentials = Credentials::load(&given(&settings.tls_dir).map(Files::in_dir).unwrap_or_default())
            .map_err(unusable)?;
        let member = |uri: http::Uri| {
            let channel = channel(
                uri.clone(),
                Dialer::new(&uri, Some(&credentials)).map_err(unusable)?,
            );
            Ok(Server {
                uri,
                channel,
                session: Mutex::new(Session::New),
                signing_in: Default::default(),
            })
        };
        let login = match (given(&settings.user), given(&settings.password_file)) {
            (Some(user), Some(file)) => Some((user.to_owned(), password(file)?)),
            (None, None) => None,
            _ => {
                return Err(Error::Settings(
                    "give both cluster.user and cluster.password_file".to_owned(),
                ));
            }
        };
        let members = uris.into_iter().map(member).collect::<Result<_, Error>>()?;
        Ok(Self {
            prefix,
            members,
            preferred: AtomicUsize::new(0),
            login,
        })
    }

    pub(crate) async fn compact(&self, revision: i64) -> Result<(), Error> {
        self.call("/etcdserverpb.KV/Compact", &Compaction { revision })
            .await
    }

    /// Whether this user may compact; `None` if etcd did not say. It asks for a revision that does not exist, so it
    /// compacts nothing.
    pub(crate) async fn may_compact(&self) -> Option<bool> {
        let said = self.compact(i64::MAX).await.err()?.to_string();
        if said.contains("future revision") {
            return Some(true);
        }
        said.contains("permission denied").then_some(false)
    }

    /// The members' addresses, in the order of [`Etcd::sizes`].
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &http::Uri> {
        self.members.iter().map(|member| &member.uri)
    }

    /// The size of each member's database. Each member has its own file, and the fullest stops the whole cluster.
    pub(crate) async fn sizes(&self) -> Vec<Result<Size, Status>> {
        let calls = self.members.iter().map(|member| {
            let call = self.signed_in(member, "/etcdserverpb.Maintenance/Status", &());
            tokio::time::timeout(SIZE_TIMEOUT, call)
        });
        let late = |_| Err(Status::deadline_exceeded("no answer"));
        let answers = join_all(Vec::from_iter(calls)).await;
        answers
            .into_iter()
            .map(|answer| answer.unwrap_or_else(late))
            .collect()
    }

    pub(crate) async fn call<Q: Message + Clone + 'static, A: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: &Q,
    ) -> Result<A, Error> {
        let (first, count) = (self.preferred.load(Ordering::Relaxed), self.members.len());
        let (mut tries, mut failures) = (FuturesUnordered::new(), std::collections::BTreeMap::new());
        let until = tokio::time::Instant::now() + CALL_TIMEOUT;
        let hedge_after = HEDGE_AFTER * (1 + request.encoded_len() / HEDGE_BYTES) as u32;
        let mut resting = std::collections::BTreeSet::new();
        for at in (first..).map(|turn| turn % count) {
            if resting.contains(&at) {
                continue;
            }
            tries.push(async move { (at, self.signed_in(&self.members[at], path, request).await) });
            match tokio::time::timeout(hedge_after, tries.next()).await {
                Ok(Some((at, Ok(answer)))) => {
                    self.preferred.store(at, Ordering::Relaxed);
                    return Ok(answer);
                }
                Ok(Some((_, Err(status)))) if status.message().contains("database space exceeded") => {
                    return Err(Error::Quota);
                }
                Ok(Some((_, Err(status))))
                    if TOO_LARGE.iter().any(|text| status.message().contains(text)) =>
                {
                    return Err(Error::Settings(format!(
                        "etcd's limits are too low ({}); start every member with --max-request-bytes of at least 1572864 and \
                         --max-txn-ops of at least 3, as its defaults are",
                        status.message()
                    )));
                }
                Ok(Some((at, Err(status)))) => {
                    failures.insert(at, describe(&status));
                    resting.insert(at);
                }
                // Members that refused during an election may have a leader by now, while the old leader stays silent.
                Ok(None) | Err(_) => resting.clear(),
            }
            if resting.len() == count || tokio::time::Instant::now() >= until {
                break;
            }
        }
        let said = |(at, member): (usize, &Server)| {
            let why = failures.get(&at).map_or("gave no answer", |why| why);
            format!("{} {why}", member.uri)
        };
        let said: Vec<_> = self.members.iter().enumerate().map(said).collect();
        Err(Error::Unavailable(format!(
            "{}; check `etcdctl endpoint health`, --log, cluster.user, cluster.password_file and cluster.tls_dir",
            said.join(", ")
        )))
    }

    async fn signed_in<Q: Message + Clone + 'static, A: Message + Default + 'static>(
        &self,
        member: &Server,
        path: &'static str,
        request: &Q,
    ) -> Result<A, Status> {
        let session = lock(&member.session).clone();
        let Some((name, password)) = &self.login else {
            return member.unary(path, request.clone(), None).await;
        };
        if session != Session::New {
            match member.unary(path, request.clone(), session.token()).await {
                Err(status) if session.is_ended_by(&status) => {}
                answer => return answer,
            }
        }
        let signing_in = member.signing_in.lock().await;
        if *lock(&member.session) == session {
            let password = password.current().to_string();
            let login = Login {
                name: name.clone(),
                password,
            };
            let new = member.sign_in(login).await?;
            *lock(&member.session) = new;
        }
        drop(signing_in);
        let token = lock(&member.session).token();
        member.unary(path, request.clone(), token).await
    }
}

impl Session {
    fn token(&self) -> Option<AsciiMetadataValue> {
        match self {
            Self::Token(token) => Some(token.clone()),
            Self::New | Self::Open => None,
        }
    }

    /// Whether signing in again may get past this refusal.
    fn is_ended_by(&self, status: &Status) -> bool {
        let (code, text) = (status.code(), status.message());
        match self {
            // Authentication was turned on. With a client certificate, etcd takes its common name for the user.
            Self::New | Self::Open => code == Code::PermissionDenied || text.contains("user name"),
            // The token has expired, or etcd's users have changed.
            Self::Token(_) => {
                code == Code::Unauthenticated || (text.contains("revision") && text.contains("is old"))
            }
        }
    }
}

impl Server {
    async fn sign_in(&self, login: Login) -> Result<Session, Status> {
        let answer: LoggedIn = match self.unary("/etcdserverpb.Auth/Authenticate", login, None).await {
            Err(status) if status.message().contains("authentication is not enabled") => {
                return Ok(Session::Open);
            }
            answer => answer?,
        };
        let unusable = |_| Status::unauthenticated("etcd's token is not ASCII");
        let mut token: AsciiMetadataValue = answer.token.parse().map_err(unusable)?;
        token.set_sensitive(true);
        Ok(Session::Token(token))
    }

    async fn unary<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        path: &'static str,
        message: Q,
        token: Option<AsciiMetadataValue>,
    ) -> Result<A, Status> {
        let mut request = Request::new(message);
        // With this header, a member without a leader refuses at once.
        request
            .metadata_mut()
            .insert("hasleader", AsciiMetadataValue::from_static("true"));
        if let Some(token) = token {
            request.metadata_mut().insert("token", token);
        }
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready()
            .await
            .map_err(|error| Status::from_error(error.into()))?;
        Ok(grpc
            .unary(request, PathAndQuery::from_static(path), WholeMessages::default())
            .await?
            .into_inner())
    }
}

fn password(file: &str) -> Result<Secret<String>, Error> {
    Secret::from_file(file.as_ref(), |text| {
        Ok(text.trim_matches(['\r', '\n']).to_owned())
    })
    .map_err(|why| Error::Settings(format!("cluster.password_file {why}")))
}
