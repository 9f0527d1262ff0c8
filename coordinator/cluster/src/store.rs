//! The seam between the log's rules and the two stores that can hold it. No other module knows which one it is.

mod etcd;
mod postgres;
mod request;

use std::sync::LazyLock;
use std::time::Duration;

use covenant_proto::log::v1::ImageChange;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::{Error, Settings};
use etcd::Etcd;
pub(crate) use etcd::Pulse;
use postgres::Postgres;
pub(crate) use request::{Answer, Change, Fold, Health, Place, Request, Space};

/// A separate thread for the store: the journal's thread blocks on it, and a busy server must not delay heartbeats.
static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("cluster")
        .enable_all()
        .build()
});

pub(crate) fn runtime() -> Result<&'static Handle, Error> {
    let failed = |error| Error::Settings(format!("no thread for the log: {error}"));
    RUNTIME.as_ref().map(Runtime::handle).map_err(failed)
}

pub(crate) struct Store(Kind);

enum Kind {
    Etcd(Etcd),
    Postgres(Postgres),
}

/// What a member's looks at the store's health remember.
#[derive(Default)]
pub(crate) struct Watch(etcd::Watch, postgres::Watch);

/// What the owner's upkeep of the store remembers.
#[derive(Default)]
pub(crate) struct Upkeep {
    compaction: etcd::Compactor,
    has_deleted_replaced: bool,
}

impl Store {
    /// Also returns the log's URL, without a password.
    pub(crate) fn new(settings: &Settings, runtime: &'static Handle) -> Result<(Self, String), Error> {
        let (url, kind) = match settings.is_postgres() {
            true => Postgres::new(settings, runtime).map(|it| (it.shown(), Kind::Postgres(it)))?,
            false => (settings.url.clone(), Kind::Etcd(Etcd::new(settings, runtime)?)),
        };
        Ok((Self(kind), url))
    }

    pub(crate) async fn run(&self, request: Request) -> Result<Answer, Error> {
        match &self.0 {
            Kind::Etcd(etcd) => etcd.run(request).await,
            Kind::Postgres(postgres) => postgres.run(request).await,
        }
    }

    /// Whether old batches are folded into values, so that the store has the whole log. Otherwise they are deleted, and
    /// only the replicas have the history.
    pub(crate) fn keeps_history(&self) -> bool {
        matches!(self.0, Kind::Postgres(_))
    }

    /// Whether it can fail over or be restored to an earlier state, as a part of its ordinary life (H12 to H14).
    pub(crate) fn can_go_back(&self) -> bool {
        matches!(self.0, Kind::Postgres(_))
    }

    /// What to do if a log should move in, and the store has one already.
    pub(crate) fn way_to_room(&self) -> &'static str {
        match self.0 {
            Kind::Etcd(_) => "give another /PREFIX",
            Kind::Postgres(_) => {
                "give another database, or drop the schema covenant_log if that log was moved out"
            }
        }
    }

    /// Fails if the store would refuse our largest request, or could lose it.
    pub(crate) async fn check_settings(&self) -> Result<(), Error> {
        match &self.0 {
            Kind::Etcd(etcd) => etcd.check_limits().await,
            Kind::Postgres(postgres) => postgres.check_settings().await,
        }
    }

    /// Fails if a failover of the store could lose a write.
    pub(crate) async fn check_standbys(&self) -> Result<(), Error> {
        match &self.0 {
            Kind::Etcd(_) => Ok(()),
            Kind::Postgres(postgres) => postgres.check_standbys().await,
        }
    }

    /// Fails if a log could not be created there.
    pub(crate) async fn check_may_create(&self) -> Result<(), Error> {
        match &self.0 {
            Kind::Etcd(_) => Ok(()),
            Kind::Postgres(postgres) => postgres.check_may_create().await,
        }
    }

    /// Brings what the store runs for us up to date, before a member's first read.
    pub(crate) async fn update(&self) -> Result<(), Error> {
        match &self.0 {
            Kind::Etcd(_) => Ok(()),
            Kind::Postgres(postgres) => postgres.update_functions().await,
        }
    }

    /// Renews a pulse. Returns whether the store has pulses, and confirmed that within `timeout`.
    pub(crate) async fn beat(&self, pulse: Pulse, timeout: Duration) -> bool {
        match &self.0 {
            Kind::Etcd(etcd) => pulse.beat(etcd, timeout).await,
            Kind::Postgres(_) => false,
        }
    }

    /// The pulse has not been renewed for at least this long. `None` if the store does not have it.
    pub(crate) async fn silence(&self, pulse: Pulse) -> Result<Option<Duration>, Error> {
        match &self.0 {
            Kind::Etcd(etcd) => pulse.silence(etcd).await,
            Kind::Postgres(_) => Ok(None),
        }
    }

    /// One page of the folded values that follow a key, which begins with its space.
    pub(crate) fn values_after(
        &self,
        key: Vec<u8>,
    ) -> impl Future<Output = Result<Vec<ImageChange>, Error>> + use<> {
        let postgres = match &self.0 {
            Kind::Etcd(_) => None,
            Kind::Postgres(postgres) => Some(postgres.clone()),
        };
        async move {
            match postgres {
                Some(postgres) => postgres.values_after(key).await,
                None => Ok(Vec::new()),
            }
        }
    }

    /// Deletes some batches of an interrupted rewrite below this offset. Returns whether more may be left.
    pub(crate) async fn delete_uploads_below(&self, offset: u64) -> Result<bool, Error> {
        match &self.0 {
            Kind::Etcd(_) => Ok(false),
            Kind::Postgres(postgres) => postgres.delete_uploads_below(offset).await,
        }
    }

    /// Frees some space that the log no longer needs. `revision` and `end` are those of the last state.
    pub(crate) async fn tidy(
        &self,
        upkeep: &mut Upkeep,
        settings: &Settings,
        space: Space,
        revision: i64,
        end: u64,
    ) {
        match &self.0 {
            Kind::Etcd(etcd) => upkeep.compaction.run(etcd, settings, space, revision, end).await,
            Kind::Postgres(_) if upkeep.has_deleted_replaced => {}
            Kind::Postgres(postgres) => {
                upkeep.has_deleted_replaced = !postgres.delete_replaced().await.unwrap_or(true)
            }
        }
    }

    /// Asks for the store's size, and for what else may need an operator. `has_log` says that the log was found there.
    pub(crate) async fn look(&self, watch: &mut Watch, settings: &Settings, has_log: bool) -> Health {
        match &self.0 {
            Kind::Etcd(etcd) => watch.0.look(etcd, settings, has_log).await,
            Kind::Postgres(postgres) => watch.1.look(postgres).await,
        }
    }

    /// What does not stop a start, but needs an operator sooner or later.
    pub(crate) async fn warnings(&self, settings: &Settings) -> Result<Vec<String>, Error> {
        match &self.0 {
            Kind::Etcd(etcd) => Ok(etcd.warnings(settings).await),
            Kind::Postgres(postgres) => postgres.warnings().await,
        }
    }
}
