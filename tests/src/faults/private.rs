//! Restarts the program in private mount and network namespaces, which vanish with its last process.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::binary::{binary, this_program};

/// Set in a process that [`enter`] has restarted, to the mount namespace that it came from.
const ENTERED_FROM: &str = "CHAOS_ENTERED_FROM";

/// The link that identifies this process's mount namespace.
const MOUNTS: &str = "/proc/self/ns/mnt";

/// Re-executes this program with the same arguments in a private mount namespace and, if `with_network`, a private
/// network. Does nothing in the re-executed process.
pub fn enter(with_network: bool) -> Result<()> {
    if has_entered()? {
        return Ok(());
    }
    if with_network {
        // Build now: the build may need downloads, which the private network cannot make.
        binary()?;
    }
    let error = again(with_network)?.args(std::env::args_os().skip(1)).exec();
    bail!(
        "`unshare` did not start: {error}; on Debian: apt-get install --yes util-linux mount e2fsprogs iproute2"
    )
}

/// Runs the calling test again in a child with private mounts, and perhaps a private network. Returns true in the parent,
/// once the child has passed, and false in the child, which goes on to do the work.
pub fn ran_in_child(with_network: bool) -> Result<bool> {
    if has_entered()? {
        return Ok(false);
    }
    let thread = std::thread::current();
    let name = thread.name().context("a test's thread has its name")?;
    let output = again(with_network)?.args(["--exact", name]).output()?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success() && said.contains(" 1 passed"), "{said}");
    Ok(true)
}

/// Whether this process is one that [`again`] has started.
pub(super) fn has_entered() -> Result<bool> {
    // The variable alone is no proof: the mount namespace must also have changed.
    let mounts = std::fs::read_link(MOUNTS).context("what mounts these are")?;
    Ok(std::env::var_os(ENTERED_FROM).is_some_and(|from| Path::new(&from) != mounts))
}

/// The command that runs this program, without arguments, with private mounts and optionally a private network.
pub fn again(with_network: bool) -> Result<Command> {
    let root = rustix::process::geteuid().is_root();
    ensure!(
        root || !with_network,
        "hosts of their own are network namespaces, and making them needs root: run this as root, or without --namespaces"
    );
    ensure!(
        root,
        "a full disk is a small file system that is mounted for it, and mounting needs root: run this as root, or name \
         the faults to inject without --disk-full, e.g. --kill --pause --cut --clock"
    );
    let mut command = Command::new("unshare");
    command
        .args(with_network.then_some("--net"))
        .args(["--mount", "--propagation", "private", "--"])
        .arg(this_program()?)
        .env(ENTERED_FROM, std::fs::read_link(MOUNTS)?);
    Ok(command)
}
