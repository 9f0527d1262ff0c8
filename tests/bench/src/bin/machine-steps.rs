//! Runs transactions through both state machines and prints nothing, so that valgrind can count their instructions.
//!
//! `machine-steps --transactions N [--branches B] [--in-doubt D]`.

use anyhow::{Result, ensure};
use clap::Parser;
use covenant_bench::Machines;

/// The number of concurrent transactions.
const TOGETHER: usize = 50;

#[derive(Parser)]
struct Arguments {
    /// How many transactions to run; a multiple of 50, as 50 run at a time.
    #[arg(long)]
    transactions: usize,
    /// Branches per transaction.
    #[arg(long, default_value_t = 2)]
    branches: usize,
    /// How many transactions of two other participants are in doubt meanwhile.
    #[arg(long, default_value_t = 0)]
    in_doubt: usize,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    ensure!(
        arguments.transactions.is_multiple_of(TOGETHER),
        "--transactions {} is not a multiple of {TOGETHER}",
        arguments.transactions
    );
    let mut machines = Machines::new(arguments.branches + 2);
    machines.leave_in_doubt(arguments.in_doubt);
    for _ in 0..arguments.transactions / TOGETHER {
        machines.run(TOGETHER, arguments.branches);
    }
    Ok(())
}
