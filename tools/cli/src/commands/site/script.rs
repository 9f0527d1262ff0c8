//! Finds what would go wrong if a dump of MySQL or MariaDB were loaded. These servers cannot roll a load back.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read};

/// Room for the start of an INSERT, which MariaDB's dumps put on a line of its own.
const HEAD_BYTES: usize = 4_096;

/// Says why a server whose statements have at most `max_bytes` must not get this dump. `original` is the dumped
/// database's name, if the new one has another.
pub(super) fn obstacle(
    dump: impl Read,
    max_bytes: usize,
    original: Option<&str>,
) -> io::Result<Option<String>> {
    let (mut names, mut longest, mut is_data) = (Names::default(), 0, false);
    for (line, number) in BufReader::new(dump).split(b'\n').zip(1..) {
        let line = line?;
        longest = longest.max(line.len() + HEAD_BYTES);
        if line.starts_with(b"/*!40000 ALTER TABLE ") {
            is_data = line.ends_with(b" DISABLE KEYS */;");
        } else if let Some(original) = original.filter(|_| !is_data && !line.starts_with(b"-- ")) {
            names.read(&String::from_utf8_lossy(&line), number, &original.to_lowercase());
        }
    }
    if longest > max_bytes {
        let needed = longest.next_power_of_two();
        return Ok(Some(format!(
            "the dump has a large row; run SET GLOBAL max_allowed_packet = {needed}"
        )));
    }
    let uses = names.defined.iter().filter_map(|name| names.qualified.get(name));
    Ok(uses.chain(&names.altered).min().zip(original).map(|(line, original)| {
        format!(
            "line {line} of the dump names the database {original:?}, so the copy could change the original; restore it \
             under that name on another server"
        )
    }))
}

/// A table may have its database's name, so only a qualified name that the dump defines refers to the database.
#[derive(Default)]
struct Names {
    defined: BTreeSet<String>,
    /// The names that follow the database's name and a dot, each with its first line.
    qualified: BTreeMap<String, usize>,
    /// The line of an ALTER DATABASE.
    altered: Option<usize>,
}

impl Names {
    fn read(&mut self, line: &str, number: usize, database: &str) {
        let text = line.to_lowercase().replace(['`', '"'], "");
        let is_letter = |one: char| one.is_alphanumeric() || one == '_';
        let first_word =
            |rest: &str| String::from_iter(rest.trim_start().chars().take_while(|one| is_letter(*one)));
        let after = |word| {
            let whole = text
                .match_indices(word)
                .filter(|(at, _)| !text[..*at].ends_with(is_letter));
            whole.map(|(at, word): (_, &str)| text[at + word.len()..].trim_start())
        };
        let kinds = ["table ", "view ", "sequence ", "function ", "procedure "];
        self.defined
            .extend(kinds.into_iter().flat_map(after).map(first_word));
        for rest in after(database).filter_map(|rest| rest.strip_prefix('.')) {
            self.qualified.entry(first_word(rest)).or_insert(number);
        }
        self.altered = self
            .altered
            .or(text.starts_with("alter database ").then_some(number));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_definition_that_reaches_the_original_or_a_large_row_is_an_obstacle() {
        let data = "/*!40000 ALTER TABLE `stock` DISABLE KEYS */;\n('stock.stock');";
        for (line, said) in [
            ("/*!50001 VIEW `v` AS select `stock`.`id` from `stock` */;", None),
            ("SELECT 'Out of stock. Sorry' FROM livestock.stock", None),
            (data, None),
            ("DELETE FROM Stock . `stock`", Some("line 3 ")),
            ("`id` int DEFAULT nextval(`stock`.`sq`)", Some("line 3 ")),
            ("ALTER DATABASE `stock` CHARACTER SET latin1 ;", Some("line 3 ")),
            (&"0".repeat(9_000), Some("max_allowed_packet = 16384")),
        ] {
            let dump = format!("CREATE SEQUENCE `sq`;\nCREATE TABLE `stock` (\n{line}\n");
            let found = super::obstacle(dump.as_bytes(), 8_192, Some("stock")).unwrap();
            assert_eq!(found.is_some(), said.is_some(), "{line}");
            assert!(
                found.unwrap_or_default().contains(said.unwrap_or_default()),
                "{line}"
            );
        }
    }
}
