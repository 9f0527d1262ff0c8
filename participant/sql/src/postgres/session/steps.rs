//! Takes the steps of a branch that use the agent's tables: the claim of a key, and the proof with the prepare.

use std::time::Duration;

use super::{PostgresSession, rows};
use crate::postgres::errors::code;
use crate::postgres::own::{self, Own, Sender};
use crate::postgres::statements::{self, AFTER_CLAIM};
use crate::postgres::{attestation, limits};
use crate::session::Vote;

impl PostgresSession {
    /// Inserts the proof and prepares, if the branch has written or `always` is set. `None` if it has only read; it may
    /// then still be open.
    pub(super) async fn try_prepare(&mut self, always: bool) -> Result<Option<Vote>, tokio_postgres::Error> {
        let (gid, mut all) = (self.plan.id.for_postgres(), self.opening());
        let mut needs_proof = always || self.has_written;
        if !needs_proof {
            all.push(statements::proof_if_written(&self.plan));
            let answer = self.own().send(&std::mem::take(&mut all)).await?;
            let is_true = |column| answer.get(column).and_then(Option::as_deref) == Some("true");
            let [has_proof, wrote_elsewhere, holds_locks, is_standby] = [0, 1, 2, 3].map(is_true);
            needs_proof = wrote_elsewhere || holds_locks && !self.plan.is_root;
            if !needs_proof && !has_proof {
                if !self.plan.is_root {
                    self.end_reader(&gid, is_standby).await?;
                }
                return Ok(None);
            }
        }
        all.extend(needs_proof.then(|| statements::proof(&self.plan, self.prepares)));
        // After a failed proof, this only rolls back.
        let prepare = Own::Command(format!("PREPARE TRANSACTION '{gid}'").into());
        let vote = match self.plan.asker {
            Some(asker) => attestation::prepare(self.own(), &self.plan, asker, all, prepare).await?,
            None => {
                all.push(prepare);
                self.own().send(&all).await.map(|_| Vote::Prepared(None))?
            }
        };
        self.is_open = false;
        Ok(Some(vote))
    }

    pub(super) async fn ask_if_written(&mut self) -> Result<(), tokio_postgres::Error> {
        let mut all = self.opening();
        all.push(statements::has_written(&self.plan));
        self.ticket = self.own().send(&all).await?.into_iter().next().flatten();
        self.has_written = self.ticket.is_some();
        Ok(())
    }

    /// As `Session::claim`. It comes before the application's statements, so only the cache shows whether those are
    /// prepared.
    pub(super) async fn try_claim(
        &mut self,
        key: &str,
        wait: Duration,
    ) -> Result<Option<String>, tokio_postgres::Error> {
        let prepares = !self.is_open && self.client().statement_cache.size() > 0;
        let mut all = self.opening();
        all.push(limits::for_claim(wait));
        if prepares {
            all.push(statements::claim_if_free(&self.plan, key));
            match (Sender {
                prepares,
                ..self.own()
            })
            .send(&all)
            .await
            {
                Ok(claimed) if claimed.is_empty() => all.clear(),
                Ok(_) => return Ok(None),
                // The pool or a pooler does not keep prepared statements, so the branch begins again with text.
                Err(error) if matches!(code(&error), Some("26000" | "42P05")) => {
                    self.client().statement_cache.clear();
                    all.pop();
                    all.insert(0, Own::Command("ROLLBACK".into()));
                }
                Err(error) => return Err(error),
            }
        }
        let (before, claim) = (own::text(&all), statements::claim(&self.plan, key));
        let sql = format!("{before}{claim}; SELECT {AFTER_CLAIM}");
        let answer = self.client().simple_query(&sql).await?;
        let earlier = rows(&answer).nth_back(1).and_then(|row| row.get(0));
        Ok(earlier.map(str::to_owned))
    }

    /// Ends a called service's branch that has only read, because such a service never learns the outcome. PREPARE
    /// TRANSACTION fails after a NOTIFY, which is the only way to learn that the rollback would lose one.
    async fn end_reader(&mut self, gid: &str, is_standby: bool) -> Result<(), tokio_postgres::Error> {
        if is_standby {
            self.send("ROLLBACK").await?;
        } else {
            self.send(&format!("PREPARE TRANSACTION '{gid}'")).await?;
            self.send(&format!("ROLLBACK PREPARED '{gid}'")).await?;
        }
        self.is_open = false;
        Ok(())
    }
}
