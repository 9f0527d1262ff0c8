//! Makes the outline of a dump of MySQL or MariaDB, line by line.

use std::collections::BTreeSet;

use covenant_database::snapshot::Need;

use super::names::Names;
use crate::outline::{Object, Outline, POSITION, ROWS};

/// Room for the start of an INSERT, which MariaDB's dumps put on a line of its own.
const HEAD_BYTES: usize = 4_096;

/// The end of a current row in a system-versioned table, before MariaDB 11.5 and since. A newer server takes a row with the old
/// one for history (MDEV-32188).
const OLD_END: &[u8] = b"'2038-01-19 03:14:07.999999'";
const NEW_END: &[u8] = b"'2106-02-07 06:28:15.999999'";

#[derive(Default)]
pub(crate) struct Script {
    pub(crate) outline: Outline,
    /// The tables that have a row with [`OLD_END`].
    pub(crate) with_old_ends: BTreeSet<String>,
    pub(crate) last_statement: String,
    /// The dumped database's name in lower case, if the new one has another.
    original: Option<String>,
    names: Names,
    /// The lines and the bytes so far.
    number: usize,
    bytes: u64,
    longest: usize,
    /// The first line and the text of the statement that has not ended yet.
    open: (usize, String),
    /// Whether two semicolons end a statement.
    is_compound: bool,
    is_data: bool,
    /// The statements that set the mode and the time zone for the next stored program.
    session: String,
    /// The place and the name of the column at which the rows of the last table end, if it is system-versioned.
    row_end: Option<(usize, String)>,
}

/// Splits off a name, which may be quoted.
fn name(text: &str) -> (String, &str) {
    let text = text.trim_start();
    let Some(quote) = text.chars().next().filter(|first| "`\"'".contains(*first)) else {
        let end = text.find(|one: char| one.is_ascii() && !one.is_alphanumeric() && !"_$".contains(one));
        let (name, rest) = text.split_at(end.unwrap_or(text.len()));
        return (name.into(), rest);
    };
    match text[1..].split_once(quote).unwrap_or((&text[1..], "")) {
        (start, rest) if rest.starts_with(quote) => {
            let (end, rest) = name(rest);
            (format!("{start}{quote}{end}"), rest)
        }
        (whole, rest) => (whole.into(), rest),
    }
}

/// Splits off names that this sign separates.
fn list(mut text: &str, sign: char) -> (Vec<String>, &str) {
    let mut all = Vec::new();
    loop {
        let (one, rest) = name(text);
        all.push(one);
        match rest.trim_start().strip_prefix(sign) {
            Some(rest) => text = rest,
            None => return (all, rest),
        }
    }
}

/// Skips white space, comments, and the signs around what only some versions run. MariaDB keeps a trigger as it was typed.
fn skip(text: &str) -> &str {
    let text = text.trim_start();
    let behind = |end| skip(text.split_once(end).unwrap_or_default().1);
    match text.as_bytes() {
        [b'/', b'*', b'!', ..] => skip(text[3..].trim_start_matches(|one: char| one.is_ascii_digit())),
        [b'/', b'*', ..] | [b'*', b'/', ..] => behind("*/"),
        [b'#', ..] | [b'-', b'-', ..] => behind("\n"),
        _ => text,
    }
}

/// What follows these keywords, if the text begins with them.
fn after<'a>(text: &'a str, words: &str) -> Option<&'a str> {
    words.split(' ').try_fold(skip(text), |text, word| {
        let (found, rest) = name(text);
        (found.eq_ignore_ascii_case(word) && text.starts_with(&found)).then(|| skip(rest))
    })
}

impl Script {
    /// `original` is the dumped database's name, if the new one has another.
    pub(crate) fn new(original: Option<&str>) -> Self {
        Self {
            original: original.map(str::to_lowercase),
            ..Self::default()
        }
    }

    /// Says why the definitions must not run under the new name.
    pub(crate) fn reaches_original(&self) -> Option<String> {
        let (line, original) = self.names.first_use().zip(self.original.as_ref())?;
        Some(format!(
            "line {line} of the dump names the database {original:?}, so the copy could change the original; restore it \
             under that name on another server"
        ))
    }

