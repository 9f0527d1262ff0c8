//! Keeps a dialer connected to the coordinator that owns the cluster's log.
//!
//! A single address is used directly until it answers NOT_OWNER. In a cluster, the client searches for the owner, or
//! else uses a standby. A refusing or silent connection is cut only when another member says it is the owner.
//!
//! A single URL may be a balancer's, and a channel cannot take over the connection on which a search has found the owner. So
//! if the next connection misses the owner, the same address is dialled again. A search in between would use up the owner's turn.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use http::Uri;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};
use tonic_types::StatusExt;
use tower::BoxError;

use crate::connector::{Connector, Opened, resolve};
use crate::search::{Answer, FURTHER_TRIES, Found, Member, POLL, search};
use crate::socket::Control;
use crate::{Denied, lock};

/// How long a connection attempt waits for an owner. Clients allow a second for the whole attempt.
const CONNECT_SEARCH: Duration = Duration::from_millis(600);

/// A search restarts after this time, with new connections and new DNS answers.
const WATCH_SEARCH: Duration = Duration::from_secs(1);

/// How long the result of a search is used for new connections.
const REDIAL_TIME: Duration = Duration::from_secs(3);

/// Silent periods before the dialer looks for the owner. By default a coordinator pings an idle connection every 2 s.
const SILENT_PERIODS: u32 = 9;
const PERIOD: Duration = Duration::from_millis(250);

/// Parses URLs that are separated by commas. Later ones may leave out the scheme. The result is never empty.
///
/// # Errors
/// What is wrong with the list.
pub fn addresses(list: &str) -> Result<Vec<Uri>, String> {
    let scheme = list
        .trim()
        .split_once("://")
        .unwrap_or_default()
        .0
        .to_ascii_lowercase();
    if !matches!(&*scheme, "http" | "https") {
        return Err("it does not begin with http:// or https://".to_owned());
    }
    let parse = |url: &str| match url.split_once("://").unwrap_or((&scheme, url)) {
        (own, _) if !own.eq_ignore_ascii_case(&scheme) => Err(format!("it mixes {scheme}:// and {own}://")),
        (_, rest) => Uri::try_from(format!("{scheme}://{rest}")).map_err(|error| error.to_string()),
    };
    let urls = list.split(',').map(str::trim);
    urls.filter(|url| !url.is_empty()).map(parse).collect()
}

/// When the owner was found, and its address, once for each connection that may go there without a new search.
type Redials = (Option<Instant>, Vec<(Uri, SocketAddr)>);

/// What a dialer and its clones know of their cluster.
#[derive(Default, Debug)]
pub(crate) struct Follower {
    given: Vec<Uri>,
    last_owner: Mutex<Option<Uri>>,
    redials: Mutex<Redials>,
    is_cluster: AtomicBool,
    pub(crate) has_raw_calls: AtomicBool,
    connection: Mutex<Arc<Control>>,
    pub(crate) found: Notify,
}

impl Follower {
    pub(crate) fn new(given: Vec<Uri>) -> Self {
        Self {
            is_cluster: (given.len() > 1).into(),
            given,
            ..Self::default()
        }
    }

    /// Takes note of a failed call, and returns the pause before the next try.
    pub(crate) fn failed(&self, status: &Status, usual: Duration) -> Duration {
        let refusal = status.get_details_error_info();
        if refusal.as_ref().is_some_and(|info| info.reason == "NOT_OWNER") {
            self.is_cluster.store(true, Relaxed);
            let connection = lock(&self.connection);
            connection.is_standby.store(true, Relaxed);
            connection.doubted.notify_one();
        }
        let would_repeat =
            refusal.is_some() && status.code() != Code::Unavailable || Denied::among(status).is_some();
        if would_repeat || !self.is_cluster.load(Relaxed) {
            return usual;
        }
        // The remainder keeps the jitter of `usual`.
        usual.min(POLL + Duration::from_millis((usual.as_millis() % POLL.as_millis()) as u64))
    }

