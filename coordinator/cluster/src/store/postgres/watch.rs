//! Asks PostgreSQL for its size and its health, and tests that a new login works.

use std::time::{Duration, Instant};

use super::Postgres;
use crate::Error;
use crate::store::{Health, Space};

const PERIOD: Duration = Duration::from_secs(5);

/// The same after a look without an answer.
const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// How often a new login is tested, while the last one has worked.
const LOGIN_PERIOD: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(in crate::store) struct Watch {
    /// `None` before the first look.
    logged_in: Option<Instant>,
    has_failed: bool,
}

impl Watch {
    pub(in crate::store) async fn look(&mut self, postgres: &Postgres) -> Health {
        let logged_in = self.logged_in.get_or_insert_with(|| {
            postgres.warning().inspect(|why| tracing::warn!("{why}"));
            Instant::now()
        });
        let mut login_failure = None;
        if logged_in.elapsed() > LOGIN_PERIOD {
            let failure = postgres.test_login().await.err();
            if failure.is_none() {
                *logged_in = Instant::now();
            }
            // As for a database, only the second failure in a row counts.
            let is_second = std::mem::replace(&mut self.has_failed, failure.is_some());
            login_failure = failure.filter(|_| is_second);
        }
        let found = postgres.health().await.ok();
        Health {
            pause: if found.is_some() { PERIOD } else { RETRY_PERIOD },
            found: found.map(|(bytes, problems)| {
                (
                    Space {
                        bytes,
                        ..Space::default()
                    },
                    problems,
                )
            }),
            login_failure,
        }
    }
}

impl Postgres {
    pub(in crate::store) async fn warnings(&self) -> Result<Vec<String>, Error> {
        let problems = self.health().await?.1.into_iter().map(|(_, why)| why);
        Ok(self.warning().into_iter().chain(problems).collect())
    }
}
