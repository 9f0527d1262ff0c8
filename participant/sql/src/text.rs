//! Reads from the text of SQL what the library must know before it is sent.
//!
//! It assumes the servers' default rules for backslashes in strings. A `COMMIT` that it misses is still found afterwards.

/// The rules for quotes and comments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Postgres,
    MySql,
}

/// What one or more statements do. The default says nothing, and stands for a prepared statement.
#[derive(Default, Debug)]
pub(crate) struct Text<'a> {
    first: &'a str,
    pub(crate) is_batch: bool,
    /// The first word of a statement that would end the transaction.
    pub(crate) ends: Option<&'a str>,
    /// The savepoint that the first statement rolls back to.
    pub(crate) undoes: Option<&'a str>,
    /// Whether any statement rolls back to a savepoint.
    pub(crate) rolls_back: bool,
    /// The savepoints that are set.
    pub(crate) sets: Vec<&'a str>,
    /// Whether it has `LOCK IN SHARE MODE`.
    pub(crate) shares_lock: bool,
}

/// How many tokens of a statement are looked at. `ROLLBACK WORK TO SAVEPOINT name` is the longest form.
const HEAD: usize = 5;

impl<'a> Text<'a> {
    pub(crate) fn read(mut sql: &'a str, dialect: Dialect) -> Self {
        let (mut text, mut head, mut last) = (Self::default(), Vec::with_capacity(HEAD), [""; 4]);
        // The body of a function in standard SQL has semicolons, and ends with END.
        let mut is_in_body = false;
        loop {
            let token = next_token(&mut sql, dialect);
            last = [last[1], last[2], last[3], token.unwrap_or_default()];
            text.shares_lock |= begins(&last, &["LOCK", "IN", "SHARE", "MODE"]);
            let opens_body = begins(&last[2..], &["BEGIN", "ATOMIC"]) && begins(&head, &["CREATE"]);
            if let Some(token) = token.filter(|token| *token != ";" && !opens_body) {
                head.extend((head.len() < HEAD && token != "(").then_some(token));
                continue;
            }
            if is_in_body {
                is_in_body = !begins(&head, &["END"]);
            } else if !head.is_empty() {
                text.add(&head);
                is_in_body = opens_body;
            }
            if token.is_none() {
                return text;
            }
            head.clear();
        }
    }

    /// Whether the first word is one of these.
    pub(crate) fn begins_with(&self, keywords: &[&str]) -> bool {
        is_one_of(self.first, keywords)
    }

    fn add(&mut self, head: &[&'a str]) {
        self.is_batch = !self.first.is_empty();
        if !self.is_batch {
            self.first = head[0];
        }
        let name = head[head.len() - 1].trim_matches(['"', '`']);
        if begins(head, &["ROLLBACK"]) && head.iter().take(3).any(|word| is_one_of(word, &["TO"])) {
            self.rolls_back = true;
            self.undoes = self.undoes.or((!self.is_batch).then_some(name));
        } else if begins(head, &["SAVEPOINT"]) {
            self.sets.push(name);
        } else if is_one_of(head[0], &["COMMIT", "END", "ABORT", "ROLLBACK"])
            || begins(head, &["PREPARE", "TRANSACTION"])
        {
            self.ends.get_or_insert(head[0]);
        }
    }
}

/// The names that follow `TEMPORARY TABLE` in a text for MySQL.
pub(crate) fn temporary_tables(mut sql: &str) -> Vec<String> {
    let tokens = std::iter::from_fn(|| next_token(&mut sql, Dialect::MySql));
    let tokens = Vec::from_iter(tokens.filter(|token| !is_one_of(token, &["IF", "NOT", "EXISTS"])));
    let rests = (0..tokens.len()).map(|at| &tokens[at..]);
    let names = rests.filter(|rest| begins(rest, &["TEMPORARY", "TABLE"]));
    let name = |rest: &[&str]| match rest[2..] {
        [schema, ".", table, ..] => format!("{schema}.{table}"),
        _ => rest[2..].iter().take(1).copied().collect(),
    };
    names.map(name).collect()
}

fn is_one_of(word: &str, keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}

fn begins(tokens: &[&str], keywords: &[&str]) -> bool {
    let is_same = |(token, keyword): (&&str, &&str)| token.eq_ignore_ascii_case(keyword);
    tokens.len() >= keywords.len() && tokens.iter().zip(keywords).all(is_same)
}

pub(crate) fn is_of_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || !character.is_ascii() || matches!(character, '_' | '$')
}

