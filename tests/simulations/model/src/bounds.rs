//! The bounds of a run: how many faults, calls and jumps of time may happen.
//!
//! Each bound is a budget that actions use up, so the state space is finite. The remaining budget is part of the state.

use covenant_rules::Limits;

/// The most participants. The history has a fixed array of this many branches.
pub(crate) const MAX_PARTICIPANTS: usize = 3;

/// The bounds of a run, and what its transactions do.
#[derive(Clone, PartialEq, Eq, Hash, Debug, clap::Args)]
pub(crate) struct Bounds {
    /// The participants' votes, one letter each: `y` votes YES, `r` votes READ_ONLY. Each content gives one initial
    /// state.
    #[arg(long = "content", value_delimiter = ',')]
    pub(crate) contents: Vec<String>,
    /// The number of participants if there is no `--content`. All vote YES.
    #[arg(long, default_value_t = 2)]
    participants: usize,
    /// The number of transaction ids: 1 or 2.
    #[arg(long, default_value_t = 1)]
    pub(crate) transactions: u8,
    /// The ids that ask for presumed commit, counted from 0. Their outcomes expire for participants as soon as they are
    /// archived, so that every later inquiry is answered by presumption.
    #[arg(long, value_delimiter = ',')]
    pub(crate) presumed_commit: Vec<u8>,
    #[command(flatten)]
    pub(crate) budget: Budget,
    /// Send the coordinator's position to participants. Without this, no Hello carries a position and SUSPECT cannot
    /// occur.
    #[arg(long)]
    pub(crate) positions: bool,
}

/// How many faults, calls and jumps of time may still happen.
#[derive(Clone, PartialEq, Eq, Hash, Debug, clap::Args)]
pub(crate) struct Budget {
    /// Crashes of the coordinator, including failed forces.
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
    /// Jumps to a participant's next deadline, in total over all participants.
    #[arg(long, default_value_t = 0)]
    pub(crate) participant_ticks: u8,
    /// Attempts that callers may begin by sending an id again, in total over all ids.
    #[arg(long, default_value_t = 0)]
    pub(crate) retries: u8,
    /// AbortTransaction calls.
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
    /// Fills in the defaults, and checks that the model supports these bounds.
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

/// Time never jumps this far, so retention checks and in-doubt alarms never fire.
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
