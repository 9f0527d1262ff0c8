//! Finds and runs the databases' own programs for dumps. A password reaches them only through their environment.

use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;

use covenant_database::Database;
use covenant_database::snapshot::Reader;
use covenant_kit::child;
use futures_util::future::OptionFuture;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

use crate::exit::{Exit, Failure};
use crate::holds::{failed, refuse_pooler};
use crate::output::say;

pub(super) const POSTGRES: &str = "PostgreSQL";
pub(super) const MARIADB: &str = "MariaDB";

/// How much of the end of a program's messages is kept.
const MAX_MESSAGE_BYTES: usize = 2_000;

/// From this version on, libpq knows `sslrootcert=system`.
const SYSTEM_ROOTS: u32 = 16;

/// Connects to a database on which a program will work.
pub(super) async fn connect(name: &str, database: &Database) -> Result<Reader, Failure> {
    refuse_pooler(name, database).await?;
    Reader::connect(name, database).await.map_err(failed)
}

/// Passes on each line of a program's output, with its end.
pub(super) async fn each_line(
    output: Option<impl AsyncRead + Unpin>,
    mut take: impl FnMut(&mut [u8]),
) -> std::io::Result<()> {
    let (mut output, mut line) = (BufReader::new(output.expect("it is piped")), Vec::new());
    while output.read_until(b'\n', &mut line).await? > 0 {
        take(&mut line);
        line.clear();
    }
    Ok(())
}

#[derive(Clone, Copy)]
pub(super) enum Job {
    Dump,
    Load,
}

/// The part of a version that decides what a program or a server understands.
pub(super) fn release(product: &str, version: &str) -> Vec<u32> {
    let numbers = version
        .split(|one: char| !one.is_ascii_digit())
        .map_while(|number| number.parse().ok());
    numbers.take(if product == POSTGRES { 1 } else { 2 }).collect()
}

/// Reads the product and its version in the answer to `--version`. MariaDB's programs also have a version of their own.
fn identify(text: &str) -> Option<(&'static str, &str)> {
    let mut words = text.split_whitespace().skip(1);
    let mut versions = words
        .clone()
        .filter(|word| word.starts_with(|one: char| one.is_ascii_digit()));
    let (product, version) = match versions.clone().find(|word| word.contains(MARIADB)) {
        Some(version) => (MARIADB, version),
        None if words.any(|word| word == "(PostgreSQL)") => (POSTGRES, versions.next()?),
        None => ("MySQL", versions.nth(text.contains(" Distrib ").into())?),
    };
    Some((product, version.split(['-', ',']).next()?))
}

pub(super) struct Program {
    path: PathBuf,
    product: &'static str,
    pub(super) version: String,
}

/// The names of a program, its package, and the variable that may name its directory.
struct Wanted {
    names: &'static [&'static str],
    package: &'static str,
    variable: &'static str,
}

impl Wanted {
    fn of(job: Job, product: &str) -> Self {
        let (names, package, variable): (&[&str], _, _) = match (product, job) {
            (POSTGRES, Job::Dump) => (&["pg_dump"], "postgresql-client", "PG_BINDIR"),
            (POSTGRES, Job::Load) => (&["pg_restore"], "postgresql-client", "PG_BINDIR"),
            (MARIADB, Job::Dump) => (&["mariadb-dump", "mysqldump"], "mariadb-client", "MYSQL_BINDIR"),
            (MARIADB, Job::Load) => (&["mariadb", "mysql"], "mariadb-client", "MYSQL_BINDIR"),
            (_, Job::Dump) => (&["mysqldump"], "mysql-client", "MYSQL_BINDIR"),
            (_, Job::Load) => (&["mysql"], "mysql-client", "MYSQL_BINDIR"),
        };
        Self {
            names,
            package,
            variable,
        }
    }

