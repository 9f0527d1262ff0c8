//! Runs transfers and sagas on real processes while injecting faults chosen by a seed. `--help` lists the flags and exit codes.
//!
//! The last line of stdout is the verdict; with `-o json` it is the only line.

#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::process::ExitCode;

use anyhow::{Result, bail};
use clap::Parser;
use covenant_soak::chaos::bookings;
use covenant_soak::chaos::checker::Verdict;
use covenant_soak::chaos::databases::service;
use covenant_soak::chaos::options::Options;
use covenant_soak::chaos::plan::Kind;
use covenant_soak::chaos::run;
use covenant_soak::report::{self, Format};
use covenant_tests::faults::private;
use tokio::signal::unix::{SignalKind, signal};

fn main() -> ExitCode {
    // A run starts this program once more, as the service of its sagas or as a service of its bank.
    let served = match std::env::args().nth(1).as_deref() {
        Some(bookings::SERVICE) => Some(bookings::run(Parser::parse_from(std::env::args().skip(1)))),
        Some(service::SERVICE) => Some(service::run(Parser::parse_from(std::env::args().skip(1)))),
        _ => None,
    };
    if let Some(served) = served {
        let served = served.inspect_err(|error| eprintln!("{error:#}"));
        return ExitCode::from(u8::from(served.is_err()));
    }
    match carry_out(&Options::parse()) {
        Ok(Verdict::Holds) => ExitCode::SUCCESS,
        Ok(Verdict::Violated) => ExitCode::from(1),
        Ok(Verdict::NotMet) => ExitCode::from(3),
        Err(error) => {
            println!("Verdict: not carried through: {error:#}");
            ExitCode::from(70)
        }
    }
}

fn carry_out(options: &Options) -> Result<Verdict> {
    match &options.covenant {
        Some(path) => covenant_tests::binary::use_binary(path)?,
        None => report::build()?,
    }
    if options.namespaces || options.kinds().contains(&Kind::DiskFull) {
        // This replaces the process, so it must come before any thread or child is started.
        private::enter(options.namespaces)?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    // A signal drops the run, which kills its servers, so that no process is left behind.
    let report = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            report = run::run(options) => report,
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            _ = terminate.recv() => bail!("stopped by SIGTERM"),
        }
    })?;
    if options.output == Format::Json {
        Format::Json.print(&report.json());
    } else {
        Format::Table.print(&report.figures);
        for check in &report.checks {
            println!("{check}");
        }
        println!("{}", report.last_line());
    }
    Ok(report.verdict())
}
