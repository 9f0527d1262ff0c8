//! Finds the server's programs, and creates a data directory with them.

use std::ffi::OsString;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::Error;

/// Where Debian puts the server. It is not on an ordinary user's path.
const DEBIAN: &str = "/usr/sbin";

/// The user that runs the server when the caller is root.
const USER: &str = "nobody";

/// Small buffers and files, for a quick start. Each server ignores the `loose` options of the other.
const SMALL: &[&str] = &[
    "--innodb-buffer-pool-size=32M",
    "--loose-innodb-redo-log-capacity=8M",
    "--innodb-read-io-threads=2",
    "--innodb-write-io-threads=2",
    "--innodb-purge-threads=1",
    // The kernel's limit on these contexts allows only a few servers at a time.
    "--innodb-use-native-aio=OFF",
    "--loose-auto-generate-certs=OFF",
    "--loose-sha256-password-auto-generate-rsa-keys=OFF",
    "--loose-mysqlx=OFF",
];

/// Creating the system tables takes half the time without fsync.
const UNSYNCED: &[&str] = &[
    "--loose-debug-no-sync",
    "--loose-innodb-flush-method=nosync",
    "--innodb-flush-log-at-trx-commit=0",
    "--innodb-doublewrite=OFF",
    "--skip-log-bin",
];

/// An installed MariaDB or MySQL.
#[derive(Clone, Debug)]
pub struct Installed {
    pub(crate) server: PathBuf,
    /// The product and its version, such as "MariaDB 10.11.19" or "MySQL 8.4.2".
    pub version: String,
}

impl Installed {
    /// Finds the server in `MYSQL_BINDIR`, or else as [`Installed::on_path`] does.
    ///
    /// # Errors
    /// [`Error::NotInstalled`].
    pub fn find() -> Result<Self, Error> {
        match std::env::var_os("MYSQL_BINDIR").filter(|named| !named.is_empty()) {
            Some(named) => Self::in_directory(Path::new(&named)),
            None => Self::on_path(),
        }
    }

    /// Finds the server on the path or in /usr/sbin.
    ///
    /// # Errors
    /// [`Error::NotInstalled`].
    pub fn on_path() -> Result<Self, Error> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut directories = std::env::split_paths(&path).chain([DEBIAN.into()]);
        let missing = || {
            Error::NotInstalled(format!(
                "there is no mariadbd or mysqld on the path or in {DEBIAN}"
            ))
        };
        Self::at(&directories.find_map(|one| server_in(&one)).ok_or_else(missing)?)
    }

    /// Finds the server in this directory.
    ///
    /// # Errors
    /// [`Error::NotInstalled`].
    pub fn in_directory(directory: &Path) -> Result<Self, Error> {
        let missing = || Error::NotInstalled(format!("{} has no mariadbd or mysqld", directory.display()));
        Self::at(&server_in(directory).ok_or_else(missing)?)
    }

    fn at(server: &Path) -> Result<Self, Error> {
        let server = std::path::absolute(server)?;
        let unusable = |why: String| Error::NotInstalled(format!("{}: {why}", server.display()));
        let said = Command::new(&server)
            .args(["--no-defaults", "--version"])
            .output();
        let said = said.map_err(|error| unusable(error.to_string()))?;
        let line = String::from_utf8_lossy(&said.stdout);
        let number = (line.split_once(" Ver ")).and_then(|(_, rest)| rest.split([' ', '-']).next());
        let number =
            number.ok_or_else(|| unusable(String::from_utf8_lossy(&said.stderr).trim().to_owned()))?;
        let product = if line.contains("MariaDB") {
            "MariaDB"
        } else {
            "MySQL"
        };
        let version = format!("{product} {number}");
        Ok(Self { server, version })
    }

    /// Whether it is MariaDB rather than MySQL.
    #[must_use]
    pub fn is_mariadb(&self) -> bool {
        self.version.starts_with("MariaDB")
    }

    /// Creates the data directory `data`, which must not exist yet. Its parents must be searchable by the user nobody.
    /// The directory may be copied with `cp -a` before its first start.
    ///
    /// # Errors
    /// If the server's installer is missing or fails.
    pub fn initialize(&self, data: &Path) -> Result<(), Error> {
        let data = std::path::absolute(data)?;
        std::fs::DirBuilder::new().mode(0o700).create(&data)?;
        hand_over(&data)?;
        let mut command = if self.is_mariadb() {
            let mut command = Command::new(self.installer()?);
            // Otherwise it would look up the name of this host, and create accounts for it.
            command.args(self.options(&data)).arg("--cross-bootstrap");
            command.args(["--skip-test-db", "--auth-root-authentication-method=normal"]);
            command
        } else {
            let mut command = Command::new(&self.server);
            command.args(self.options(&data)).arg("--initialize-insecure");
            command
        };
        run(command.args(UNSYNCED).current_dir(&data))
    }

    /// The options that every run of the server begins with.
    pub(crate) fn options(&self, data: &Path) -> Vec<OsString> {
        let mut options = vec!["--no-defaults".into(), option("datadir", data)];
        // The user that runs the server may not write to the caller's TMPDIR, and a start deletes other servers' files there.
        options.push(option("tmpdir", data));
        options.extend(SMALL.iter().map(OsString::from));
        options.extend(self.is_mariadb().then(|| "--innodb-log-file-size=8M".into()));
        options.extend(is_root().then(|| option("user", Path::new(USER))));
        options
    }

    fn installer(&self) -> Result<PathBuf, Error> {
        let places = ["", "../bin/", "../scripts/"];
        let paths = places.map(|place| self.server.with_file_name(format!("{place}mariadb-install-db")));
        let missing = || Error::NotInstalled(format!("{} has no mariadb-install-db", self.server.display()));
        paths.into_iter().find(|path| path.is_file()).ok_or_else(missing)
    }
}

/// `--NAME=PATH`.
pub(crate) fn option(name: &str, path: &Path) -> OsString {
    let mut option = OsString::from(format!("--{name}="));
    option.push(path);
    option
}

/// Gives a directory and its files to the user that runs the server.
pub(crate) fn hand_over(directory: &Path) -> Result<(), Error> {
    if !is_root() {
        return Ok(());
    }
    run(Command::new("chown").args(["-R", USER]).arg(directory))
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn server_in(directory: &Path) -> Option<PathBuf> {
    let paths = ["mariadbd", "mysqld"].map(|name| directory.join(name));
    paths.into_iter().find(|path| path.is_file())
}

fn run(command: &mut Command) -> Result<(), Error> {
    let ran = command.stdin(Stdio::null()).output()?;
    if ran.status.success() {
        return Ok(());
    }
    let program = command.get_program().display();
    let said = String::from_utf8_lossy(&ran.stderr);
    Err(Error::Server(format!(
        "{program} ended with {}:\n{said}",
        ran.status
    )))
}