/// Takes a word, a quoted text with its quotes, or one other character.
fn next_token<'a>(sql: &mut &'a str, dialect: Dialect) -> Option<&'a str> {
    let rest = after_blanks(sql, dialect);
    let is_mysql = dialect == Dialect::MySql;
    let length = match rest.as_bytes() {
        [] => return None,
        [b'\'' | b'"', ..] => quoted(rest, is_mysql),
        [b'`', ..] if is_mysql => quoted(rest, false),
        [b'E' | b'e', b'\'', ..] if !is_mysql => 1 + quoted(&rest[1..], true),
        [b'$', ..] if !is_mysql => dollar_quoted(rest).unwrap_or(1),
        _ => rest.find(|one| !is_of_word(one)).unwrap_or(rest.len()).max(1),
    };
    let token;
    (token, *sql) = rest.split_at(length);
    Some(token)
}

/// The length of the quoted text at the start.
fn quoted(text: &str, has_escapes: bool) -> usize {
    let (bytes, mut at) = (text.as_bytes(), 1);
    while let Some(&byte) = bytes.get(at) {
        let is_quote = byte == bytes[0];
        if is_quote && bytes.get(at + 1) != Some(&byte) {
            return at + 1;
        }
        at += 1 + usize::from(is_quote || has_escapes && byte == b'\\');
    }
    text.len()
}

/// The length of `$tag$ ... $tag$` at the start. `None` for a parameter such as `$1`.
fn dollar_quoted(text: &str) -> Option<usize> {
    let end = 1 + text[1..].find(|one| one == '$' || !is_of_word(one))?;
    let tag = text.get(..=end).filter(|tag| tag.ends_with('$'))?;
    let inside = text[tag.len()..].find(tag);
    Some(inside.map_or(text.len(), |inside| inside + 2 * tag.len()))
}

/// Skips white space and comments. PostgreSQL nests block comments, and MySQL runs what is inside `/*! */`.
fn after_blanks(mut text: &str, dialect: Dialect) -> &str {
    let (is_mysql, mut depth) = (dialect == Dialect::MySql, 0_usize);
    while let Some(first) = text.chars().next() {
        let is_dashes = |rest: &str| !is_mysql || rest.chars().next().is_none_or(char::is_whitespace);
        let runs = text.strip_prefix("/*!").or_else(|| text.strip_prefix("/*M!"));
        text = if let Some(rest) = runs.filter(|_| is_mysql && depth == 0) {
            rest.trim_start_matches(|one: char| one.is_ascii_digit())
        } else if let Some(rest) = text.strip_prefix("/*").filter(|_| !is_mysql || depth == 0) {
            depth += 1;
            rest
        } else if let Some(rest) = text.strip_prefix("*/").filter(|_| is_mysql || depth > 0) {
            depth = depth.saturating_sub(1);
            rest
        } else if depth > 0 || first.is_whitespace() {
            &text[first.len_utf8()..]
        } else if text.strip_prefix("--").is_some_and(is_dashes) || is_mysql && first == '#' {
            text.trim_start_matches(|one| one != '\n' && (is_mysql || one != '\r'))
        } else {
            break;
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_statements_that_end_the_transaction_are_found() {
        for sql in [
            "COMMIT",
            "\n end;",
            "Rollback work",
            "abort",
            "/* a /* é */ b */COMMIT/**/AND CHAIN",
            "-- why\rROLLBACK -- to a",
            "PREPARE TRANSACTION 'x'",
            "BEGIN; INSERT INTO t VALUES ('it''s', 'C:\\', $1, a$b$); COMMIT",
            "SELECT E'\\'é', $é$'$é$, $1é;end",
            "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END; END",
            "CREATE PROCEDURE p() BEGIN ATOMIC END; COMMIT",
        ] {
            assert!(Text::read(sql, Dialect::Postgres).ends.is_some(), "{sql}");
        }
        for sql in [
            "",
            "ROLLBACK TO a",
            "rollback work to a",
            "ROLLBACK /* back */ TO\"a\"",
            "/* COMMIT",
            "-- commit it\nSELECT 1",
            "PREPARE p AS SELECT 1",
            "SELECT '; COMMIT', \"; END\", E'''\\'; END', 'open\\",
            "DO $$ BEGIN PERFORM $a$; END$a$; END $$",
            "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END",
        ] {
            assert_eq!(Text::read(sql, Dialect::Postgres).ends, None, "{sql}");
        }
    }

    #[test]
    fn savepoints_batches_and_shared_locks_are_found_outside_quotes_and_comments() {
        let read = |sql| Text::read(sql, Dialect::MySql);
        let text = read("ROLLBACK WORK TO SAVEPOINT `a`; # ; SAVEPOINT c\n SAVEPOINT b;");
        assert_eq!(
            (text.undoes, text.sets, text.is_batch),
            (Some("a"), vec!["b"], true)
        );
        let text = read("DO 0; ROLLBACK TO a");
        assert_eq!((text.undoes, text.rolls_back), (None, true));
        let text = read("(SELECT 'a\\'; LOCK IN SHARE MODE' /* LOCK IN SHARE MODE */);");
        assert!(text.begins_with(&["SELECT"]) && !text.is_batch && !text.shares_lock);
        assert!(read("SELECT 1--1 /*!50000 lock in\nshare mode*/").shares_lock);
    }
}
