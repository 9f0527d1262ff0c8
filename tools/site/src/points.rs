//! Backs up a site without dumps, and checks that its databases were recovered to that point (N10, N11).

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_client::{Link, unix_now};
use covenant_database::Database;
use covenant_database::snapshot::{Holder, Marker, Point, Recovered};
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::output::say;
use covenant_kit::parse::time_text;
use covenant_kit::table::{Table, column};
use covenant_proto::v1::{BackupResponse, Stamp};
use covenant_rules::{Lineage, UnixMillis};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{Notify, watch};
use tonic::Streaming;

use crate::databases::{Databases, begin_quiet, failed, not_quiet};
use crate::log_file::begin_download;
use crate::programs::connect;

/// How long a backup tries to get the databases quiet. A dead application's branches end at their deadline.
const PATIENCE: Duration = Duration::from_secs(70);

/// A point lasts for up to two seconds.
const MIN_HOLD: Duration = Duration::from_secs(3);

/// What a manifest has about a database without a dump.
#[derive(Serialize, Deserialize)]
pub(crate) struct AtPoint {
    /// The name of its agent.
    pub(crate) name: String,
    #[serde(flatten)]
    point: Point,
    /// The point's second, as a recovery takes it.
    time: String,
    /// As text, because many readers of JSON would round it.
    stamp: String,
    /// The ids of the barriers of the services that keep their actions here.
    pub(crate) barriers: Vec<String>,
}

struct Source<'a> {
    name: &'a str,
    marker: Marker,
    barriers: Vec<String>,
}

/// Records one point in all databases. Returns its moment, and the log of that moment.
pub(crate) async fn record(
    holder: &Holder,
    link: &Link,
    databases: &Databases,
) -> Result<(UnixMillis, Streaming<BackupResponse>, Vec<AtPoint>), Failure> {
    if holder.max_hold < MIN_HOLD {
        let why = format!(
            "a point includes a whole second, so --no-dumps needs a --max-hold of {MIN_HOLD:?} or more"
        );
        return Err(Failure::usage("INVALID_ARGUMENT", why));
    }
    let open = async |(name, database)| {
        let mut reader = connect(name, database).await?;
        let barriers = reader.barriers().await.map_err(failed)?;
        reader.close().await;
        let marker = Marker::connect(name, database).await.map_err(failed)?;
        Ok::<_, Failure>(Source {
            name,
            marker,
            barriers,
        })
    };
    let mut all = covenant_database::try_visit(databases.iter().map(open)).await?;
    for Source { name, marker, .. } in &all {
        (marker.warning.iter()).for_each(|problem| say(&format!("warning: {name}: {problem}")));
    }
    let names = Vec::from_iter(databases.iter().map(|(name, _)| name));
    let quiet = begin_quiet(databases, &names, PATIENCE).await?;
    let (released, (is_broken, mut breaks)) = (Notify::new(), watch::channel(false));
    // The hold is never dropped, because commits would then wait for the end of its time.
    let hold = async {
        let record = async |stamps| {
            // As in N8, the log comes first.
            let recorded = async {
                Ok::<_, Failure>((begin_download(link).await?, record_all(&mut all, stamps).await?))
            };
            tokio::select! {
                biased;
                _ = breaks.wait_for(|is_broken| *is_broken) => Ok(None),
                recorded = recorded => recorded.map(Some),
            }
        };
        let held = holder
            .during_hold(names.iter().map(ToString::to_string).collect(), record)
            .await;
        released.notify_one();
        held
    };
    let cover = async {
        let covered = quiet.cover(holder.max_hold, released.notified()).await;
        is_broken.send_replace(covered.is_err());
        covered
    };
    let (held, covered): (Result<_, Failure>, _) = tokio::join!(hold, cover);
    join_all(all.into_iter().map(|one| one.marker.close())).await;
    let (moment, recorded) = held?;
    covered.map_err(not_quiet).map_err(|mut failure| {
        failure.message += ". If the coordinator or a database was slow, try again or raise --max-hold";
        failure
    })?;
    let (log, recorded) = recorded.expect("the quiet point has lasted");
    Ok((moment, log, recorded))
}

