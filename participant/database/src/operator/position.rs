//! Reads how far a server has written its write-ahead log or its binary log.

use covenant_rules::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::servers::connection::Connection;
use crate::stored::tables::read_time;

/// A commit without `synchronous_commit` is visible before it is written, so only the place of insertion is behind it.
/// Aurora refuses these functions. The block catches that, because an error would end a quiet point's transaction.
const POSTGRES: &str = "DO $$ BEGIN PERFORM set_config('covenant.position', pg_walfile_name(at) || ' ' || at, true) \
    FROM pg_current_wal_insert_lsn() AS at; EXCEPTION WHEN object_not_in_prerequisite_state OR feature_not_supported THEN END $$; \
    SELECT unnest(string_to_array(current_setting('covenant.position', true), ' '))";

/// Both give whole milliseconds of the clock that dates commits.
const POSTGRES_NOW: &str = "SELECT floor(extract(epoch FROM clock_timestamp()) * 1000)::int8";
const MYSQL_NOW: &str = "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000";

/// MySQL 8.4 knows only the first, and MariaDB only the others. The last needs no right.
const MYSQL: [&str; 3] = [
    "SHOW BINARY LOG STATUS",
    "SHOW MASTER STATUS",
    "SHOW STATUS LIKE 'Binlog_snapshot_%'",
];

const GTIDS: &str = "SELECT /*M! @@gtid_binlog_pos */ /*!80000 @@global.gtid_executed */";

/// A place in a server's log. Its fields are `None` without a binary log, on Aurora, and if MySQL's login may not see it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Position {
    /// The file of the write-ahead log or of the binary log.
    pub file: Option<String>,
    /// The LSN in PostgreSQL, and otherwise the offset in that file.
    pub position: Option<String>,
    /// The GTIDs of MySQL or MariaDB.
    pub gtids: Option<String>,
}

/// The server's clock, by which it can be recovered to a time.
pub(crate) async fn now(connection: &mut Connection) -> Result<UnixMillis, Error> {
    read_time(connection, connection.either(POSTGRES_NOW, MYSQL_NOW)).await
}

pub(crate) async fn read(connection: &mut Connection) -> Result<Position, Error> {
    let (mut values, mut gtids) = (Vec::new(), String::new());
    if let Connection::Postgres(_) = connection {
        values = connection.rows(POSTGRES).await?.concat();
    } else {
        for show in MYSQL {
            match connection.rows(show).await {
                Err(Error::Statement(_)) => continue,
                rows => values = rows?.concat(),
            }
            break;
        }
        values.retain(|one| !one.starts_with("Binlog_snapshot_"));
        gtids = connection.rows(GTIDS).await?.concat().concat().replace('\n', "");
    }
    let mut values = values.into_iter().take_while(|one| !one.is_empty());
    let file = values.next();
    Ok(Position {
        position: file.as_ref().and(values.next()),
        file,
        gtids: Some(gtids).filter(|all| !all.is_empty()),
    })
}
