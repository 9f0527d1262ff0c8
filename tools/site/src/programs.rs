//! Finds and runs the databases' own programs for dumps. A password reaches them only through their environment.

use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;

use covenant_database::Database;
use covenant_database::snapshot::Reader;
use covenant_kit::child;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::output::say;
use futures_util::future::OptionFuture;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

use crate::databases::{failed, refuse_pooler};

/// A kind of server, or of its programs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Product {
    Postgres,
    MariaDb,
    MySql,
}

impl Product {
    /// Reads the name that servers give and that manifests store.
    pub(crate) fn of(name: &str) -> Self {
        [Self::Postgres, Self::MariaDb]
            .into_iter()
            .find(|one| one.name() == name)
            .unwrap_or(Self::MySql)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Postgres => "PostgreSQL",
            Self::MariaDb => "MariaDB",
            Self::MySql => "MySQL",
        }
    }

    /// The part of a version that decides what a program or a server understands.
    pub(crate) fn release(self, version: &str) -> Vec<u32> {
        let numbers = version.split(|one: char| !one.is_ascii_digit());
        let numbers = numbers.map_while(|number| number.parse().ok());
        numbers.take(if self == Self::Postgres { 1 } else { 2 }).collect()
    }
}

/// How much of the end of a program's messages is kept.
const MAX_MESSAGE_BYTES: usize = 2_000;

const PIECE_BYTES: usize = 64 << 10;

/// From this version on, libpq knows `sslrootcert=system`.
const SYSTEM_ROOTS: u32 = 16;

/// Connects to a database on which a program will work.
pub(crate) async fn connect(name: &str, database: &Database) -> Result<Reader, Failure> {
    refuse_pooler(name, database).await?;
    Reader::connect(name, database).await.map_err(failed)
}

/// Passes on each line of a program's output, with its end.
pub(crate) async fn each_line(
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
pub(crate) enum Job {
    Dump,
    Load,
}

/// Reads the product and its version in the answer to `--version`. MariaDB's programs also have a version of their own.
fn identify(text: &str) -> Option<(Product, &str)> {
    let mut words = text.split_whitespace().skip(1);
    let mut versions = words
        .clone()
        .filter(|word| word.starts_with(|one: char| one.is_ascii_digit()));
    let (product, version) = match versions.clone().find(|word| word.contains("MariaDB")) {
        Some(version) => (Product::MariaDb, version),
        None if words.any(|word| word == "(PostgreSQL)") => (Product::Postgres, versions.next()?),
        None => (Product::MySql, versions.nth(text.contains(" Distrib ").into())?),
    };
    Some((product, version.split(['-', ',']).next()?))
}

pub(crate) struct Program {
    path: PathBuf,
    product: Product,
    pub(crate) version: String,
}

/// The names of a program, its package, and the variable that may name its directory.
struct Wanted {
    names: &'static [&'static str],
    package: &'static str,
    variable: &'static str,
}

impl Wanted {
    fn of(job: Job, product: Product) -> Self {
        let (names, package, variable): (&[&str], _, _) = match (product, job) {
            (Product::Postgres, Job::Dump) => (&["pg_dump"], "postgresql-client", "PG_BINDIR"),
            (Product::Postgres, Job::Load) => (&["pg_restore"], "postgresql-client", "PG_BINDIR"),
            (Product::MariaDb, Job::Dump) => {
                (&["mariadb-dump", "mysqldump"], "mariadb-client", "MYSQL_BINDIR")
            }
            (Product::MariaDb, Job::Load) => (&["mariadb", "mysql"], "mariadb-client", "MYSQL_BINDIR"),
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
#[must_use]
pub fn dump_warning(server: &str) -> Option<String> {
    let (product, version) = server.split_once(' ')?;
    let product = Product::of(product);
    let why = Program::find(Job::Dump, product, version).err()?.message;
    Wanted::of(Job::Dump, product).installed().next()?;
    Some(format!("a site backup would fail on this machine: {why}"))
}

impl Program {
    /// Finds the oldest one that is not older than `version`. A newer one may write what the server does not understand.
    pub(crate) fn find(job: Job, product: Product, version: &str) -> Result<Self, Failure> {
        let wanted = Wanted::of(job, product);
        let (package, variable) = (wanted.package, wanted.variable);
        let (needed, mut others) = (product.release(version), Vec::new());
        for found in wanted.installed() {
            if found.product == product && found.release() == needed {
                return Ok(found);
            }
            others.push(found);
        }
        let instead = others.first().map_or("none was found".into(), |one| {
            let (path, product) = (one.path.display(), one.product.name());
            format!("{path} is that of {product} {}", one.version)
        });
        let newer = others
            .into_iter()
            .filter(|one| one.product == product && one.release() > needed);
        newer.min_by_key(Self::release).ok_or_else(|| {
            let (name, product) = (wanted.names[0], product.name());
let needed = Vec::from_iter(needed.iter().map(u32::to_string)).join(".");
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

    pub(crate) fn release(&self) -> Vec<u32> {
        self.product.release(&self.version)
    }

    /// Starts it with pipes. It is killed when the result is dropped.
    pub(crate) fn start(
        &self,
        label: Label<'_>,
        database: &Database,
        options: &str,
    ) -> Result<Running, Failure> {
        self.spawn(label, self.command_for(database, options))
            .map(Running::keeping_messages)
    }

    /// As [`Program::start`], but the caller reads its messages, which are in English.
    pub(crate) fn start_watched(
        &self,
        label: Label<'_>,
        database: &Database,
        options: &str,
    ) -> Result<Running, Failure> {
        let mut command = self.command_for(database, options);
        command.env("LC_ALL", "C").stdout(Stdio::null());
        self.spawn(label, command)
    }

    /// As [`Program::start`], for work on a file alone.
    pub(crate) fn start_on(
        &self,
        label: Label<'_>,
        input: File,
        options: &[&str],
    ) -> Result<Running, Failure> {
        let mut command = Command::from(child::command(&self.path, options));
        command.stdin(input).stdout(Stdio::piped());
        self.spawn(label, command).map(Running::keeping_messages)
    }

    fn command_for(&self, database: &Database, options: &str) -> Command {
        let mut command = child::command(&self.path, &[]);
        let options = Vec::from_iter(options.split_whitespace());
        database.address_program(&mut command, self.product == Product::MariaDb, &options);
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

    fn spawn(&self, Label { code, name }: Label<'_>, mut command: Command) -> Result<Running, Failure> {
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

/// The code of a program's failure, and the database that its messages name.
#[derive(Clone, Copy)]
pub(crate) struct Label<'a> {
    pub(crate) code: &'static str,
    pub(crate) name: &'a str,
}

pub(crate) struct Running {
    pub(crate) child: Child,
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

    pub(crate) fn failed(&self, why: impl std::fmt::Display) -> Failure {
        Failure::new(Exit::WrongState, self.code, format!("{} {why}", self.who))
    }

    /// Appends more of its output, and returns whether there was any. At its end, the program must succeed.
    pub(crate) async fn read_more(&mut self, output: &mut Vec<u8>) -> Result<bool, Failure> {
        output.reserve(PIECE_BYTES);
        let stdout = self.child.stdout.as_mut().expect("it is piped");
        match stdout.read_buf(output).await {
            Ok(0) => self.ended().await.map(|()| false),
            read => read.map(|_| true).map_err(|why| self.failed(why)),
        }
    }

    /// Waits for its end, and passes its warnings on.
    pub(crate) async fn ended(&mut self) -> Result<(), Failure> {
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
            let found = format!("{} {:?}", product.name(), product.release(version));
            assert_eq!(found, expected);
        }
    }
}