async fn record_all(all: &mut [Source<'_>], stamps: Vec<Stamp>) -> Result<Vec<AtPoint>, Failure> {
    let label = unix_now();
    let begun = all.iter_mut().zip(&stamps);
    let points = join_all(begun.map(|(one, stamp)| one.marker.mark(stamp.value, label))).await;
    let points: Vec<_> = Result::from_iter(points).map_err(failed)?;
    let end = async |((source, stamp), point): ((&mut Source<'_>, Stamp), Point)| {
        Ok(AtPoint {
            name: source.name.to_owned(),
            // PostgreSQL takes neither a T nor a Z in its configuration.
            time: time_text(point.time_ms).replace('T', " ").replace(".000Z", "+00"),
            point: source.marker.end(stamp.value, point).await.map_err(failed)?,
            stamp: stamp.value.to_string(),
            barriers: source.barriers.clone(),
        })
    };
    Result::from_iter(join_all(all.iter_mut().zip(stamps).zip(points).map(end)).await)
}

impl AtPoint {
    pub(crate) fn table(all: &[Self], wide: bool) -> Table {
        let columns = [
            column("DATABASE", "name"),
            column("RESTORE POINT", "restore_point"),
            column("FILE", "file"),
            column("POSITION", "position"),
            column("GTIDS", "gtids"),
            column("TIME", "time"),
        ];
        let row = |one: &Self| {
            let place = &one.point.position;
            json!({"name": one.name, "restore_point": one.point.restore_point, "file": place.file,
                "position": place.position, "gtids": place.gtids, "time": one.time})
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
            (place.gtids.as_ref()).map(|gtids| format!("the GTIDs {gtids}")),
            Some(format!("the time {}", self.time)),
        ];
        Vec::from_iter(all.into_iter().flatten()).join(" or ")
    }
}

/// A database that has been recovered to its point.
pub(crate) struct Recovery<'a> {
    pub(crate) name: &'a str,
    /// The identity that it will have.
    pub(crate) identity: Lineage,
    pub(crate) database: &'a Database,
    pub(crate) stamp: i64,
    pub(crate) seed: u128,
}

/// Fails unless every database is at its point, and names all that are not. It changes nothing.
pub(crate) async fn check<'a>(
    all: &'a [AtPoint],
    databases: &'a Databases,
) -> Result<Vec<Recovery<'a>>, Failure> {
    let (mut found, mut wrong, mut metadata) = (Vec::new(), Vec::new(), BTreeMap::new());
    for recorded in all {
        let (name, seed) = (&*recorded.name, uuid::Uuid::new_v4().as_u128());
        let why = format!("the stamp of {name} in the manifest is no number");
        let no_number = |_| Failure::usage("BACKUP_FILE", why);
        let (database, stamp) = (databases.get(name)?, recorded.stamp.parse().map_err(no_number)?);
        let mut reader = connect(name, database).await.map_err(|mut failure| {
            if failure.exit == Exit::NeverSent {
                failure.message +=
                    ". If PostgreSQL has paused its recovery, end it with SELECT pg_wal_replay_resume()";
            }
            failure
        })?;
        let recovered = reader
            .compare_with(stamp, &recorded.point)
            .await
            .map_err(failed)?;
        let identity = reader.identity_for(seed).await.map_err(failed)?;
        reader.close().await;
        let (word, why) = match recovered {
            Recovered::There | Recovered::Adopted => {
                if recovered == Recovered::Adopted {
                    say(&format!(
                        "warning: an earlier restore has taken {name}; a new one makes that one's directory useless"
                    ));
                }
                found.push(Recovery {
                    name,
                    identity,
                    database,
                    stamp,
                    seed,
                });
                continue;
            }
            Recovered::Early => ("early", "stopped early, or is another database"),
            Recovered::Gap => (
                "gap",
                "has skipped a part of the binary log, so begin again at the base backup and give every file",
            ),
            Recovered::Late => ("late", "stopped late, or is the original"),
            _ => ("used", "has worked with a coordinator since its recovery"),
        };
        wrong.push(format!("{name} {why}: recover it to {}. ", recorded.targets()));
        metadata.insert(name.to_owned(), word.to_owned());
    }
    let why = wrong.concat() + "Nothing was changed";
    let failure = Failure::new(Exit::WrongState, "WRONG_POINT", why);
    wrong.is_empty().ok_or(Failure { metadata, ..failure })?;
    Ok(found)
}