    pub(crate) async fn connect(
        self: Arc<Self>,
        connector: Connector,
        mut uri: Uri,
    ) -> Result<Opened, BoxError> {
        let mut addresses = Vec::new();
        if !self.is_cluster.load(Relaxed) {
            addresses = resolve(&uri).await?;
            // One IPv4 and one IPv6 address count as one machine, as for localhost.
            let differ = |a: &SocketAddr| addresses.iter().any(|b| a != b && a.is_ipv4() == b.is_ipv4());
            self.is_cluster.fetch_or(addresses.iter().any(differ), Relaxed);
        }
        let last = std::mem::take(&mut *lock(&self.connection));
        if !has_missed(&last) {
            self.redials().1.clear();
        }
        let redial = self.redials().1.pop();
        if let Some((owner, address)) = redial {
            (uri, addresses) = (owner, vec![address]);
        } else if self.is_cluster.load(Relaxed) {
            (uri, addresses) = match self.search(&connector, CONNECT_SEARCH).await {
                Found::Owner(member) | Found::Other(member) => (member.uri, vec![member.address]),
                Found::Nobody(error) => return Err(error),
            };
        }
        let opened = connector.open(&uri, &addresses).await?;
        let (control, address) = (Arc::clone(&opened.control), opened.address);
        *lock(&self.connection) = Arc::clone(&control);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = control.closed.notified() => {}
                () = self.watch(&connector, &uri, address, &control) => {}
            }
        });
        Ok(opened)
    }

    async fn search(&self, connector: &Connector, limit: Duration) -> Found {
        let last_owner = lock(&self.last_owner).clone();
        let found = search(connector, &self.given, last_owner, limit).await;
        if let Found::Owner(owner) = &found {
            self.note_owner(&owner.uri, owner.address);
        }
        found
    }

    fn redials(&self) -> MutexGuard<'_, Redials> {
        let mut redials = lock(&self.redials);
        if redials.0.is_some_and(|found| found.elapsed() > REDIAL_TIME) {
            redials.1.clear();
        }
        redials
    }

    fn note_owner(&self, uri: &Uri, address: SocketAddr) {
        *lock(&self.last_owner) = Some(uri.clone());
        let tries = if self.given == [uri.clone()] {
            FURTHER_TRIES
        } else {
            0
        };
        *lock(&self.redials) = (Some(Instant::now()), vec![(uri.clone(), address); tries]);
    }

    async fn watch(&self, connector: &Connector, uri: &Uri, address: SocketAddr, control: &Control) {
        let may_redial = || !self.redials().1.is_empty();
        while control.check().is_ok() {
            let is_silent = tokio::select! {
                () = control.doubted.notified() => false,
                () = sleep(CONNECT_SEARCH), if may_redial() && !control.has_spoken() => match control.has_spoken() {
                    true => continue,
                    false => true,
                },
                () = silence(control) => true,
            };
            if may_redial() {
                // The callers read their refusals meanwhile. A call that is cut off would count as "may have run".
                sleep(POLL / 2).await;
            }
            if may_redial() && has_missed(control) {
                control.cut("this connection does not lead to the owner");
            } else if is_silent || self.is_cluster.load(Relaxed) || self.has_raw_calls.load(Relaxed) {
                // This member is asked first, because a search could find it under another address.
                let ask = || async {
                    let member = Member::new(connector, uri, address);
                    timeout(CONNECT_SEARCH, member.ask(connector)).await
                };
                let mut answer = ask().await;
                // A balancer may have led the question to the frozen member too.
                if answer.is_err() && !self.is_cluster.load(Relaxed) {
                    answer = ask().await;
                }
                match answer {
                    Ok(Ok(Answer::Owner)) => self.note_owner(uri, address),
                    Ok(Err(status)) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => {
                        return;
                    }
                    Ok(Err(_)) | Err(_) if !self.is_cluster.load(Relaxed) => {}
                    _ if self
                        .has_moved(connector, address, is_silent.then_some(control))
                        .await =>
                    {
                        control.is_standby.store(true, Relaxed);
                        control.cut("another coordinator is the owner now");
                        return self.found.notify_waiters();
                    }
                    _ => {}
                }
                control.is_standby.store(false, Relaxed);
            }
            self.found.notify_waiters();
        }
    }

    /// Waits for an owner, and returns whether it is another member than the one behind the connection to `address`.
    async fn has_moved(&self, connector: &Connector, address: SocketAddr, silent: Option<&Control>) -> bool {
        self.is_cluster.store(true, Relaxed);
        let began = Instant::now();
        loop {
            match self.search(connector, WATCH_SEARCH).await {
                Found::Owner(owner) if owner.address != address => {
                    self.redials().1.push((owner.uri, owner.address));
                    return true;
                }
                Found::Owner(_) => break,
                Found::Other(_) | Found::Nobody(_) => sleep(POLL).await,
            }
        }
        // A balancer has the new owner at the same address. But an owner that is found at once may only ping rarely, and one
        // that has woken up speaks soon.
        let Some(control) = silent.filter(|_| began.elapsed() > CONNECT_SEARCH) else {
            return false;
        };
        sleep(POLL).await;
        !control.was_heard.load(Relaxed)
    }
}

/// Whether a connection has led to a standby, or to nobody.
fn has_missed(control: &Control) -> bool {
    control.is_standby.load(Relaxed) || !control.has_spoken()
}

async fn silence(control: &Control) {
    let mut periods = 0;
    while periods < SILENT_PERIODS {
        sleep(PERIOD).await;
        periods = if control.was_heard.swap(false, Relaxed) {
            0
        } else {
            periods + 1
        };
    }
}