    fn installed(&self) -> impl Iterator<Item = Program> {
        let paths = directories(self.variable)
            .into_iter()
            .flat_map(|directory| self.names.iter().map(move |name| directory.join(name)));
        paths.filter(|path| path.is_file()).filter_map(Program::at)
    }
}

/// Why the dump programs of this machine cannot back up a server, such as `MariaDB 12.3.4`. A machine that has none for
/// that kind of server is not the one that takes the backups, so it gets no warning.
pub(crate) fn dump_warning(server: &str) -> Option<String> {
    let (product, version) = server.split_once(' ')?;
    let why = Program::find(Job::Dump, product, version).err()?.message;
    Wanted::of(Job::Dump, product).installed().next()?;
    Some(format!("a site backup would fail on this machine: {why}"))
}

impl Program {
    /// Finds the oldest one that is not older than `version`. A newer one may write what the server does not understand.
    pub(super) fn find(job: Job, product: &str, version: &str) -> Result<Self, Failure> {
        let wanted = Wanted::of(job, product);
        let Wanted {
            names,
            package,
            variable,
        } = wanted;
        let (needed, mut others) = (release(product, version), Vec::new());
        for found in wanted.installed() {
            if found.product == product && found.release() == needed {
                return Ok(found);
            }
            others.push(found);
        }
        let instead = others.first().map_or("none was found".into(), |one| {
            format!(
                "{} is that of {} {}",
                one.path.display(),
                one.product,
                one.version
            )
        });
        let newer = others
            .into_iter()
            .filter(|one| one.product == product && one.release() > needed);
        newer.min_by_key(Self::release).ok_or_else(|| {
            let (name, needed) = (names[0], Vec::from_iter(needed.iter().map(u32::to_string)).join("."));
            let why = format!(
                "{name} of {product} {needed} or later is needed, and {instead}; install the package {package}, or set \
                 {variable} to the program's directory"
            );
            Failure::new(Exit::WrongState, "DUMP_PROGRAM", why)
        })
    }

    fn at(path: PathBuf) -> Option<Self> {
        let printed = child::command(&path, &["--version"]).output().ok()?.stdout;
        let (product, version) = identify(str::from_utf8(&printed).ok()?)?;
        Some(Self {
            path,
            product,
            version: version.to_owned(),
        })
    }

    pub(super) fn release(&self) -> Vec<u32> {
        release(self.product, &self.version)
    }

