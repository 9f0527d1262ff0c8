//! Looks at the log on etcd without becoming a member of its cluster, and creates the log for a first start.

use crate::log::{Log, Mark};
use crate::space::Space;
use crate::{Error, Settings, etcd, space_watch};

/// A connection to the etcd of one log.
pub struct Probe {
    log: Log,
    settings: Settings,
}

impl Probe {
    /// # Errors
    /// [`Error::Settings`].
    pub fn new(settings: &Settings) -> Result<Self, Error> {
        let (log, settings) = (Log::new(settings)?, settings.clone());
        Ok(Self { log, settings })
    }

    /// Whether etcd has the log. It changes nothing.
    ///
    /// # Errors
    /// If etcd would refuse a coordinator's largest write, or the log is closed.
    pub async fn has_log(&self) -> Result<bool, Error> {
        let state = self.log.check_limits().await?;
        state
            .closed
            .map_or(Ok(state.head.is_some()), |why| Err(Error::Closed(why)))
    }

    /// Creates the log, unless there is one.
    ///
    /// # Errors
    /// If etcd cannot be used.
    pub async fn create_log(&self) -> Result<(), Error> {
        self.log.create(Mark::beginning(crate::random()?)).await.map(drop)
    }

    /// What does not stop a start, but needs an operator sooner or later: a member that does not answer, or too little room.
    pub async fn warnings(&self) -> Vec<String> {
        let (etcd, mut warnings, mut spaces) = (&self.log.etcd, Vec::new(), Vec::new());
        let mut is_size_denied = false;
        for (address, size) in etcd.addresses().zip(etcd.sizes().await) {
            match size {
                Ok(size) => spaces.push(Space::of(&size, &self.settings)),
                Err(status) if status.code() == tonic::Code::PermissionDenied => is_size_denied = true,
                Err(status) => warnings.push(format!(
                    "the member {address} cannot be used: {}",
                    etcd::describe(&status)
                )),
            }
        }
        let fullest = Space {
            is_compaction_denied: self.settings.compact && etcd.may_compact().await == Some(false),
            ..Space::fullest(spaces)
        };
        warnings.extend(space_watch::warning(&fullest, &self.settings, is_size_denied));
        warnings.extend(fullest.problems().into_iter().map(|(_, why)| why));
        warnings
    }
}
