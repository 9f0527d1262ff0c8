//! The bounds of a run: how many faults, calls and jumps of time may happen.
//!
//! Each is a budget that an action uses up, so a state space is finite, and two states that differ in what may
//! still happen are two states.

use covenant_rules::Limits;

/// The most participants: histories keep one branch for each.
pub(crate) const MAX_PARTICIPANTS: usize = 3;

/// The bounds of a run, and what its transactions do.
#[derive(Clone, PartialEq, Eq, Hash, Debug, clap::Args)]
pub(crate) struct Bounds {
    /// One initial state for each: what every participant does with its operation, one letter a participant.
    /// `y` votes YES, `r` votes READ_ONLY.
    #[arg(long = "content", value_delimiter = ',')]
    pub(crate) contents: Vec<String>,
    /// How many participants, if no content says it: all vote YES.
    #[arg(long, default_value_t = 2)]
    participants: usize,
    /// How many callers' ids there are.
    #[arg(long, default_value_t = 1)]
    pub(crate) transactions: u8,
    #[command(flatten)]
    pub(crate) budget: Budget,
    /// Whether participants learn the coordinator's position. Without, no join says one, and SUSPECT is out
    /// of the picture.
    #[arg(long)]
    pub(crate) positions: bool,
}

/// What may still happen.
#[derive(Clone, PartialEq, Eq, Hash, Debug, clap::Args)]
pub(crate) struct Budget {
    /// Crashes of the coordinator, a force that fails among them.
    #[arg(long, default_value_t = 0)]
    pub(crate) coordinator_crashes: u8,
    /// Crashes of each participant: one number for all, or one each.
    #[arg(long, default_value = "0", value_delimiter = ',')]
    pub(crate) participant_crashes: Vec<u8>,
    /// Sessions cut while both ends live.
    #[arg(long, default_value_t = 0)]
    pub(crate) cuts: u8,
    /// Jumps to the coordinator's next deadline.
    #[arg(long, default_value_t = 0)]
    pub(crate) coordinator_ticks: u8,
    /// Jumps to a participant's next deadline, of all of them together.
    #[arg(long, default_value_t = 0)]
    pub(crate) participant_ticks: u8,
    /// Attempts that callers may begin by sending an id again, of all ids together.
    #[arg(long, default_value_t = 0)]
    pub(crate) retries: u8,
    /// AbortTransaction.
    #[arg(long, default_value_t = 0)]
    pub(crate) aborts: u8,
    /// NO votes of participants that could vote YES.
    #[arg(long, default_value_t = 0)]
    pub(crate) refusals: u8,
    /// Branches that an operator decides by hand.
    #[arg(long, default_value_t = 0)]
    pub(crate) heuristics: u8,
}

impl Bounds {
    /// Fills in what the flags leave open, and checks that the model can hold so much.
    pub(crate) fn complete(&mut self) -> anyhow::Result<()> {
        if self.contents.is_empty() {
            self.contents.push("y".repeat(self.participants));
        }
        let participants = self.contents[0].len();
        if let [each] = self.budget.participant_crashes[..] {
            self.budget.participant_crashes = vec![each; participants];
        }
        anyhow::ensure!(
            (1..=MAX_PARTICIPANTS).contains(&participants),
            "a content has 1 to {MAX_PARTICIPANTS} letters, not {participants}"
        );
        for content in &self.contents {
            let letters = content.bytes().all(|letter| b"yr".contains(&letter));
            anyhow::ensure!(
                letters && content.len() == participants,
                "the content {content:?} is not {participants} letters of y and r"
            );
        }
        anyhow::ensure!(
            (1..=2).contains(&self.transactions),
            "1 or 2 transactions, not {}",
            self.transactions
        );
        anyhow::ensure!(
            self.budget.participant_crashes.len() == participants,
            "one number of crashes for each of {participants} participants"
        );
        Ok(())
    }
}

/// The deadline of a transaction.
pub(crate) const TIMEOUT_MS: u64 = 10;

/// No jump of time goes beyond it: retention and the alarms of a doubt lie there.
pub(crate) const HORIZON_MS: u64 = 1_000_000;

/// Pauses of one millisecond leave no jitter, so a jump of time has one result.
pub(crate) fn limits() -> Limits {
    Limits {
        default_deadline_ms: TIMEOUT_MS,
        max_deadline_ms: TIMEOUT_MS,
        retention_check_ms: HORIZON_MS,
        in_doubt_alarm_ms: HORIZON_MS,
        retry_base_ms: 1,
        retry_cap_ms: 1,
        max_timelines: 0,
        ..Limits::DEFAULT
    }
}
