//! Backs up a site without dumps, and checks that its databases were recovered to that point (N10, N11).

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_client::{Link, unix_now};
use covenant_database::Database;
use covenant_database::snapshot::{Holder, Marker, Point, Recovered, adopt_recovered};
use covenant_kit::table::{Table, column};
use covenant_proto::v1::{BackupResponse, Stamp};
use covenant_rules::{Floor, Lineage, UnixMillis};
use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{Notify, watch};
use tonic::Streaming;

use super::programs::connect;
use crate::commands::backup_file::begin_download;
use crate::commands::database::{Databases, quiet};
use crate::exit::{Exit, Failure};
use crate::holds::failed;
use crate::output::say;
use crate::parse::time_text;

/// How long a backup tries to get the databases quiet. A dead application's branches end at their deadline.
const PATIENCE: Duration = Duration::from_secs(70);

/// A point lasts for up to two seconds.
const MIN_HOLD: Duration = Duration::from_secs(3);

/// What a manifest has about a database without a dump.
#[derive(Serialize, Deserialize)]
pub(super) struct Marked {
    /// The name of its agent.
    pub(super) name: String,
    #[serde(flatten)]
    point: Point,
    /// The point's second, as a recovery takes it.
    time: String,
    /// As text, because many readers of JSON would round it.
    stamp: String,
    /// The ids of the barriers of the services that keep their actions here.
    pub(super) barriers: Vec<String>,
}

/// A database's name, its connection, and its barriers.
type Source<'a> = (&'a str, Marker, Vec<String>);

/// Marks one point in all databases. Returns its moment, and the log of that moment.
pub(super) async fn mark(
    (holder, link): (&Holder, &Link),
    databases: &Databases,
) -> Result<(UnixMillis, Streaming<BackupResponse>, Vec<Marked>), Failure> {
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
        Ok::<_, Failure>((
            name,
            Marker::connect(name, database).await.map_err(failed)?,
            barriers,
        ))
    };
    let mut all = try_join_all(databases.iter().map(open)).await?;
    for (name, marker, _) in &all {
        (marker.warning.iter()).for_each(|problem| say(&format!("warning: {name}: {problem}")));
    }
    let names = Vec::from_iter(databases.iter().map(|(name, _)| name));
    let quiet = quiet::begin(databases, &names, PATIENCE).await?;
    let (released, (is_broken, mut breaks)) = (Notify::new(), watch::channel(false));
    // The hold is never dropped, because commits would then wait for the end of its time.
    let hold = async {
        let mark = async |stamps| {
            // As in N8, the log comes first.
            let marked =
                async { Ok::<_, Failure>((begin_download(link).await?, mark_all(&mut all, stamps).await?)) };
            tokio::select! {
                biased;
                _ = breaks.wait_for(|is_broken| *is_broken) => Ok(None),
                marked = marked => marked.map(Some),
            }
        };
        let held = holder
            .during_hold(names.iter().map(ToString::to_string).collect(), mark)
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
    join_all(all.into_iter().map(|(_, marker, _)| marker.close())).await;
    let (moment, marked) = held?;
    covered.map_err(quiet::failed).map_err(|mut failure| {
        failure.message += ". If the coordinator or a database was slow, try again or raise --max-hold";
        failure
    })?;
    let (log, marked) = marked.expect("the quiet point has lasted");
    Ok((moment, log, marked))
}

async fn mark_all(all: &mut [Source<'_>], stamps: Vec<Stamp>) -> Result<Vec<Marked>, Failure> {
    let label = unix_now();
    let begun = all.iter_mut().zip(&stamps);
    let points = join_all(begun.map(|((_, marker, _), stamp)| marker.mark(stamp.value, label))).await;
    let points: Vec<_> = Result::from_iter(points).map_err(failed)?;
    let end = async |(((name, marker, barriers), stamp), point): ((&mut Source<'_>, Stamp), Point)| {
        Ok(Marked {
            name: (*name).to_owned(),
            // PostgreSQL takes neither a T nor a Z in its configuration.
            time: time_text(point.time_ms).replace('T', " ").replace(".000Z", "+00"),
            point: marker.end(stamp.value, point).await.map_err(failed)?,
            stamp: stamp.value.to_string(),
            barriers: barriers.clone(),
        })
    };
    Result::from_iter(join_all(all.iter_mut().zip(stamps).zip(points).map(end)).await)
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
        let row = |Self {
                       name, point, time, ..
                   }: &Self| {
            json!({"name": name, "restore_point": point.restore_point, "file": point.position.file,
                "position": point.position.position, "time": time})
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
            Some(format!("the time {}", self.time)),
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
        let mut reader = connect(name, database).await.map_err(|mut failure| {
            if failure.exit == Exit::NeverSent {
                failure.message +=
                    ". If PostgreSQL has paused its recovery, end it with SELECT pg_wal_replay_resume()";
            }
            failure
        })?;
        let recovered = reader.compare_with(stamp, &marked.point).await.map_err(failed)?;
        let identity = reader.identity_for(seed).await.map_err(failed)?;
        reader.close().await;
        let (word, why) = match recovered {
            Recovered::There | Recovered::Adopted => {
                if recovered == Recovered::Adopted {
                    say(&format!(
                        "warning: an earlier restore has taken {name}; a new one makes that one's directory useless"
                    ));
                }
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
