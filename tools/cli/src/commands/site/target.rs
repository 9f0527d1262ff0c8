//! Checks that a dump can be loaded into a database without harm, and loads it.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use covenant_database::Database;
use covenant_database::snapshot::{Reader, Server, adopt};
use covenant_rules::{Floor, Lineage};
use tokio::io::AsyncWriteExt;

use super::manifest::{Dumped, damaged, unreadable};
use super::programs::{Job, POSTGRES, Program, release};
use crate::exit::{Exit, Failure};
use crate::holds::failed;
use crate::output::say;
use crate::progress::Progress;

const PG_RESTORE: &str = "--single-transaction --exit-on-error";

/// In binary mode, the client keeps line ends as they are, and runs none of its own commands but DELIMITER.
const MYSQL_LOAD: &str = "--binary-mode --comments --default-character-set=utf8mb4 --max-allowed-packet=1G";

/// From this version on, `pg_restore` sets `transaction_timeout`, which earlier servers refuse.
const TRANSACTION_TIMEOUT: u32 = 17;

/// An empty database, and the dump for it.
pub(super) struct Target<'a> {
    pub(super) dumped: &'a Dumped,
    /// The identity that it will have.
    pub(super) identity: Lineage,
    pub(super) place: Vec<String>,
    database: &'a Database,
    path: PathBuf,
    program: Program,
    stamp: i64,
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
    /// Changes nothing.
    pub(super) async fn check(
        directory: &Path,
        dumped: &'a Dumped,
        database: &'a Database,
    ) -> Result<Self, Failure> {
        let (name, path) = (&dumped.name, directory.join(&dumped.stored.file));
        let mut reader = Reader::connect(name, database).await.map_err(failed)?;
        if let Some(found) = reader.any_content().await.map_err(failed)? {
            let why = format!(
                "the database has {found:?}, and a restore never overwrites; give the URL of a new, empty database"
            );
            return Err(unsuitable(name, &why));
        }
        let server = reader.server().await.map_err(failed)?;
        let program = Program::find(Job::Load, &dumped.server.product, &dumped.program)?;
        check_server(&dumped.server, &server, &program).map_err(|why| unsuitable(name, &why))?;
        let known = reader.known_roles().await.map_err(failed)?;
        if let missing @ [_, ..] =
            &Vec::from_iter(dumped.contents.roles.iter().filter(|role| !known.contains(role)))[..]
        {
            return Err(unsuitable(
                name,
                &format!("the server lacks the roles {missing:?}; create them"),
            ));
        }
        if let Some(max_bytes) = reader.max_statement().await.map_err(failed)? {
            let original = Some(&*dumped.server.database).filter(|original| *original != server.database);
            let found = File::open(&path).and_then(|file| super::script::obstacle(file, max_bytes, original));
            if let Some(why) = found.map_err(|error| unreadable(&path, &error))? {
                return Err(unsuitable(name, &why));
            }
        }
        // The same collation may have another name on another system.
        if server.collation != dumped.server.collation {
            let (now, then) = (&server.collation, &dumped.server.collation);
            say(&format!(
                "warning: {name}: the database has the collation {now}, and the original had {then}"
            ));
        }
        let seed = uuid::Uuid::new_v4().as_u128();
        let target = Self {
            identity: reader.identity_for(seed).await.map_err(failed)?,
            place: reader.place().await.map_err(failed)?,
            stamp: dumped
                .stamp
                .parse()
                .map_err(|_| damaged(&path, "its stamp in the manifest is no number"))?,
            dumped,
            database,
            path,
            program,
            seed,
        };
        reader.close().await;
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

    /// `former` is the backup's log, and a mark above the database's last commit in it.
    pub(super) async fn load(&self, former: (Lineage, Floor)) -> Result<(), Failure> {
        let (name, unreadable) = (&self.dumped.name, |error| unreadable(&self.path, &error));
        say(&format!("loading {name}"));
        let options = if self.dumped.server.product == POSTGRES {
            PG_RESTORE
        } else {
            MYSQL_LOAD
        };
        let mut running = self
            .program
            .start(("RESTORE_FAILED", name), self.database, options)?;
        let (mut stdin, mut stdout) = running
            .child
            .stdin
            .take()
            .zip(running.child.stdout.take())
            .expect("they are piped");
        tokio::spawn(async move { tokio::io::copy(&mut stdout, &mut tokio::io::sink()).await });
        let (mut file, mut piece) = (File::open(&self.path).map_err(unreadable)?, vec![0; 1 << 20]);
        let (progress, mut sent) = (Progress::default(), 0);
        // If the program stops reading, its exit status says why.
        while let read @ 1.. = file.read(&mut piece).map_err(unreadable)?
            && stdin.write_all(&piece[..read]).await.is_ok()
        {
            sent += read;
            progress.show(&format!(
                "{} of {} MiB",
                sent >> 20,
                self.dumped.stored.bytes >> 20
            ));
        }
        drop(stdin);
        running.ended().await?;
        adopt(name, self.database, (self.stamp, self.seed), former)
            .await
            .map_err(failed)
    }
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
