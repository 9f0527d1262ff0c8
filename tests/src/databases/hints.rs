//! Plays an operator who does only what `covenant status` says.

use tokio::time::{Instant, sleep};

use crate::prelude::*;

/// It includes the minute after SUSPECT.
const LIMIT: Duration = Duration::from_secs(200);

impl Server {
    /// The commands that `covenant status` gives now, with or without an owner. `None` if it is green.
    pub async fn hints(&self) -> Result<Option<Vec<String>>> {
        let status = self.covenant("status -o json").await?.json()?;
        if status["total_needs"] == 0 {
            return Ok(None);
        }
        let hints = status.list("next_step.commands").into_iter().flatten();
        let hints = hints.chain([&status["error"]["next"]]);
        let command = |one: &Value| Some(one.as_str()?.strip_prefix("covenant ")?.to_owned());
        Ok(Some(hints.filter_map(command).collect()))
    }

    /// Runs one of those commands, and confirms it. Its exit code is left to the next status to judge.
    pub async fn run_hint(&self, hint: &str) -> Result<Ran> {
        covenant(hint.replace("--reason", "--yes --reason"))
            .env("COVENANT_ENDPOINT", self.url())
            .await
    }

    /// Follows the hints until the status is green, and returns the commands that it ran. `correct` gets the list of
    /// losses as CSV, and repairs the data.
    pub async fn follow_hints(
        &self,
        mut correct: impl AsyncFnMut(&str) -> Result<()>,
    ) -> Result<Vec<String>> {
        let (mut followed, until) = (Vec::new(), Instant::now() + LIMIT);
        while let Some(hints) = self.hints().await? {
            if Instant::now() > until {
                bail!("after {followed:?}: {}", self.covenant("status").await?);
            }
            for hint in hints {
                let ran = self.run_hint(&hint).await?;
                if hint.starts_with("reconcile --csv") {
                    correct(&ran.stdout).await?;
                }
                followed.push(hint);
            }
            followed.dedup();
            sleep(Duration::from_secs(1)).await;
        }
        Ok(followed)
    }
}
