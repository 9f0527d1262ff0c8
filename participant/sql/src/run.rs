//! Runs a block in a transaction: again after a conflict, and at most once per business key.

use std::time::Duration;

use covenant_rules::Backoff;

use crate::protocol::wire::wall_clock;
use crate::reach::{inside, refuse_inside};
use crate::transaction::Ender;
use crate::{Committed, Covenant, Error, Transaction};

/// The longest key, in bytes.
pub const MAX_KEY_BYTES: usize = 255;

/// The pauses between runs. Their jitter keeps two transactions that deadlocked from meeting again.
const PAUSES: Backoff = Backoff {
    base_ms: 10,
    cap_ms: 1_000,
};

/// How often `run` repeats the victim of a deadlock, besides its ordinary runs. A repetition keeps the age of the first run,
/// so it soon is the oldest transaction of any cycle, and is not chosen again.
pub const MAX_DEADLOCK_REPEATS: u32 = 50;

/// The longest pause of a victim grows by this many milliseconds with each repetition, up to the cap.
const VICTIM_PAUSE_MS: u64 = 10;
const VICTIM_PAUSE_CAP_MS: u64 = 100;

/// Counts the repetitions of one block.
struct Repeats {
    runs: u32,
    ordinary: u32,
    as_victim: u32,
}

impl Repeats {
    /// Pauses before another run, or returns false if the limit for this kind of error is reached.
    async fn allow(&mut self, error: &Error) -> bool {
        let pause = if matches!(error, Error::Deadlock { .. }) {
            self.as_victim += 1;
            let longest = (VICTIM_PAUSE_MS * u64::from(self.as_victim)).min(VICTIM_PAUSE_CAP_MS);
            (self.as_victim <= MAX_DEADLOCK_REPEATS).then(|| Duration::from_millis(fastrand::u64(..=longest)))
        } else {
            self.ordinary += 1;
            (self.ordinary < self.runs).then(|| PAUSES.random_pause(self.ordinary - 1, fastrand::u64(..)))
        };
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
        pause.is_some()
    }

    async fn allow_if_worthwhile(&mut self, error: &Error) -> bool {
        error.is_worth_a_new_run() && self.allow(error).await
    }
}

/// A run whose outcome, or whose wait for the key, ended as unknown.
struct Doubt<T> {
    error: Error,
    own: Option<(Transaction, T)>,
}

impl Covenant {
    /// Begins a transaction that takes effect at most once for this key, whichever replica runs it. If another transaction
    /// holds the key, this waits for its end, for at most the lock timeout.
    ///
    /// # Errors
    /// [`Error::AlreadyDone`] if the key has taken effect, and [`Error::Unknown`] if the wait timed out or was cancelled.
    /// Any other error says nothing about earlier transactions with the key.
    pub async fn begin_with_key(&self, key: &str) -> Result<Transaction, Error> {
        self.start(Some(key), Ender::Application, wall_clock()).await
    }