    /// Starts it with pipes. A failure gets this code, and the database's name. It is killed when the result is dropped.
    pub(super) fn start(
        &self,
        label: (&'static str, &str),
        database: &Database,
        options: &str,
    ) -> Result<Running, Failure> {
        self.spawn(label, self.command_for(database, options))
            .map(Running::keeping_messages)
    }

    /// As [`Program::start`], but the caller reads its messages, which are in English.
    pub(super) fn start_watched(
        &self,
        label: (&'static str, &str),
        database: &Database,
        options: &str,
    ) -> Result<Running, Failure> {
        let mut command = self.command_for(database, options);
        command.env("LC_ALL", "C").stdout(Stdio::null());
        self.spawn(label, command)
    }

    /// As [`Program::start`], for work on a file alone.
    pub(super) fn start_on(
        &self,
        label: (&'static str, &str),
        input: File,
        options: &[&str],
    ) -> Result<Running, Failure> {
        let mut command = Command::from(child::command(&self.path, options));
        command.stdin(input).stdout(Stdio::piped());
        self.spawn(label, command).map(Running::keeping_messages)
    }

    fn command_for(&self, database: &Database, options: &str) -> Command {
        let mut command = child::command(&self.path, &[]);
        database.address_program(
            &mut command,
            self.product == MARIADB,
            &Vec::from_iter(options.split_whitespace()),
        );
        let roots = "PGSSLROOTCERT";
        if self.release() < vec![SYSTEM_ROOTS]
            && command
                .get_envs()
                .any(|one| one == (roots.as_ref(), Some("system".as_ref())))
            && let Some(file) = openssl_probe::probe().cert_file
        {
            command.env(roots, file);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.into()
    }

    fn spawn(&self, (code, name): (&'static str, &str), mut command: Command) -> Result<Running, Failure> {
        command.stderr(Stdio::piped());
        let who = format!("{name}: {}", self.path.display());
        // In a group of its own, it leaves Ctrl-C to this process.
        let spawned = command.kill_on_drop(true).process_group(0).spawn();
        let child =
            spawned.map_err(|why| Failure::new(Exit::WrongState, "DUMP_PROGRAM", format!("{who}: {why}")))?;
        Ok(Running {
            child,
            messages: None,
            code,
            who,
        })
    }
}

fn directories(variable: &str) -> Vec<PathBuf> {
    if let Some(named) = std::env::var_os(variable)
        .filter(|named| !named.is_empty())
        .map(PathBuf::from)
    {
        // The variable may name the server's directory, which is sbin in some packages.
        let beside = named.ends_with("sbin").then(|| named.with_file_name("bin"));
        return [named].into_iter().chain(beside).collect();
    }
    // Debian keeps each version of PostgreSQL apart.
    let versions = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(versions.map(|one| one.path().join("bin")))
        .collect()
}

pub(super) struct Running {
    pub(super) child: Child,
    messages: Option<JoinHandle<String>>,
    code: &'static str,
    who: String,
}

impl Running {
    fn keeping_messages(mut self) -> Self {
        let mut stderr = self.child.stderr.take().expect("it is piped");
        let messages = tokio::spawn(async move {
            let mut kept = Vec::new();
            while let Ok(1..) = stderr.read_buf(&mut kept).await {
                kept.drain(..kept.len().saturating_sub(MAX_MESSAGE_BYTES));
            }
            String::from_utf8_lossy(&kept)
                .trim()
                .replace(char::is_control, " ")
        });
        self.messages = Some(messages);
        self
    }

    pub(super) fn failed(&self, why: impl std::fmt::Display) -> Failure {
        Failure::new(Exit::WrongState, self.code, format!("{} {why}", self.who))
    }

    /// Waits for its end, and passes its warnings on.
    pub(super) async fn ended(&mut self) -> Result<(), Failure> {
        let status = self.child.wait().await.map_err(|why| self.failed(why))?;
        let messages = OptionFuture::from(self.messages.take())
            .await
            .and_then(Result::ok)
            .unwrap_or_default();
        if !status.success() {
            let way = match messages.contains("row-level security") {
                true => "; use a login that has BYPASSRLS",
                false => "",
            };
            return Err(self.failed(format!("has failed ({status}): {messages}{way}")));
        }
        if !messages.is_empty() {
            say(&format!("warning: {}: {messages}", self.who));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_program_is_known_by_the_version_of_its_server() {
        for (text, expected) in [
            (
                "pg_dump (PostgreSQL) 15.14 (Debian 15.14-0+deb12u1)",
                "PostgreSQL [15]",
            ),
            ("pg_restore (PostgreSQL) 19beta1", "PostgreSQL [19]"),
            (
                "mysqldump  Ver 10.19 Distrib 10.11.19-MariaDB, for debian-linux-gnu",
                "MariaDB [10, 11]",
            ),
            (
                "mariadb-dump from 11.8.3-MariaDB, client 10.19 for debian-linux-gnu",
                "MariaDB [11, 8]",
            ),
            (
                "/opt/MariaDB/mysqldump  Ver 8.0.30 for Linux on x86_64",
                "MySQL [8, 0]",
            ),
            (
                "mysqldump  Ver 10.13 Distrib 5.7.44, for Linux (x86_64)",
                "MySQL [5, 7]",
            ),
        ] {
            let (product, version) = super::identify(text).unwrap();
            assert_eq!(
                format!("{product} {:?}", super::release(product, version)),
                expected
            );
        }
    }
}
