//! Programs of the operating system that a test needs.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

/// Makes sure that a program is there. On Debian, as root, its package of the same name is installed if it is not.
pub fn require(program: &str) -> Result<()> {
    require_from(program, program)
}

/// The same for a program of a package that has another name.
pub fn require_from(program: &str, package: &str) -> Result<()> {
    install_unless(|| is_there(program), package)
}

/// The same for a package whose program is not on the path, but at this place.
pub fn require_at(program: &Path, package: &str) -> Result<()> {
    install_unless(|| program.is_file(), package)
}

/// Makes sure that `python3` can make virtual environments.
pub fn require_python() -> Result<()> {
    let can = || {
        let asked = Command::new("python3").args(["-c", "import ensurepip"]).output();
        asked.is_ok_and(|output| output.status.success())
    };
    install_unless(can, "python3-venv")
}

fn install_unless(is_installed: impl Fn() -> bool, package: &str) -> Result<()> {
    if is_installed() {
        return Ok(());
    }
    let line = format!("apt-get install --yes --no-install-recommends {package}");
    let debian = Path::new("/etc/debian_version").exists() && is_there("apt-get");
    if !debian || !rustix::process::geteuid().is_root() {
        bail!("this test needs {package}; on Debian: {line}");
    }
    // Tests of one program need the same package at the same time, and the installer waits for nobody.
    let lock = std::env::temp_dir().join("covenant-tests-install.lock");
    let lock = File::create(&lock).with_context(|| format!("{} cannot be made", lock.display()))?;
    lock.lock().context("waiting for another installation")?;
    if is_installed() {
        return Ok(());
    }
    run("apt-get update --quiet")?;
    run(&line)?;
    ensure!(is_installed(), "`{line}` brought no {package}");
    Ok(())
}

fn is_there(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

fn run(line: &str) -> Result<()> {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap_or_default())
        .args(words)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .output()
        .with_context(|| format!("`{line}` did not start"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "`{line}` ended with {}: {said}",
        output.status
    );
    Ok(())
}
