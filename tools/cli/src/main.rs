//! The `covenant` command: runs coordinators, ledgers and event consumers, and the tools for callers and operators.
//!
//! Each command has a module in `commands`. Data goes to stdout in the format of `--output`, messages go to stderr, and the
//! exit code is an [`exit::Exit`].

mod admin;
mod args;
mod commands;
mod consumer;
mod help;
mod holds;
mod http_services;
mod init;
mod logging;
mod reconnect;
mod server_kind;
mod servers;
mod settings;
mod tls;

use std::io;
use std::process::ExitCode;
use std::thread::available_parallelism;

use covenant_kit::{exit, ledger_client, output, parse, progress, stop};
use covenant_operator::{participant_client, view};
use tokio::runtime::{Builder, Runtime};

use crate::exit::{Exit, Failure};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// One thread per two cores. The main loop uses one thread, and the journal's committer and other processes need the
/// remaining cores. Extra threads would only add wake-ups.
fn runtime() -> io::Result<Runtime> {
    let threads = available_parallelism().map_or(1, |cores| cores.get() / 2).max(1);
    if threads == 1 {
        return Builder::new_current_thread().enable_all().build();
    }
    Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
}

fn main() -> ExitCode {
    covenant_kit::secrets::protect();
    let (command, output) = commands::read_command_line();
    covenant_journal::quiet_store_panics();
    let runtime = match runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            let failure = Failure::internal("RUNTIME", format!("the runtime did not start: {error}"));
            return output.fail(&failure).into();
        }
    };
    let exit: Exit = runtime.block_on(commands::run(command, output));
    // A thread that hangs in the store must not keep the process alive.
    runtime.shutdown_background();
    exit.into()
}
