//! `covenant backup --site`: writes the log and a dump or a point of each database into a new directory.
//!
//! The directory gets its manifest and its name only after every file is on disk and has been read back.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use covenant_agent::ServerKind;
use covenant_client::Link;
use covenant_database::snapshot::Holder;
use covenant_kit::READ_TIMEOUT;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::output::{Output, say};
use covenant_kit::parse::time_text;
use covenant_kit::progress::mebibytes;
use covenant_kit::stop::{Stop, unless_stopped};
use covenant_kit::temp_dir::{COPY_PREFIX, claim_copy};
use covenant_proto::v1::Stamp;
use covenant_rules::Lineage;
use futures_util::future::{join_all, try_join_all};

use crate::databases::Databases;
use crate::dump::{Source, create};
use crate::log_file::{NewFile, begin_download, folder_of_new, unwritable};
use crate::manifest::{self, Dumped, Manifest, Stored};
use crate::points;

const LOG_FILE: &str = "log.backup";

/// A backup of a site.
pub struct Backup<'a> {
    /// Who pauses the commits.
    pub holder: &'a Holder,
    /// A further connection to the coordinator. The log's stream is not read during the pause, and must not block its end.
    pub link: &'a Link,
    /// All databases of the site.
    pub databases: &'a Databases,
    /// If not, it only records a point to which each database can be recovered with its own tools.
    pub has_dumps: bool,
    /// The schemas of MySQL and MariaDB that the dumps may lack, because no transaction writes there.
    pub left_out: &'a [String],
}

impl Backup<'_> {
    /// Creates the directory `to`, and shows its manifest. The directory gets that name only when the backup is whole.
    pub async fn run(&self, to: &Path, output: Output) -> Result<Exit, Failure> {
        let folder = folder_of_new(to)?;
        let failed = |error: io::Error| unwritable(to, &error.kind().into());
        let private = PermissionsExt::from_mode(0o700);
        let mut directory = tempfile::Builder::new()
            .prefix(COPY_PREFIX)
            .permissions(private)
            .tempdir_in(folder)
            .map_err(failed)?;
        let _claim = claim_copy(directory.path());
        let written = unless_stopped(Stop::on_signal()?, self.write(directory.path())).await;
        let why = "the backup was interrupted, and nothing was created";
        let manifest = written.ok_or_else(|| Failure::new(Exit::Unknown, "INTERRUPTED", why))??;
        let force = |path: &Path| File::open(path).and_then(|file| file.sync_all()).map_err(failed);
        for one in &manifest.databases {
            force(&directory.path().join(&one.stored.file))?;
        }
        manifest.check(directory.path())?;
        let mut file = create(&directory.path().join(manifest::NAME))?;
        let text = serde_json::to_string_pretty(&manifest).map_err(|error| failed(error.into()))?;
        writeln!(file, "{text}")
            .and_then(|()| file.sync_all())
            .map_err(failed)?;
        force(directory.path())?;
        // A directory can replace neither a file nor a directory with content.
        std::fs::rename(&directory, to).map_err(failed)?;
        directory.disable_cleanup(true);
        force(folder)?;
        for one in manifest.databases.iter().flat_map(Dumped::outside) {
            say(&format!(
                "warning: {} {:?}: {}",
                one.kind, one.name, one.consequence
            ));
        }
        output.one(&manifest, |wide| manifest.tables(wide))?;
        Ok(Exit::Done)
    }

    /// The log would have commits that a database which is left out lacks.
    async fn check_none_left_out(&self) -> Result<(), Failure> {
        let (holder, databases) = (self.holder, self.databases);
        for known in holder.operators.list_databases(READ_TIMEOUT).await? {
            if ServerKind::of(&known.server) != ServerKind::Resource {
                databases.get(&known.name)?;
            }
        }
        let mut next = Some(String::new());
        while let Some(token) = next {
            let page = holder.operators.participants(1_000, &token, READ_TIMEOUT).await?;
            next = Some(page.next_page_token).filter(|token| !token.is_empty());
            // The log does not say which participants are databases. Only an agent's report since the last start does.
            for one in page
                .participants
                .iter()
                .filter(|one| !one.joined && one.round_trip.is_none())
            {
                let (name, holder) = (&one.name, one.lineage.map(covenant_codec::ids::from_lineage));
                if !matches!(holder, Some(Lineage::NOBODY | Lineage::RESOURCE))
                    && databases.get(name).is_err()
                {
                    let why = format!(
                        "{name} is not connected, and may be a database that the backup would lack; start it, or run `covenant participant retire`"
                    );
                    return Err(Failure::new(Exit::NeverSent, "DATABASE_UNAVAILABLE", why));
                }
            }
        }
        let why = "no database is named; give each as NAME=URL, or leave out --site to back up only the log";
        (!databases.0.is_empty()).ok_or_else(|| Failure::usage("DATABASE_URL", why))
    }

    async fn write(&self, directory: &Path) -> Result<Manifest, Failure> {
        self.check_none_left_out().await?;
        let path = directory.join(LOG_FILE);
        let log = NewFile::create(&path)?;
        let (format, moment, databases, points) = if self.has_dumps {
            let (moment, dumped) = self.dump(directory, &log).await?;
            (manifest::WITH_DUMPS, moment, dumped, Vec::new())
        } else {
            let (moment, pieces, points) = points::record(self.holder, self.link, self.databases).await?;
            log.receive(pieces).await?;
            (manifest::WITH_POINTS, time_text(moment), Vec::new(), points)
        };
        let checked = log.check()?;
        log.publish()?;
        let log = Stored {
            file: LOG_FILE.into(),
            bytes: checked.bytes,
            sha256: checked.sha256,
        };
        Ok(Manifest {
            format,
            moment,
            log,
            databases,
            points,
        })
    }

    /// Writes the log and the dumps, and returns their moment.
    async fn dump(&self, directory: &Path, log: &NewFile<'_>) -> Result<(String, Vec<Dumped>), Failure> {
        let (holder, link, databases) = (self.holder, self.link, self.databases);
        let sources = databases
            .iter()
            .map(|(name, one)| Source::connect(name, one, self.left_out));
        let mut sources = covenant_database::try_visit(sources).await?;
        let open = async |stamps: Vec<Stamp>| {
            let until = tokio::time::Instant::now() + holder.max_hold;
            // The log comes first, so the dumps have the effect of every answer and acknowledgement in it (N8).
            let log = begin_download(link).await?;
            let sources = sources.iter_mut().zip(stamps);
            let opened = join_all(sources.map(|(source, stamp)| source.open(stamp.value, until))).await;
            Ok::<_, Failure>((log, opened.into_iter().collect::<Result<Vec<_>, _>>()?))
        };
        let names = databases.iter().map(|(name, _)| name.to_owned()).collect();
        let (moment, (pieces, opened)) = holder.during_hold(names, open).await?;
        let moment = time_text(moment);
        say(&format!(
            "the snapshots of {moment} are open, and commits go on; writing the files"
        ));
        let shown = RefCell::new((0, mebibytes("dumped")));
        let progress = |bytes| {
            let (total, show) = &mut *shown.borrow_mut();
            *total += bytes as u64;
            show(*total);
        };
        let dumps = (1..).zip(sources).zip(opened);
        let dumps = dumps.map(|((number, source), opened)| source.dump(opened, directory, number, progress));
        let ((), dumped) = tokio::try_join!(log.receive(pieces), try_join_all(dumps))?;
        Ok((moment, dumped))
    }
}
