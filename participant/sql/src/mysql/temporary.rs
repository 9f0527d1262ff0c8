//! Tells a temporary table from a table without transactions. MariaDB gives the same warning for both.

use std::collections::HashSet;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use crate::text::{Text, is_of_word};

/// The most bytes of statements that are kept.
const MAX_BYTES: usize = 256 * 1_024;

/// The tables without transactions. An empty name says that this is MySQL, or that the session has had no temporary table.
const SUSPECTS: &str = "SELECT '' /*M! FROM information_schema.session_status \
    WHERE variable_name LIKE 'COM%TEMPORARY_TABLE' HAVING SUM(variable_value) = 0 \
    UNION ALL SELECT table_name FROM information_schema.tables JOIN information_schema.engines USING (engine) \
    WHERE transactions <> 'YES' AND table_type <> 'TEMPORARY' \
    AND table_schema NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') */";

/// The statements of a branch, apart from its queries.
#[derive(Default)]
pub(super) struct Statements {
    texts: HashSet<Box<str>>,
    bytes: usize,
}

impl Statements {
    pub(super) fn add(&mut self, sql: &str, text: &Text<'_>) {
        if (text.is_batch || !text.begins_with(&["SELECT"])) && !self.texts.contains(sql) {
            self.bytes += sql.len();
            self.texts.extend((self.bytes <= MAX_BYTES).then(|| sql.into()));
        }
    }

    /// After the warning: why it counts, or `None` if temporary tables explain it.
    pub(super) async fn lasting_change(&self, conn: &mut Conn) -> Option<String> {
        let used: HashSet<_> = self.texts.iter().flat_map(|text| words(text)).collect();
        let is_hidden = self.bytes > MAX_BYTES || used.contains("call") || used.contains("execute");
        let suspects = match is_hidden || used.contains("temporary") {
            true => conn.query::<String, _>(SUSPECTS).await.ok(),
            false => None,
        };
        let mut suspects = suspects.unwrap_or_else(|| vec![String::new()]).into_iter();
        let table = suspects.find(|name| is_hidden || words(name).all(|word| used.contains(&word)))?;
        Some(match table.is_empty() {
            true => "the transaction changed a table without transactions, such as MyISAM".to_owned(),
            false => format!(
                "the table {table} has no transactions, and beside a temporary table MariaDB does not tell whether it was changed"
            ),
        })
    }
}

fn words(text: &str) -> impl Iterator<Item = String> {
    let words = text.split(|one| !is_of_word(one));
    words.filter(|word| !word.is_empty()).map(str::to_lowercase)
}
