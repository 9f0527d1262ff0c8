//! Backs up a site without dumps, and checks that its databases were recovered to that point (N10, N11).

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_client::{Link, unix_now};
use covenant_database::Database;
use covenant_database::snapshot::{self, Holder, Marker, Reader, Recovered, adopt_recovered};
use covenant_kit::table::{Table, column};
use covenant_proto::v1::{BackupResponse, Stamp};
use covenant_rules::{Floor, Lineage, UnixMillis};
use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tonic::Streaming;

use crate::commands::backup_file::begin_download;
use crate::commands::database::{Databases, quiet};
use crate::exit::{Exit, Failure};
use crate::holds::failed;
use crate::output::say;
use crate::parse::time_text;

/// How long a backup tries to get the databases quiet. A dead application's branches end at their deadline.
const PATIENCE: Duration = Duration::from_secs(70);

/// What a manifest has about a database without a dump.
#[derive(Serialize, Deserialize)]
pub(super) struct Marked {
    /// The name of its agent.
    pub(super) name: String,
    #[serde(flatten)]
    point: snapshot::Point,
    /// As text, because many readers of JSON would round it.
    stamp: String,
    /// The ids of the barriers of the services that keep their actions here.
    pub(super) barriers: Vec<String>,
}

/// Marks one point in all databases. Returns its moment, and the log of that moment.
pub(super) async fn mark(
    (holder, link): (&Holder, &Link),
    databases: &Databases,
) -> Result<(UnixMillis, Streaming<BackupResponse>, Vec<Marked>), Failure> {
    let connect = async |(name, database)| {
        let mut reader = Reader::connect(name, database).await?;
        let barriers = reader.barriers().await?;
        reader.close().await;
        Ok((name, Marker::connect(name, database).await?, barriers))
    };
    let mut all = try_join_all(databases.iter().map(connect))
        .await
        .map_err(failed)?;
    for (name, marker, _) in &all {
        (marker.warning.iter()).for_each(|problem| say(&format!("warning: {name}: {problem}")));
    }
    let names = Vec::from_iter(databases.iter().map(|(name, _)| name));
    let mark = async |stamps: Vec<Stamp>| {
        // As in N8, the log comes first.
        let (log, label) = (begin_download(link).await?, unix_now());
        let one = async |((name, marker, barriers), stamp): (&mut (&str, Marker, Vec<String>), Stamp)| {
            Ok(Marked {
                name: (*name).to_owned(),
                point: marker.mark(stamp.value, label).await.map_err(failed)?,
                stamp: stamp.value.to_string(),
                barriers: barriers.clone(),
            })
        };
        let marked = join_all(all.iter_mut().zip(stamps).map(one)).await;
        Ok::<_, Failure>((log, marked.into_iter().collect::<Result<_, Failure>>()?))
    };
    let hold = holder.during_hold(names.iter().map(ToString::to_string).collect(), mark);
    let quiet = quiet::begin(databases, &names, PATIENCE).await?;
    let covered = quiet.cover(holder.max_hold, hold).await;
    join_all(all.into_iter().map(|(_, marker, _)| marker.close())).await;
    let (moment, (log, marked)) = covered.map_err(quiet::failed)??;
    Ok((moment, log, marked))
}

impl Marked {
    pub(super) fn table(all: &[Self], wide: bool) -> Table {
        let columns = [
            column("DATABASE", "name"),
            column("RESTORE POINT", "restore_point"),
            column("FILE", "file"),
            column("POSITION", "position"),
            column("TIME", "time"),
        ];
        let row = |Self { name, point, .. }: &Self| {
            json!({"name": name, "restore_point": point.restore_point, "file": point.position.file,
                "position": point.position.position, "time": time_text(point.time_ms)})
        };
        Table::of(&columns, all.iter().map(row), wide)
    }

    /// Says where a recovery must stop.
    fn targets(&self) -> String {
        let (point, place) = (&self.point, &self.point.position);
        let all = [
            (point.restore_point.as_ref()).map(|name| format!("the restore point {name}")),
            (place.position.as_ref().zip(place.file.as_ref()))
                .map(|(position, file)| format!("the position {position} in {file}")),
            Some(format!("the time {}", time_text(point.time_ms))),
        ];
        Vec::from_iter(all.into_iter().flatten()).join(" or ")
    }
}

/// A database that is at its point.
pub(super) struct AtPoint<'a> {
    name: &'a str,
    /// The identity that it will have.
    pub(super) identity: Lineage,
    database: &'a Database,
    stamp: i64,
    seed: u128,
}

/// Fails unless every database is at its point, and names all that are not. It changes nothing.
pub(super) async fn check<'a>(
    all: &'a [Marked],
    databases: &'a Databases,
) -> Result<Vec<AtPoint<'a>>, Failure> {
    let (mut found, mut wrong, mut metadata) = (Vec::new(), Vec::new(), BTreeMap::new());
    for marked in all {
        let (name, seed) = (&*marked.name, uuid::Uuid::new_v4().as_u128());
        let no_number = |_| {
            Failure::usage(
                "BACKUP_FILE",
                format!("the stamp of {name} in the manifest is no number"),
            )
        };
        let (database, stamp) = (databases.get(name)?, marked.stamp.parse().map_err(no_number)?);
        let mut reader = Reader::connect(name, database).await.map_err(|error| {
            let mut failure = failed(error);
            failure.message += "; a recovery must have ended, and the server must accept writes";
            failure
        })?;
        let recovered = reader.compare_with(stamp, &marked.point).await.map_err(failed)?;
        let identity = reader.identity_for(seed).await.map_err(failed)?;
        reader.close().await;
        let (word, why) = match recovered {
            Recovered::There => {
                found.push(AtPoint {
                    name,
                    identity,
                    database,
                    stamp,
                    seed,
                });
                continue;
            }
            Recovered::Early => ("early", "stopped early, or is another database"),
            Recovered::Late => ("late", "stopped late, or is the original"),
            _ => ("used", "has worked with a coordinator since its recovery"),
        };
        wrong.push(format!("{name} {why}: recover it to {}. ", marked.targets()));
        metadata.insert(name.to_owned(), word.to_owned());
    }
    let failure = Failure::new(
        Exit::WrongState,
        "WRONG_POINT",
        wrong.concat() + "Nothing was changed",
    );
    wrong
        .is_empty()
        .then_some(found)
        .ok_or(Failure { metadata, ..failure })
}

impl AtPoint<'_> {
    /// `former` is the backup's log, and a mark above the database's last commit in it.
    pub(super) async fn adopt(&self, former: (Lineage, Floor)) -> Result<(), Failure> {
        let adopted = adopt_recovered(self.name, self.database, (self.stamp, self.seed), former).await;
        adopted.map_err(|error| {
            let mut failure = failed(error);
            failure.message += ". The site is not restored; run the command again";
            failure
        })
    }
}
