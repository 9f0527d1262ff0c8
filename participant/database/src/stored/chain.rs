//! Keeps the *chain* of a database in MySQL or MariaDB: a counter that a replay of the binary log cannot carry over a gap
//! (N11).
//!
//! The counter is a part of its row's key, and each step names the value before it. So once a step is skipped, no later one
//! finds the row, whether the server has logged statements or rows.

use covenant_agent::xa::Tag;

use crate::Error;
use crate::servers::connection::Connection;

fn tag(agent: Tag) -> String {
    format!("l{:.11}", agent.to_string())
}

/// The statements of one step. The server logs the variable's value with the statement that uses it.
pub(crate) fn advance(agent: Tag) -> String {
    let tag = tag(agent);
    format!(
        "SELECT MAX(log) INTO @covenant_link FROM covenant_mark WHERE tag = '{tag}'; \
         UPDATE covenant_mark SET log = LPAD(CAST(log AS UNSIGNED) + 1, 32, '0') WHERE tag = '{tag}' AND log = @covenant_link; \
         INSERT INTO covenant_mark (tag, log, incarnation, bits) \
         SELECT '{tag}', LPAD(1, 32, '0'), 0, 0 FROM DUAL WHERE @covenant_link IS NULL"
    )
}

/// The number of steps that this database has. It is 0 in PostgreSQL, whose recovery cannot skip anything.
pub(crate) async fn length(connection: &mut Connection, agent: Tag) -> Result<u64, Error> {
    let read = format!(
        "SELECT max(log) FROM {}mark WHERE tag = '{}'",
        connection.prefix(),
        tag(agent)
    );
    Ok(connection
        .rows(&read)
        .await?
        .concat()
        .concat()
        .parse()
        .unwrap_or(0))
}
