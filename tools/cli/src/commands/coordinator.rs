//! `covenant coordinator`: drains or undrains a coordinator, or clears its SUSPECT state.

use covenant_client::v1::operate_request::Order;
use covenant_client::v1::{ClearSuspectOrder, DrainOrder};

use crate::admin::AdminCommandArgs;
use crate::exit::{Exit, Failure};

const HELP: &str =
    "Exit codes: 0 done; 1 not confirmed; 6 refused in the present state; 7 it may have been done.";

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Refuse new transactions and let running ones finish. Lasts until undrain, also across restarts.
    #[command(after_help = HELP)]
    Drain(AdminCommandArgs),
    /// Accept new transactions again.
    #[command(after_help = HELP)]
    Undrain(AdminCommandArgs),
    /// Serve again, although the end of the log was lost.
    ///
    /// Transactions in the lost part stay UNKNOWN. Resolve their branches at each participant (covenant in-doubt
    /// --participant-endpoint URL) to match what the other participants did. Restore the log instead if you can.
    #[command(after_help = HELP)]
    ClearSuspect(AdminCommandArgs),
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::Drain(args) => args.send_now(Order::Drain(DrainOrder::default())).await,
        Verb::Undrain(args) => args.send_now(Order::Undrain(DrainOrder::default())).await,
        Verb::ClearSuspect(args) => args.send_now(Order::ClearSuspect(ClearSuspectOrder {})).await,
    }
}
