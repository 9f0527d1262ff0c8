//! Reads how far a server has written its write-ahead log or its binary log.

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::connection::Connection;

/// A commit without `synchronous_commit` is visible before it is written, so only the place of insertion is behind it.
const POSTGRES: &str = "SELECT pg_walfile_name(at), at FROM pg_current_wal_insert_lsn() AS at";

/// MySQL 8.4 knows only the first, and MariaDB only the others. The last needs no right.
const MYSQL: [&str; 3] = [
    "SHOW BINARY LOG STATUS",
    "SHOW MASTER STATUS",
    "SHOW STATUS LIKE 'Binlog_snapshot_%'",
];

const GTIDS: &str = "SELECT /*M! @@gtid_binlog_pos */ /*!80000 @@global.gtid_executed */";

/// A place in a server's log. Its fields are `None` without a binary log, and if MySQL's login may not see it.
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
