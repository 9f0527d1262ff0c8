//! Checks a database before a restore: that an empty one can take its dump, or that a loaded one is a whole copy.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use covenant_database::Database;
use covenant_database::snapshot::{self, Need, Reader, Server, adopt, signature, unmet};
use covenant_rules::{Floor, Lineage};

use super::archive::Archive;
use super::manifest::{Dumped, damaged, unreadable};
use super::missing::{Missing, compare};
use super::outline::{Object, Outline, ROWS};
use super::programs::{Job, POSTGRES, Program, Running, connect, each_line, release};
use super::script::Script;
use crate::commands::backup_file::mebibytes;
use crate::exit::{Exit, Failure};
use crate::holds::failed;
use crate::output::say;

/// From this version on, `pg_restore` sets `transaction_timeout`, which earlier servers refuse.
const TRANSACTION_TIMEOUT: u32 = 17;

/// A database, and the dump for it.
pub(super) struct Target<'a> {
    pub(super) dumped: &'a Dumped,
    pub(super) database: &'a Database,
    pub(super) path: PathBuf,
    /// The identity that it will have.
    pub(super) identity: Lineage,
    pub(super) place: Vec<String>,
    pub(super) outline: Outline,
    /// The program that will load the dump, unless it is loaded already.
    pub(super) loader: Option<Program>,
    /// Whether the current rows of system-versioned tables need another end on this server.
    pub(super) moves_row_ends: bool,
    /// What the checks have found.
    pub(super) missing: Vec<Missing>,
    server: Server,
    pub(super) stamp: i64,
    seed: u128,
}

pub(super) fn unsuitable(name: &str, why: &str) -> Failure {
    Failure::new(
        Exit::WrongState,
        "RESTORE_TARGET",
        format!("{name}: {why}; nothing was changed"),
    )
}

impl<'a> Target<'a> {
    /// Changes nothing. `loaded_after_ms` is the backup's time, if the operator says that the database has its dump already.
    pub(super) async fn check(
        directory: &Path,
        dumped: &'a Dumped,
        database: &'a Database,
        loaded_after_ms: Option<u64>,
    ) -> Result<Self, Failure> {
        let (name, path, seed) = (
            &dumped.name,
            directory.join(&dumped.stored.file),
            uuid::Uuid::new_v4().as_u128(),
        );
        let mut reader = connect(name, database).await?;
        let mut target = Self {
            identity: reader.identity_for(seed).await.map_err(failed)?,
            place: reader.place().await.map_err(failed)?,
            server: reader.server().await.map_err(failed)?,
            moves_row_ends: reader.has_long_timestamps().await.map_err(failed)?,
            stamp: dumped
                .stamp
                .parse()
                .map_err(|_| damaged(&path, "its stamp in the manifest is no number"))?,
            outline: Outline::default(),
            loader: None,
            missing: Vec::new(),
            dumped,
            database,
            path,
            seed,
        };
        let granted = BTreeSet::from_iter(reader.grants().await.map_err(failed)?);
        let needs = match loaded_after_ms {
            None => target.check_empty(reader).await?,
            Some(at) => target.check_loaded(reader, at).await?,
        };
        for why in unmet(name, database, &needs).await.map_err(failed)? {
            target.missing.push(Missing::prerequisite(name, &why));
        }
        let lacking = dumped.grants.iter().filter(|one| !granted.contains(*one));
        target.outline.settings.extend(lacking.cloned());
        // The same collation may have another name on another system.
        let (now, then) = (&target.server.collation, &dumped.server.collation);
        if now != then {
            say(&format!(
                "warning: {name}: the database has the collation {now}, and the original had {then}"
            ));
        }
        let problems = database
            .check()
            .await
            .into_iter()
            .flat_map(|checked| checked.problems);
        for problem in problems.filter(|problem| problem.refused) {
            say(&format!(
                "warning: {name}: an agent would refuse this database: {problem}"
            ));
        }
        Ok(target)
    }

    /// Returns what the load will need.
    async fn check_empty(&mut self, mut reader: Reader) -> Result<BTreeSet<Need>, Failure> {
        let (dumped, name) = (self.dumped, &self.dumped.name);
        if let Some(found) = reader.any_content().await.map_err(failed)? {
            let why = format!(
                "the database has {found:?}, and a restore never overwrites; give the URL of a new, empty database, or \
                 --loaded {name} if it was loaded from this backup. A coordinator creates tables in its databases, so \
                 start none on them before the restore"
            );
            return Err(unsuitable(name, &why));
        }
        let program = Program::find(Job::Load, &dumped.server.product, &dumped.program)?;
        check_server(&dumped.server, &self.server, &program).map_err(|why| unsuitable(name, &why))?;
        let known = reader.known_roles().await.map_err(failed)?;
        let roles = Vec::from_iter(dumped.contents.roles.iter().filter(|role| !known.contains(role)));
        if !roles.is_empty() {
            self.missing.push(Missing::prerequisite(
                name,
                &format!("the server lacks the roles {roles:?}; create them"),
            ));
        }
        let max_statement = reader.max_statement().await.map_err(failed)?;
        reader.close().await;
        if let Some(max_bytes) = max_statement {
            let script = self.read_script()?;
            if let Some(why) = script.obstacle(max_bytes) {
                return Err(unsuitable(name, &why));
            }
            self.moves_row_ends &= !script.with_old_ends.is_empty();
            self.outline = script.outline;
        } else {
            let options = ["--file=-", "--create", "--schema-only"];
            self.outline = self
                .read_archive(program.start_on(("RESTORE_FAILED", name), self.open()?, &options)?)
                .await?;
        }
        self.loader = Some(program);
        Ok(self.outline.needs.clone())
    }

