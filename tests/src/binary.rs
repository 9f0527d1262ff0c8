//! The `covenant` binary under test, and examples that tests run. Cargo builds no binary of another package for a test, so
//! this does.
//!
//! It is built in the profile and the target directory of the running test, and with the features that
//! `cargo test --workspace` gives the shared dependencies, so that none of them is built twice. Cargo's own lock keeps
//! test binaries that run at the same time from building it twice. The variable `COMMAND_FEATURES` adds features.

use std::env;
use std::fs::{DirEntry, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Once, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Resource, getrlimit, setrlimit};
use tempfile::TempDir;

use crate::command::forget_inherited;

static BINARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();

/// Makes [`binary`] return this program and build nothing.
pub fn use_binary(path: &Path) -> Result<()> {
    let found = path.canonicalize().with_context(|| path.display().to_string())?;
    BINARY.set(Ok(found)).ok().context("another binary is in use")
}

/// The binary of the command, built if it has to be.
pub fn binary() -> Result<&'static Path> {
    match BINARY.get_or_init(|| build("--bin", "covenant").map_err(|error| format!("{error:#}"))) {
        Ok(path) => Ok(path),
        Err(why) => bail!("the covenant binary was not built: {why}"),
    }
}

/// An example of one of the workspace's packages, built if it has to be.
pub fn example(name: &str) -> Result<PathBuf> {
    build("--example", name).with_context(|| format!("the example {name} was not built"))
}

/// How the names of scratch directories begin.
const SCRATCH: &str = "covenant-";

/// How old a scratch directory is before it can be one that was left behind: a day leaves time to look at it.
pub const LEFT_AFTER: Duration = Duration::from_secs(24 * 3_600);

/// A new directory on the disk of the target directory: logs refuse a tmpfs, which `/tmp` may be.
pub fn scratch() -> Result<TempDir> {
    let scratch = directories()?.0.join("tmp");
    std::fs::create_dir_all(&scratch).with_context(|| format!("cannot make {}", scratch.display()))?;
    static FIRST: Once = Once::new();
    FIRST.call_once(|| {
        sweep(&scratch, LEFT_AFTER);
        // Each directory keeps a descriptor, and a shell often allows only 1,024.
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.current.max(files.maximum.map(|most| most.min(16_384)));
        let _ = setrlimit(Resource::Nofile, files);
    });
    let made = tempfile::Builder::new().prefix(SCRATCH).tempdir_in(&scratch);
    let made = made.with_context(|| format!("cannot make a directory in {}", scratch.display()))?;
    let held = File::open(made.path())?;
    held.lock()?;
    // Until this process ends, however it does.
    std::mem::forget(held);
    Ok(made)
}

/// Makes `data` a new data directory for a server of this version. `initialize` does that in seconds, so it runs only
/// the first time, and its result is kept beside the scratch directories.
pub(crate) fn copy_template(
    version: &str,
    data: &Path,
    initialize: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let user = rustix::process::geteuid().as_raw();
    let name = format!("{version}-{user}").replace(|c: char| !c.is_alphanumeric(), "-");
    let template = directories()?.0.join("tmp").join(name);
    let lock = File::create(template.with_extension("lock"))?;
    lock.lock()?;
    if !template.exists() {
        initialize()?;
        std::fs::rename(data, &template)?;
    }
    lock.unlock()?;
    crate::program("cp -a").arg(template).arg(data).output().map(drop)
}

/// What a process that was killed left behind is removed: directories that are this old and that nobody holds.
pub fn sweep(scratch: &Path, old: Duration) {
    let left = |entry: &DirEntry| {
        let age = entry.metadata().ok()?.modified().ok()?.elapsed().ok()?;
        let ours = entry.file_name().to_string_lossy().starts_with(SCRATCH);
        (ours && age >= old && File::open(entry.path()).ok()?.try_lock().is_ok()).then_some(())
    };
    let entries = std::fs::read_dir(scratch).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| left(entry).is_some()) {
        // Another process may be at it, too.
        let _ = std::fs::remove_dir_all(entry.path());
    }
}

/// The root of the repository.
pub fn repository() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

/// The path of this program, to start it once more. [`binary`] may have built it anew since it was started, and the kernel
/// then calls the old one deleted.
pub fn this_program() -> Result<PathBuf> {
    let path = env::current_exe().context("cannot tell where this program stands")?;
    Ok(path.to_string_lossy().trim_end_matches(" (deleted)").into())
}

/// The target directory and the directory of the profile. The running program is somewhere below
/// `TARGET/[TRIPLE/]PROFILE`, where cargo keeps its lock.
fn directories() -> Result<(PathBuf, PathBuf)> {
    let program = env::current_exe()?;
    let mut above = program
        .ancestors()
        .skip_while(|path| !path.join(".cargo-lock").exists());
    let (profile, parent) = above.next().zip(above.next()).context("no target directory")?;
    // Cargo marks the target directory itself with this file.
    let is_marked = |path: &Path| path.join("CACHEDIR.TAG").exists();
    let outer = above.next().filter(|path| is_marked(path) && !is_marked(parent));
    Ok((outer.unwrap_or(parent).into(), profile.into()))
}

/// Builds `--bin NAME` or `--example NAME`.
fn build(kind: &str, name: &str) -> Result<PathBuf> {
    let (target, profile) = directories()?;
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // A test among the targets makes cargo count the features of development dependencies, as `cargo test` does.
    command.args(["build", "--quiet", "--workspace", kind, name, "--test", "house"]);
    if let Ok(features) = env::var("COMMAND_FEATURES") {
        command.args(["--features", &features]);
    }
    command.current_dir(repository()).arg("--target-dir").arg(&target);
    for (flag, value) in ["--profile", "--target"]
        .iter()
        .zip(profile.strip_prefix(&target)?.iter().rev())
    {
        if value != "debug" {
            command.arg(flag).arg(value);
        }
    }
    forget_inherited(&mut command);
    let output = command.output().context("cargo did not start")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "cargo failed: {said}");
    let below = if kind == "--example" { "examples" } else { "" };
    Ok(profile.join(below).join(name))
}