    /// Says why a server whose statements have at most `max_bytes` must not get this dump.
    pub(crate) fn obstacle(&self, max_bytes: usize) -> Option<String> {
        let needed = self.longest.next_power_of_two();
        let too_large = format!("the dump has a large row; run SET GLOBAL max_allowed_packet = {needed}");
        (self.longest > max_bytes)
            .then_some(too_large)
            .or_else(|| self.reaches_original())
    }

    /// Takes a line with its end, and replaces each [`OLD_END`] of a row in it.
    pub(crate) fn read(&mut self, line: &mut [u8]) {
        self.number += 1;
        self.bytes += line.len() as u64;
        self.longest = self.longest.max(line.len() + HEAD_BYTES);
        if self.is_data && !line.starts_with(b"/*!40000 ALTER TABLE ") {
            return self.read_rows(line);
        }
        let line = &*String::from_utf8_lossy(line);
        if let Some(original) = self.original.as_ref().filter(|_| !line.starts_with("-- ")) {
            self.names.read(line, self.number, original);
        }
        if matches!(line, "DELIMITER ;;\n" | "DELIMITER ;\n") {
            (self.is_compound, self.open) = (line.contains(";;"), Default::default());
            return;
        }
        if self.open.1.is_empty() {
            if skip(line).is_empty() {
                return;
            }
            (self.open.0, self.is_data) = (self.line_in_load(), false);
        }
        self.open.1 += line;
        if line.ends_with(if self.is_compound { ";;\n" } else { ";\n" }) {
            let mut statement = std::mem::take(&mut self.open.1);
            let end = [" */;;\n", " */ ;;\n", " ;;\n"]
                .into_iter()
                .find(|end| line.ends_with(end));
            if let Some(end) = end.filter(|end| end.contains("*/") && line.ends_with(&format!(";{end}"))) {
                self.outline.semicolons.push(self.bytes - end.len() as u64 - 1);
                statement.remove(statement.len() - end.len() - 1);
            }
            if let Some(end) = end.filter(|_| line.contains("--") || line.contains('#')) {
                // A routine stands in no comment for versions, so the end of a comment is its own.
                let end = if statement.starts_with("/*!") { end } else { ";;\n" };
                self.outline.breaks.push(self.bytes - end.len() as u64);
                statement.insert(statement.len() - end.len(), '\n');
            }
            self.read_statement(&statement);
            self.last_statement = statement;
        }
    }

    fn line_in_load(&self) -> usize {
        self.number + self.outline.breaks.len()
    }

    fn add(&mut self, object: Object) {
        let lines = self.open.0..self.line_in_load() + 1;
        self.outline.objects.push(Object { lines, ..object });
    }

    fn read_statement(&mut self, statement: &str) {
        let named = |kind, rest| Object::new(kind, &name(rest).0, statement);
        if let Some(rest) = after(statement, "create table") {
            self.read_table(named("table", after(rest, "if not exists").unwrap_or(rest)));
        } else if let Some(rest) =
            after(statement, "alter table").filter(|rest| rest.ends_with(" DISABLE KEYS */;\n"))
        {
            self.is_data = true;
            self.add(Object::new(ROWS, &name(rest).0, ""));
        } else if let Some(rest) = after(statement, "create sequence") {
            self.add(named("sequence", rest));
        } else if let Some(rest) = after(statement, "do setval").or(after(statement, "select setval")) {
            self.add(Object {
                state: rest.into(),
                ..named(POSITION, rest.trim_start_matches('('))
            });
        } else if let Some(rest) = after(statement, "set sql_mode").or(after(statement, "set time_zone")) {
            match rest.contains('@') {
                false if statement.starts_with("/*!50003") => self.session += &statement.replace(";;", ";"),
                _ => self.session.clear(),
            }
        } else if after(statement, "create").is_some() && after(statement, "create view").is_none() {
            // A view without a definer only stands in for the real one.
            self.read_program(statement);
        }
    }