    /// Dumps the database, and compares that with the backup. Returns what its objects need to run.
    async fn check_loaded(&mut self, mut reader: Reader, after_ms: u64) -> Result<BTreeSet<Need>, Failure> {
        let (dumped, name, product) = (self.dumped, &*self.dumped.name, &self.dumped.server.product);
        if *product != self.server.product {
            return Err(unsuitable(
                name,
                &format!(
                    "the dump needs {product}, and the server is {}",
                    self.server.product
                ),
            ));
        }
        let script = (product != POSTGRES).then(|| self.read_script()).transpose()?;
        let is_signed = script
            .as_ref()
            .is_some_and(|one| one.last_statement.trim() == signature(self.stamp));
        let doubt = match reader.is_copy(self.stamp, (!is_signed).then_some(after_ms)).await {
            Err(snapshot::Error::Database(_, covenant_database::Error::Statement(why))) => Some(why),
            found => (!found.map_err(failed)?).then(|| {
                "it is the original, is part of a site already, or did not get the whole dump".into()
            }),
        };
        if let Some(why) = doubt {
            return Err(unsuitable(
                name,
                &format!("the database is not a new copy from this backup: {why}"),
            ));
        }
        reader.check_sees_all().await.map_err(failed)?;
        let has_log = reader.has_log().await.map_err(failed)?;
        reader.close().await;
        say(&format!("comparing {name} with its dump"));
        let (label, dumper) = (
            ("RESTORE_TARGET", name),
            Program::find(Job::Dump, product, &self.server.version)?,
        );
        let options = super::dump::options(product, dumped.contents.without_history.is_empty(), has_log);
        let running = dumper.start(label, self.database, &options)?;
        let mut copy = if let Some(script) = script {
            let mut copy = self.new_script();
            read_output(running, |line| copy.read(line)).await?;
            if copy.reaches_original().is_some() {
                let why = format!(
                    "a definition names the database {:?}, so the copy could change the original",
                    dumped.server.database
                );
                self.missing.push(Missing::prerequisite(name, &why));
            }
            for table in copy.with_old_ends.iter().filter(|_| self.moves_row_ends) {
                let why = "its current rows end in 2038, so this server takes them for history; load them with the end 2106-02-07 06:28:15.999999";
                self.missing
                    .push(Missing::new(name, &Object::new(ROWS, table, ""), why));
            }
            self.outline = script.outline;
            copy.outline
        } else {
            let (program, copy) = (
                Program::find(Job::Load, product, &dumped.program)?,
                self.read_archive(running).await?,
            );
            self.outline = self
                .read_archive(program.start_on(label, self.open()?, &["--file=-", "--create"])?)
                .await?;
            copy
        };
        self.missing.extend(compare(&self.outline, &copy, name));
        copy.needs
            .retain(|need| matches!(need, Need::Definer(_) | Need::RunTriggers(_)));
        copy.needs.insert(Need::ConstraintsEnabled);
        Ok(copy.needs)
    }

    pub(super) fn open(&self) -> Result<File, Failure> {
        File::open(&self.path).map_err(|error| unreadable(&self.path, &error))
    }

    fn new_script(&self) -> Script {
        Script::new(Some(&*self.dumped.server.database).filter(|original| *original != self.server.database))
    }

    fn read_script(&self) -> Result<Script, Failure> {
        let (mut file, mut script, mut line) = (BufReader::new(self.open()?), self.new_script(), Vec::new());
        let mut read = with_progress(|line| script.read(line));
        while file
            .read_until(b'\n', &mut line)
            .map_err(|error| unreadable(&self.path, &error))?
            > 0
        {
            read(&mut line);
            line.clear();
        }
        drop(read);
        Ok(script)
    }

    async fn read_archive(&self, running: Running) -> Result<Outline, Failure> {
        let mut archive = Archive::default();
        read_output(running, |line| archive.read(line)).await?;
        Ok(archive.finish(&self.server.database))
    }

    /// `former` is the backup's log, and a mark above the database's last commit in it.
    pub(super) async fn adopt(&self, former: (Lineage, Floor)) -> Result<(), Failure> {
        adopt(&self.dumped.name, self.database, (self.stamp, self.seed), former)
            .await
            .map_err(failed)
    }
}

fn with_progress(mut take: impl FnMut(&mut [u8])) -> impl FnMut(&mut [u8]) {
    let (mut progress, mut bytes) = (mebibytes("read"), 0);
    move |line| {
        bytes += line.len() as u64;
        progress(bytes);
        take(line);
    }
}

async fn read_output(mut running: Running, take: impl FnMut(&mut [u8])) -> Result<(), Failure> {
    let read = each_line(running.child.stdout.take(), with_progress(take)).await;
    read.map_err(|why| running.failed(why))?;
    running.ended().await
}

fn check_server(then: &Server, now: &Server, program: &Program) -> Result<(), String> {
    let version = release(&now.product, &now.version);
    if then.product != now.product || version < release(&then.product, &then.version) {
        return Err(format!(
            "the dump needs {} {} or later, and the server is {} {}",
            then.product, then.version, now.product, now.version
        ));
    }
    if now.product == POSTGRES
        && version < vec![TRANSACTION_TIMEOUT]
        && program.release() >= vec![TRANSACTION_TIMEOUT]
    {
        return Err(format!(
            "pg_restore {} cannot load into PostgreSQL {}; use the same version of both",
            program.version, now.version
        ));
    }
    match then.encoding == now.encoding {
        true => Ok(()),
        false => Err(format!(
            "the database has the encoding {}; create it with {}",
            now.encoding, then.encoding
        )),
    }
}
