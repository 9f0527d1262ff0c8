//! Sets up the Python environment, and gives the command that runs the Python ledger in place of `covenant ledger`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use tokio::sync::OnceCell;

use crate::binary::repository;
use crate::program;

/// The timeout for each run of Python.
pub const PYTHON_TIMEOUT: Duration = Duration::from_secs(300);

/// The timeout for creating the environment. pip downloads and compiles while other tests keep the processors busy.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(1200);

/// The interpreter of the environment under `target/` that all tests share. The first call creates it.
pub async fn python() -> Result<PathBuf> {
    static PYTHON: OnceCell<PathBuf> = OnceCell::const_new();
    PYTHON.get_or_try_init(make_environment).await.cloned()
}

async fn make_environment() -> Result<PathBuf> {
    let make = program("python3 participant/python/environment.py").dir(repository());
    let make = make.arg(repository().join("target/python"));
    let made = make.timeout(INSTALL_TIMEOUT).exits(0).await?;
    Ok(made.stdout.trim_end().into())
}

/// The command for the Python ledger, which takes the flags of `covenant ledger`.
pub async fn ledger() -> Result<Vec<OsString>> {
    let python = python().await?.into_os_string();
    Ok(vec![python, "-m".into(), "covenant_ledger".into()])
}
