//! Finds PostgreSQL's programs, and the user to run them as.

use std::ffi::OsStr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::Error;

/// Where Debian's packages put a version's programs.
const DEBIAN: &str = "/usr/lib/postgresql";

/// The oldest supported major version.
const OLDEST: u32 = 13;

/// An installed PostgreSQL.
#[derive(Clone, Debug)]
pub struct Installed {
    programs: PathBuf,
    /// The output of `postgres --version`.
    pub version: String,
    /// The uid and gid to run as; `None` for the current ones.
    run_as: Option<(u32, u32)>,
}

impl Installed {
    /// Finds the programs in `PG_BINDIR`, or else Debian's newest. Under root they will run as the user postgres.
    ///
    /// # Errors
    /// [`Error::NotInstalled`].
    pub fn find() -> Result<Self, Error> {
        let programs = match std::env::var_os("PG_BINDIR").filter(|named| !named.is_empty()) {
            Some(named) => std::path::absolute(named)?,
            None => programs(newest()?),
        };
        let server = programs.join("postgres");
        let version = Command::new(&server).arg("--version").output();
        let version =
            version.map_err(|error| Error::NotInstalled(format!("{}: {error}", server.display())))?;
        let run_as = if rustix::process::geteuid().is_root() {
            let user = user("postgres")
                .ok_or_else(|| Error::NotInstalled("there is no user postgres".to_owned()))?;
            Some(user)
        } else {
            None
        };
        Ok(Self {
            programs,
            version: String::from_utf8_lossy(&version.stdout).trim().to_owned(),
            run_as,
        })
    }

    /// Runs initdb in `data`, which must not exist yet.
    ///
    /// # Errors
    /// If the directory cannot be created or initdb fails.
    pub fn initialize(&self, data: &Path) -> Result<(), Error> {
        std::fs::create_dir(data)?;
        std::fs::set_permissions(data, PermissionsExt::from_mode(0o700))?;
        self.hand_over(data)?;
        let made = self
            .command(self.program("initdb"))
            .arg("--pgdata")
            .arg(data)
            .args([
                "--username=postgres",
                "--auth=trust",
                "--encoding=UTF8",
                "--locale=C",
            ])
            .current_dir(data)
            .output()?;
        if !made.status.success() {
            return Err(Error::Server(String::from_utf8_lossy(&made.stderr).into_owned()));
        }
        Ok(())
    }

    /// Gives a directory to the user that runs the server.
    pub(crate) fn hand_over(&self, directory: &Path) -> std::io::Result<()> {
        self.run_as
            .map_or(Ok(()), |(user, group)| chown(directory, Some(user), Some(group)))
    }

    pub(crate) fn program(&self, name: &str) -> PathBuf {
        self.programs.join(name)
    }

    /// Builds a command that runs as `run_as`.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        if let Some((user, group)) = self.run_as {
            command.uid(user).gid(group);
        }
        command
    }
}

fn newest() -> Result<u32, Error> {
    let versions = std::fs::read_dir(DEBIAN).into_iter().flatten();
    versions
        .filter_map(|version| version.ok()?.file_name().to_str()?.parse::<u32>().ok())
        .filter(|version| *version >= OLDEST && programs(*version).join("initdb").is_file())
        .max()
        .ok_or_else(|| Error::NotInstalled(format!("{DEBIAN} has no server of version {OLDEST} or later")))
}

fn programs(version: u32) -> PathBuf {
    Path::new(DEBIAN).join(version.to_string()).join("bin")
}

/// Looks up a user's uid and gid.
fn user(name: &str) -> Option<(u32, u32)> {
    let users = std::fs::read_to_string("/etc/passwd").ok()?;
    let fields: Vec<&str> = users
        .lines()
        .map(|line| line.split(':').collect::<Vec<_>>())
        .find(|fields| fields[0] == name)?;
    Some((fields.get(2)?.parse().ok()?, fields.get(3)?.parse().ok()?))
}
