//! Simulates a power cut of a loaded cluster at thousands of points, and checks each resulting disk image.
//!
//! `cargo run --release -p covenant-programs --bin power-cut -- --seed 1 --points 3000 [-o json]`. The last line is the
//! verdict, on stdout, or with `-o json` on stderr. It exits with 0 only if every check held. After a failure it keeps
//! the recording and prints the flags that replay a point.

#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use covenant_soak::power::proof::{Options, prove, replay};
use covenant_soak::report::{self, Format};

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<ExitCode> {
    let options = Options::parse();
    report::build()?;
    if let (Some(recording), Some(point)) = (&options.recording, options.point) {
        replay(recording, point, &options).await?;
        println!("point {point}: holds");
        return Ok(ExitCode::SUCCESS);
    }
    let verdict = prove(&options).await?;
    options.output.print(&serde_json::to_value(&verdict)?);
    let (seed, images) = (
        options.seed,
        verdict.logs.images + verdict.servers.images + verdict.again.images,
    );
    let line = match &verdict.recording {
        None => format!("holds: seed {seed}, {images} images, 0 failed"),
        Some(kept) => format!("FAILED: replay a point with --seed {seed} --recording {kept:?} --point N"),
    };
    match options.output {
        Format::Table => println!("{line}"),
        Format::Json => eprintln!("{line}"),
    }
    Ok(ExitCode::from(u8::from(!verdict.holds())))
}
