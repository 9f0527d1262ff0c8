//! Creates a member and starts its background tasks.

use std::sync::Arc;

use crate::{About, Error, Member, Replica, Settings, announce, doubt, health};

impl Member {
    /// Checks the settings, and only then opens the replica. [`Member::stand_by`] comes next.
    ///
    /// # Errors
    /// [`Error::Settings`], and what `replica` returns.
    pub fn new(
        settings: &Settings,
        about: About,
        replica: impl FnOnce() -> Result<Replica, Error>,
    ) -> Result<Arc<Self>, Error> {
        let member = Arc::new(Self::unstarted(settings, about, replica)?);
        let runtime = member.log.runtime;
        runtime.spawn(announce::run(Arc::downgrade(&member)));
        runtime.spawn(health::run(Arc::downgrade(&member)));
        runtime.spawn(doubt::run(Arc::downgrade(&member)));
        Ok(member)
    }
}
