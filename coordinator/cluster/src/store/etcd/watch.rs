//! Asks etcd for its size and for the right to compact, and says what is unwise about its setup.

use std::time::{Duration, Instant};

use super::Etcd;
use super::wire::Size;
use crate::Settings;
use crate::channel::describe;
use crate::store::{Health, Space};

const PERIOD: Duration = Duration::from_secs(1);

/// How often the right to compact is checked. An operator may change roles, or turn authentication on, at any time.
const RIGHT_PERIOD: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(in crate::store) struct Watch {
    right_checked: Option<Instant>,
    is_compaction_denied: bool,
    has_warned: bool,
}

impl Watch {
    pub(in crate::store) async fn look(&mut self, etcd: &Etcd, settings: &Settings, has_log: bool) -> Health {
        let sizes = etcd.sizes().await;
        if settings.compact
            && has_log
            && self.right_checked.is_none_or(|at| at.elapsed() > RIGHT_PERIOD)
            && let Some(may) = etcd.may_compact().await
        {
            (self.is_compaction_denied, self.right_checked) = (!may, Some(Instant::now()));
        }
        let is_denied = |size: &Result<Size, tonic::Status>| {
            size.as_ref()
                .is_err_and(|status| status.code() == tonic::Code::PermissionDenied)
        };
        let spaces = sizes.iter().flatten().map(|size| Space::of(size, settings));
        // Forget sizes that can no longer be read, or an old one could refuse work for ever.
        let space = Space {
            is_compaction_denied: self.is_compaction_denied,
            ..Space::fullest(spaces)
        };
        if !self.has_warned
            && let Some(why) = warning(&space, settings, sizes.iter().all(is_denied))
        {
            self.has_warned = true;
            tracing::warn!("{why}");
        }
        Health {
            found: Some((space, space.problems())),
            login_failure: None,
            pause: PERIOD,
        }
    }
}

impl Etcd {
    /// A member that does not answer, or too little room.
    pub(in crate::store) async fn warnings(&self, settings: &Settings) -> Vec<String> {
        let (mut warnings, mut spaces) = (Vec::new(), Vec::new());
        let mut is_size_denied = false;
        for (address, size) in self.addresses().zip(self.sizes().await) {
            match size {
                Ok(size) => spaces.push(Space::of(&size, settings)),
                Err(status) if status.code() == tonic::Code::PermissionDenied => is_size_denied = true,
                Err(status) => warnings.push(format!(
                    "the member {address} cannot be used: {}",
                    describe(&status)
                )),
            }
        }
        let fullest = Space {
            is_compaction_denied: settings.compact && self.may_compact().await == Some(false),
            ..Space::fullest(spaces)
        };
        warnings.extend(warning(&fullest, settings, is_size_denied));
        warnings.extend(fullest.problems().into_iter().map(|(_, why)| why));
        warnings
    }
}

/// What is unwise about the setup, although nothing is wrong yet.
fn warning(space: &Space, settings: &Settings, is_size_denied: bool) -> Option<String> {
    if is_size_denied {
        let why = "this release of etcd reports its size only to the role root, so there is no warning \
             before it is full; upgrade etcd to its latest patch release, or watch its own metrics";
        return Some(why.to_owned());
    }
    let (quota, needed) = (space.quota_bytes, 2 * settings.max_kept_bytes());
    (!space.is_quota_assumed && (1..needed).contains(&quota)).then(|| {
        format!(
            "etcd's quota is {quota} bytes, and the log may need {needed} (16 times cluster.keep_bytes); raise etcd's \
             --quota-backend-bytes, or lower cluster.keep_bytes"
        )
    })
}
