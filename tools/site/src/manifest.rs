//! Reads and writes the manifest of a site's backup. It is written last, so a directory without it is no backup.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use covenant_base::text_file;
use covenant_database::snapshot::{Contents, Server};
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::progress::mebibytes;
use covenant_kit::table::{Table, column};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::points::AtPoint;

/// The name of the manifest in a backup's directory.
pub const NAME: &str = "manifest.json";

/// The formats of a backup with dumps, and of one with points. Older versions must refuse the second.
pub(crate) const WITH_DUMPS: u64 = 1;
pub(crate) const WITH_POINTS: u64 = 2;

const MAX_BYTES: usize = 256 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) format: u64,
    pub(crate) moment: String,
    pub(crate) log: Stored,
    pub(crate) databases: Vec<Dumped>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) points: Vec<AtPoint>,
}

/// A file beside the manifest.
#[derive(Serialize, Deserialize, PartialEq)]
pub(crate) struct Stored {
    pub(crate) file: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Dumped {
    /// The name of its agent.
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) stored: Stored,
    #[serde(flatten)]
    pub(crate) server: Server,
    /// The version of the dump program.
    pub(crate) program: String,
    /// As text, because many readers of JSON would round it.
    pub(crate) stamp: String,
    #[serde(flatten)]
    pub(crate) contents: Contents,
    /// The grants on a schema of MySQL or MariaDB, which its dump lacks.
    #[serde(default)]
    pub(crate) grants: Vec<String>,
}

/// Something that a restore does not take back to the backup's moment.
#[derive(Serialize)]
pub(crate) struct Outside {
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) consequence: &'static str,
}

impl Dumped {
    /// What the database's own programs cannot copy exactly.
    pub(crate) fn outside(&self) -> impl Iterator<Item = Outside> {
        let all = &self.contents;
        let kinds = [
            (
                "table",
                &all.tables_outside,
                "no snapshot covers it, so its rows are not of the backup's moment",
            ),
            (
                "slot",
                &all.slots,
                "the backup lacks it, and the events that its reader has not read",
            ),
            (
                "column",
                &all.rounded_columns,
                "the dump rounds a FLOAT to six digits; DOUBLE and DECIMAL are exact",
            ),
            (
                "history",
                &all.without_history,
                "the dump has only its current rows, because a table of the database is versioned by transaction",
            ),
        ];
        kinds.into_iter().flat_map(move |(kind, names, consequence)| {
            names.iter().map(move |name| Outside {
                kind,
                name: format!("{}: {name}", self.name),
                consequence,
            })
        })
    }
}

/// The size and the checksum of a file's bytes so far.
#[derive(Default)]
pub(crate) struct Sum(u64, Sha256);

impl Sum {
    pub(crate) fn add(&mut self, piece: &[u8]) {
        self.0 += piece.len() as u64;
        self.1.update(piece);
    }

    pub(crate) fn of(self, file: String) -> Stored {
        let (Self(bytes, hash), hex) = (self, |byte: &u8| format!("{byte:02x}"));
        let sha256 = hash.finalize().iter().map(hex).collect();
        Stored { file, bytes, sha256 }
    }
}

pub(crate) fn damaged(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::usage("BACKUP_FILE", format!("{}: {why}", path.display()))
}

pub(crate) fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let mut failure = damaged(path, error);
    if error.kind() == io::ErrorKind::PermissionDenied {
        failure.exit = Exit::NotAllowed;
    }
    failure
}

impl Manifest {
    /// Reads the manifest of a directory, and checks every file.
    pub(crate) fn read(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join(NAME);
        if !path.try_exists().map_err(|error| unreadable(&path, &error))? {
            return Err(damaged(
                directory,
                format!("this directory has no {NAME}, so it is not a complete backup of a site"),
            ));
        }
        let text = text_file::read(&path, MAX_BYTES).map_err(|why| damaged(&path, why))?;
        let value: serde_json::Value = serde_json::from_str(&text).map_err(|why| damaged(&path, why))?;
        if value["format"].as_u64() > Some(WITH_POINTS) {
            return Err(damaged(&path, "a newer version of Covenant wrote it"));
        }
        let manifest: Self = serde_json::from_value(value).map_err(|why| damaged(&path, why))?;
        if manifest.format == WITH_POINTS && manifest.points.is_empty() {
            return Err(damaged(&path, "it has no points, so it was changed"));
        }
        manifest.check(directory).map(|()| manifest)
    }

    pub(crate) fn check(&self, directory: &Path) -> Result<(), Failure> {
        let (mut progress, mut checked, mut piece) = (mebibytes("checked"), 0, vec![0; 1 << 20]);
        for stored in self.databases.iter().map(|one| &one.stored).chain([&self.log]) {
            let (path, mut sum) = (directory.join(&stored.file), Sum::default());
            if stored.file.contains('/') {
                return Err(damaged(&path, "the manifest names a file outside its directory"));
            }
            let mut file = File::open(&path).map_err(|error| unreadable(&path, &error))?;
            while let read @ 1.. = file.read(&mut piece).map_err(|error| unreadable(&path, &error))? {
                sum.add(&piece[..read]);
                checked += read as u64;
                progress(checked);
            }
            if sum.of(stored.file.clone()) != *stored {
                let why = "its checksum differs from the manifest's, so it is cut off, changed, or of another backup";
                return Err(damaged(&path, why));
            }
        }
        Ok(())
    }

    /// The names of its databases.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        let dumped = self.databases.iter().map(|one| &one.name);
        dumped.chain(self.points.iter().map(|one| &one.name))
    }

    /// The ids of the barriers in its databases.
    pub(crate) fn barriers(&self) -> Vec<String> {
        let dumped = self.databases.iter().flat_map(|one| &one.contents.barriers);
        let at_points = self.points.iter().flat_map(|one| &one.barriers);
        dumped.chain(at_points).cloned().collect()
    }

    pub(crate) fn tables(&self, wide: bool) -> Vec<Table> {
        let points = Some(AtPoint::table(&self.points, wide)).filter(|table| !table.is_empty());
        [self.files(wide)].into_iter().chain(points).collect()
    }

    fn files(&self, wide: bool) -> Table {
        let columns = [
            column("FILE", "file"),
            column("CONTENT", "content"),
            column("MOMENT", "moment"),
            column("BYTES", "bytes").right(),
            column("SHA256", "sha256"),
        ];
        let row = |one: &Stored, content: String| json!({"file": one.file, "content": content, "moment": self.moment, "bytes": one.bytes, "sha256": one.sha256});
        let content = |one: &Dumped| format!("{} ({} {})", one.name, one.server.product, one.server.version);
        let dumps = self.databases.iter().map(|one| row(&one.stored, content(one)));
        let log = row(&self.log, "the log".into());
        Table::of(&columns, [log].into_iter().chain(dumps), wide)
    }
}