    /// Runs the block in a transaction, and commits if it returns `Ok`. The work takes effect at most once for this key of
    /// 1 to 255 bytes, so after any error the same call is safe, from any replica.
    ///
    /// The block runs again in a new transaction after a conflict or a deadlock, so it should have no effects outside the
    /// transaction. After an unknown outcome the key tells what happened: the call returns the block's value or runs the block again.
    ///
    /// # Errors
    /// The block's error, or as [`Covenant::begin_with_key`] and [`Transaction::commit`]. A victim that is not repeated gets
    /// [`Error::Deadlock`], and a partial effect gives [`Error::NotAtomic`], whatever the block made of the failure. Inside
    /// another block, it is [`Error::Misuse`] without [`outside`](crate::outside).
    pub async fn run<T, E, F>(
        &self,
        key: &str,
        block: impl FnMut(Transaction) -> F,
    ) -> Result<Committed<T>, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        self.repeat(Some(key), block).await
    }

    /// As [`Covenant::run`], but an unknown outcome is returned at once, and a second call does the work a second time.
    ///
    /// # Errors
    /// The block's error, or as [`Transaction::commit`].
    pub async fn run_without_key<T, E, F>(
        &self,
        block: impl FnMut(Transaction) -> F,
    ) -> Result<Committed<T>, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        self.repeat(None, block).await
    }

    async fn repeat<T, E, F>(
        &self,
        key: Option<&str>,
        mut block: impl FnMut(Transaction) -> F,
    ) -> Result<Committed<T>, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        refuse_inside("NESTED", "`run`")?;
        let (first_run, mut doubt) = (wall_clock(), None::<Doubt<T>>);
        let mut repeats = Repeats {
            runs: self.settings.runs,
            ordinary: 0,
            as_victim: 0,
        };
        let mut unanswered = Vec::new();
        let failure = loop {
            let tx = match self.start(key, Ender::Library, first_run).await {
                Ok(tx) => tx,
                Err(done @ Error::AlreadyDone { .. }) => return Ok(settle(done, doubt).await?),
                Err(error) => {
                    if matches!(error, Error::Unknown { .. }) {
                        doubt.get_or_insert(Doubt {
                            error: error.clone(),
                            own: None,
                        });
                    }
                    if (doubt.is_some() || error.is_worth_a_new_run()) && repeats.allow(&error).await {
                        continue;
                    }
                    match doubt {
                        Some(doubt) => return Err(doubt.error.into()),
                        None => break error.into(),
                    }
                }
            };
            // This run has the key, so every earlier one was rolled back, or the key's database has lost it.
            doubt = None;
            let _guard = tx.roll_back_on_drop();
            let value = match inside(&tx, block(tx.clone())).await {
                Ok(value) => value,
                Err(error) => match tx.abort_with_reason().await {
                    Some(reason) if repeats.allow_if_worthwhile(&reason).await => continue,
                    Some(reason @ Error::NotAtomic { .. }) => return Err(reason.into()),
                    Some(reason @ Error::Deadlock { .. }) => break reason.into(),
                    _ => break error,
                },
            };
            match tx.commit_now().await {
                Ok(committed) => return Ok(committed.with(value)),
                Err(error @ Error::Unknown { .. }) if key.is_some() && repeats.allow(&error).await => {
                    unanswered.push(tx.clone());
                    let own = Some((tx, value));
                    doubt = Some(Doubt { error, own });
                }
                Err(error) if repeats.allow_if_worthwhile(&error).await => {}
                Err(error) if error.had_no_effect() => break error.into(),
                Err(error) => return Err(error.into()),
            }
        };
        Err(remaining_doubt(&unanswered).await.map_or(failure, E::from))
    }

    async fn start(&self, key: Option<&str>, ender: Ender, first_run: u64) -> Result<Transaction, Error> {
        let tx = Transaction::begin(&self.settings, ender, first_run);
        let Some(key) = key else { return Ok(tx) };
        if !(1..=MAX_KEY_BYTES).contains(&key.len()) || key.contains('\0') {
            let length = key.len();
            let message =
                format!("the key has {length} bytes; give 1 to {MAX_KEY_BYTES} bytes, none of them NUL");
            return Err(Error::misuse("BAD_ARGUMENT", message));
        }
        let database = self.settings.keys_in.as_deref().ok_or_else(|| {
            Error::Setup("no database is named for keys; give the builder `keys_in`".to_owned())
        })?;
        let error = match tx.claim(database, key).await {
            Ok(None) => return Ok(tx),
            Ok(Some(transaction_id)) => Error::AlreadyDone {
                key: key.to_owned(),
                transaction_id,
            },
            Err(error) => error,
        };
        tx.abort().await;
        Err(error)
    }
}

/// The key has taken effect. If that was this call's own run, whose answer was lost, the call has succeeded.
async fn settle<T>(done: Error, doubt: Option<Doubt<T>>) -> Result<Committed<T>, Error> {
    match (&done, doubt.and_then(|doubt| doubt.own)) {
        (Error::AlreadyDone { transaction_id, .. }, Some((tx, value))) if tx.id() == transaction_id => {
            Ok(tx.confirm().await?.with(value))
        }
        _ => Err(done),
    }
}

/// The last run had no effect. That holds for the whole call only if none of these earlier runs has committed.
async fn remaining_doubt(unanswered: &[Transaction]) -> Option<Error> {
    for tx in unanswered {
        if let Some(doubt) = tx.remaining_doubt().await {
            return Some(doubt);
        }
    }
    None
}