    fn read_table(&mut self, table: Object) {
        let lines = table.statement.lines().filter_map(|line| line.strip_prefix("  "));
        let (columns, parts): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with('`'));
        self.add(Object {
            columns: columns.iter().map(|column| name(column).0).collect(),
            ..table.clone()
        });
        let is_versioned = table
            .statement
            .lines()
            .any(|line| line.starts_with(')') && line.contains(" WITH SYSTEM VERSIONING"));
        let declared = columns
            .iter()
            .position(|column| column.contains(" GENERATED ALWAYS AS ROW END"));
        self.row_end = is_versioned
            .then(|| declared.map_or((usize::MAX, "row_end".into()), |at| (at, name(columns[at]).0)));
        for part in parts {
            let (words, rest) = part.split_at(part.find(['`', '(']).unwrap_or_default());
            let (kind, own) = match words {
                "PRIMARY KEY " => ("constraint", "primary key".into()),
                "CONSTRAINT " => ("constraint", name(rest).0),
                "UNIQUE KEY " => ("unique index", name(rest).0),
                _ if words.ends_with("KEY ") => ("index", name(rest).0),
                _ => continue,
            };
            let statement = format!(
                "ALTER TABLE `{}` ADD {};",
                table.name.replace('`', "``"),
                part.trim_end_matches(',')
            );
            self.outline
                .objects
                .push(Object::new(kind, &format!("{} {own}", table.name), &statement));
        }
    }

    /// Reads a view, a trigger, an event or a routine.
    fn read_program(&mut self, statement: &str) -> Option<()> {
        let (definer, mut rest) = list(statement.split_once("DEFINER=")?.1, '@');
        let declares = |what| statement.contains(&format!("\n    {what}\n"));
        let mut runs_as_definer =
            after(rest, "sql security invoker").is_none() && !declares("SQL SECURITY INVOKER");
        for words in ["sql security definer", "sql security invoker", "aggregate"] {
            rest = after(rest, words).unwrap_or(rest);
        }
        let kinds = [
            "view",
            "trigger",
            "event",
            "function",
            "procedure",
            "package body",
            "package",
        ];
        let (kind, rest) = kinds
            .into_iter()
            .find_map(|kind| Some((kind, after(rest, kind)?)))?;
        let (names, rest) = list(after(rest, "if not exists").unwrap_or(rest), '.');
        let mut object = Object::new(kind, names.last()?, statement);
        let needs = &mut self.outline.needs;
        match kind {
            // A stand-in selects from nothing.
            "view" => object.state = rest.contains(" from ").to_string(),
            "trigger" => needs.extend([
                Need::CreateTriggers,
                Need::LogPrograms,
                Need::RunTriggers(definer.clone()),
            ]),
            "event" => {
                runs_as_definer = rest.split_once(" PRESERVE ")?.1.starts_with("ENABLE ");
                object.state = if runs_as_definer { "enabled" } else { "" }.into();
                needs.insert(Need::CreateEvents);
            }
            "function"
                if ["DETERMINISTIC", "NO SQL", "READS SQL DATA"]
                    .into_iter()
                    .any(declares) =>
            {
                needs.extend([Need::LogPrograms])
            }
            "function" => needs.extend([Need::LogUnsafeFunctions]),
            _ => {}
        }
        needs.extend(runs_as_definer.then(|| Need::Definer(definer.clone())));
        needs.insert(Need::CreateAs(definer));
        if self.is_compound {
            object.statement = format!("{}DELIMITER ;;\n{statement}DELIMITER ;", self.session);
        }
        self.add(object);
        Some(())
    }

    /// Returns the length of an INSERT up to its first row.
    fn read_head(&mut self, line: &[u8]) -> Option<usize> {
        let text = line
            .starts_with(b"INSERT INTO ")
            .then(|| line.utf8_chunks().next())??
            .valid();
        let (_, mut rest) = name(after(text, "insert into")?);
        if let Some(listed) = rest.strip_prefix(" (") {
            let (columns, behind) = list(listed, ',');
            if let Some((at, end)) = &mut self.row_end {
                *at = columns
                    .iter()
                    .position(|column| column == end)
                    .unwrap_or(usize::MAX);
            }
            rest = behind.strip_prefix(')')?;
        }
        Some(text.len() - rest.len())
    }

    /// No row has a line break.
    fn read_rows(&mut self, line: &mut [u8]) {
        let (mut at, next_line) = (self.read_head(line).unwrap_or_default(), self.line_in_load() + 1);
        let Some(table) = self.outline.objects.last_mut() else {
            return;
        };
        table.lines.end = next_line;
        let (end, mut row, mut column, mut is_quoted) =
            (self.row_end.as_ref().map(|(at, _)| *at), 0, 0, false);
        while let Some(&byte) = line.get(at) {
            match byte {
                b'\\' => at += 1,
                b'\'' if end == Some(column) && line[at..].starts_with(OLD_END) => {
                    line[at..][..NEW_END.len()].copy_from_slice(NEW_END);
                    self.with_old_ends.insert(table.name.clone());
                    is_quoted = true;
                }
                b'\'' => is_quoted = !is_quoted,
                _ if is_quoted => {}
                b'(' => (row, column) = (at, 0),
                b',' => column += 1,
                b')' => table.add_row(&line[row..at]),
                _ => {}
            }
            at += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(dump: &str) -> (Script, String) {
        let (mut script, mut bytes) = (Script::new(Some("stock")), dump.as_bytes().to_vec());
        bytes
            .split_inclusive_mut(|byte| *byte == b'\n')
            .for_each(|line| script.read(line));
        (script, String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn only_the_end_of_a_current_row_is_moved_to_2106() {
        let versioned = " WITH SYSTEM VERSIONING";
        for (column, option, insert) in [
            (
                "",
                versioned,
                r"(`a`, `b`, row_start, row_end) VALUES (<old>,'\',(',<old>,<end>),(1,2,3,'2027-01-01')",
            ),
            (
                " GENERATED ALWAYS AS ROW END",
                versioned,
                "VALUES\n(<old>,<end>),\n(')'',',<end>)",
            ),
            ("", "", "(`a`, `row_end`) VALUES (1,<old>),(2,<old>)"),
        ] {
            let dump = format!(
                "CREATE TABLE `t` (\n  `a` text,\n  `b` timestamp(6){column}\n){option};\n\
                 /*!40000 ALTER TABLE `t` DISABLE KEYS */;\nINSERT INTO `t` {insert};\n"
            );
            let [old, new] = [OLD_END, NEW_END].map(|end| str::from_utf8(end).unwrap());
            let dump = dump.replace("<old>", old);
            let (script, changed) = read(&dump.replace("<end>", old));
            assert_eq!(changed, dump.replace("<end>", new));
            assert_eq!(script.outline.objects[1].size, 2);
        }
    }

    #[test]
    fn a_trigger_is_found_however_it_was_typed() {
        for typed in [
            "TRIGGER `if`",
            "trigger\n  stock . \"if\"",
            "Trigger /* why */ if not exists -- so\n`if`",
        ] {
            let dump = format!(
                "DELIMITER ;;\n/*!50003 CREATE*/ /*!50017 DEFINER=`a``b`@`%`*/ /*!50003 {typed} AFTER x;\n*/;;\n"
            );
            let outline = read(&dump).0.outline;
            assert_eq!(
                (&*outline.objects[0].kind, &*outline.objects[0].name),
                ("trigger", "if")
            );
            assert!(
                outline
                    .needs
                    .contains(&Need::Definer(vec!["a`b".into(), "%".into()]))
            );
        }
    }

    #[test]
    fn only_a_definition_that_reaches_the_original_or_a_large_row_is_an_obstacle() {
        let data = "/*!40000 ALTER TABLE `stock` DISABLE KEYS */;\n('stock.stock');";
        for (line, said) in [
            ("/*!50001 VIEW `v` AS select `stock`.`id` from `stock` */;", None),
            ("SELECT 'Out of stock. Sorry' FROM livestock.stock", None),
            (data, None),
            ("DELETE FROM Stock . `stock`", Some("line 4 ")),
            ("`id` int DEFAULT nextval(`stock`.`sq`)", Some("line 4 ")),
            ("ALTER DATABASE `stock` CHARACTER SET latin1 ;", Some("line 4 ")),
            (&"0".repeat(9_000), Some("max_allowed_packet = 16384")),
        ] {
            let dump = format!("CREATE SEQUENCE `sq`;\nCREATE TABLE `stock` (\n);\n{line}\n");
            let found = read(&dump).0.obstacle(8_192);
            assert_eq!(found.is_some(), said.is_some(), "{line}");
            assert!(
                found.unwrap_or_default().contains(said.unwrap_or_default()),
                "{line}"
            );
        }
    }
}
