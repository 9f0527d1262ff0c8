//! Keeps a dialer connected to the coordinator that owns the cluster's log.
//!
//! A single address is used directly until it answers NOT_OWNER. In a cluster, the client searches for the owner, or
//! else uses a standby. A refusing or silent connection is cut only when another member says it is the owner.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::Uri;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use tonic_types::StatusExt;
use tower::BoxError;

use crate::connector::{Connector, Opened, resolve};
use crate::search::{Answer, Found, Member, POLL, search};
use crate::socket::Control;
use crate::{Denied, lock};

/// How long a connection attempt waits for an owner. Clients allow a second for the whole attempt.
const CONNECT_SEARCH: Duration = Duration::from_millis(600);

/// A search restarts after this time, with new connections and new DNS answers.
const WATCH_SEARCH: Duration = Duration::from_secs(1);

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
    list.split(',')
        .map(str::trim)
        .filter(|url| !url.is_empty())
        .map(parse)
        .collect()
}

/// What a dialer and its clones know of their cluster.
#[derive(Default, Debug)]
pub(crate) struct Follower {
    given: Vec<Uri>,
    last_owner: Mutex<Option<Uri>>,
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
            lock(&self.connection).doubted.notify_one();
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
        if self.is_cluster.load(Relaxed) {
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
            *lock(&self.last_owner) = Some(owner.uri.clone());
        }
        found
    }

    async fn watch(&self, connector: &Connector, uri: &Uri, address: SocketAddr, control: &Control) {
        while control.check().is_ok() {
            tokio::select! {
                () = control.doubted.notified() => {}
                () = silence(control), if self.is_cluster.load(Relaxed) => {}
            }
            if !self.is_cluster.load(Relaxed) && !self.has_raw_calls.load(Relaxed) {
                continue;
            }
            // This member is asked first, because a search could find it under another address.
            let stays = match timeout(
                CONNECT_SEARCH,
                Member::new(connector, uri, address).ask(connector),
            )
            .await
            {
                Ok(Ok(answer)) => matches!(answer, Answer::Owner),
                Ok(Err(status)) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => return,
                _ => !self.is_cluster.load(Relaxed),
            };
            if !stays && self.wait_for_owner(connector).await != address {
                control.cut("another coordinator is the owner now");
            }
            self.found.notify_waiters();
        }
    }

    async fn wait_for_owner(&self, connector: &Connector) -> SocketAddr {
        self.is_cluster.store(true, Relaxed);
        loop {
            if let Found::Owner(owner) = self.search(connector, WATCH_SEARCH).await {
                return owner.address;
            }
            sleep(POLL).await;
        }
    }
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
