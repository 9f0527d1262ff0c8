//! Tells a temporary table from a table without transactions. MariaDB gives the same warning for both.

use std::collections::HashSet;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use crate::Error;
use crate::text::{Text, is_of_word, temporary_tables};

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

    fn has_word(&self, wanted: &[&str]) -> bool {
        let mut all = self
            .texts
            .iter()
            .flat_map(|text| text.split(|one| !is_of_word(one)));
        all.any(|word| wanted.iter().any(|one| one.eq_ignore_ascii_case(word)))
    }

    /// Whether the texts may not name all tables that the branch has used.
    fn is_hidden(&self) -> bool {
        self.bytes > MAX_BYTES || self.has_word(&["call", "execute"])
    }

    pub(super) fn may_have_temporary_tables(&self) -> bool {
        self.is_hidden() || self.has_word(&["temporary"])
    }

    /// Statements that drop the temporary tables. MariaDB writes to freed memory if one is dropped while the branch is prepared.
    pub(super) fn drops(&self, database: &str) -> Result<String, Error> {
        if self.is_hidden() {
            let message = format!(
                "MariaDB cannot safely prepare a transaction that keeps a temporary table, and one in {database} may be hidden in a procedure or among too many statements; create it with a statement of its own, or outside a global transaction"
            );
            return Err(Error::misuse("TEMPORARY_TABLE", message));
        }
        let names = self.texts.iter().flat_map(|text| temporary_tables(text));
        Ok(names
            .map(|name| ["DROP TEMPORARY TABLE IF EXISTS ", &name, "; "].concat())
            .collect())
    }

    /// After the warning: why it counts, or `None` if temporary tables explain it.
    pub(super) async fn lasting_change(&self, conn: &mut Conn) -> Option<String> {
        let used: HashSet<_> = self.texts.iter().flat_map(|text| words(text)).collect();
        let is_hidden = self.is_hidden();
        let suspects = match self.may_have_temporary_tables() {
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
