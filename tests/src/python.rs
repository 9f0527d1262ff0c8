//! The Python participant's environment, and its ledger as a program that takes the place of `covenant ledger`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;

use crate::binary::repository;
use crate::program;

/// How long making the environment may take, its packages fetched; and each run of Python.
pub const PYTHON_TIMEOUT: Duration = Duration::from_secs(300);

/// The python of the environment that all tests share below `target/`; the first one makes it.
pub async fn python() -> Result<PathBuf> {
    let make = program("python3 participant/python/environment.py").dir(repository());
    let make = make.arg(repository().join("target/python"));
    let made = make.timeout(PYTHON_TIMEOUT).exits(0).await?;
    Ok(made.stdout.trim_end().into())
}

/// What takes the flags of `covenant ledger`.
pub async fn ledger() -> Result<Vec<OsString>> {
    let python = python().await?.into_os_string();
    Ok(vec![python, "-m".into(), "covenant_ledger".into()])
}
