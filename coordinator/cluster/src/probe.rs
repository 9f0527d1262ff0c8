//! Looks at a shared log without becoming a member of its cluster, and creates the log for a first start.

use crate::log::Log;
use crate::{Error, Identities, Settings};

/// A connection to the store of one log.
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

    /// The log's URL, without a password.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.log.url
    }

    /// Whether the store has the log. It changes nothing.
    ///
    /// # Errors
    /// If the store would refuse or could lose a coordinator's writes, or the log is closed for good.
    pub async fn has_log(&self) -> Result<bool, Error> {
        self.log.store.check_settings().await?;
        let state = self.log.confirmed_state().await?;
        if state.head.is_none() {
            self.log.store.check_may_create().await?;
        }
        let closed = state.closed.clone().filter(|_| !state.has_gone_back());
        closed.map_or(Ok(state.head.is_some()), |why| Err(Error::Closed(why)))
    }

    /// The identity of each database that the log works with, by name. It is empty until a coordinator has tested them.
    ///
    /// # Errors
    /// If the store cannot be used.
    pub async fn databases(&self) -> Result<Identities, Error> {
        Ok(self.log.read(None).await?.databases)
    }

    /// Creates the log, unless there is one.
    ///
    /// # Errors
    /// If the store cannot be used.
    pub async fn create_log(&self) -> Result<(), Error> {
        self.log.create().await.map(drop)
    }

    /// What does not stop a start, but needs an operator sooner or later: a member that does not answer, or too little room.
    pub async fn warnings(&self) -> Vec<String> {
        self.try_warnings()
            .await
            .unwrap_or_else(|why| vec![why.to_string()])
    }

    async fn try_warnings(&self) -> Result<Vec<String>, Error> {
        let mut warnings = self.log.store.warnings(&self.settings).await?;
        let state = match self.log.store.can_go_back() {
            true => self.log.state().await?,
            false => return Ok(warnings),
        };
        if state.change().is_some() || state.has_gone_back() {
            let why = "the log's database has failed over, was restored or is a clone, so nothing is decided; \
                `covenant status` says how to go on";
            warnings.push(why.to_owned());
        }
        Ok(warnings)
    }
}
