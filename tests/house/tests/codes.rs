//! Checks that the catalogue of codes has exactly the codes of the sources, and that the reference shows it.
//!
//! Every string literal in capitals counts as a code unless a rule here says what else it is, so a new code cannot slip by.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};

use crate::{Source, repository, sources};

const CATALOGUE: &str = "tools/operator/src/codes.txt";

const REGENERATE: &str = "UPDATE_CODES=1 cargo test --package covenant-house codes::";

/// What stands before a literal that is a placeholder of `--help` or the title of a column.
const NOT_AFTER: [&str; 4] = ["value_name =", "column(", "env =", "rename_all ="];

/// Environment variables and the names of bounds.
const NOT_PREFIXES: [&str; 5] = ["COVENANT_", "OTEL_", "CARGO_", "MAX_", "MIN_"];

/// One kind per line: messages and records, states, results, gRPC, SQL, names in Python, environment variables, titles and placeholders.
const NOT_CODES: &str = "
    ABORT ACK COMMIT END FORGET FORGET_ACK FORGET_DONE HELLO INQUIRY PENDING PREPARE REPORT REPORT_RECORDED SAGA WELCOME YES
    ABORTED COMMITTED COMMITTING COMPENSATED COMPLETED FAILED FOREIGN FORGOTTEN HEURISTIC_COMMIT IN_PROGRESS LOST NONE PREPARED READ_ONLY UNDECIDED
    BY_HAND DONE DROPPED DRY_RUN KNOWN OTHER RECOVERED SENT WOULD_BE_DONE
    ALREADY_EXISTS BEGIN FAILED_PRECONDITION MESSAGE_TIMEOUT NOSPACE ROLLBACK SIGHUP SIGINT SIGTERM UNAVAILABLE
    ATOMIC CONNECTION_ADMIN CREATE DELETE DISABLED ERROR INSERT MERGE OFF PREFERRED PROCESS REQUIRED SAVEPOINT SELECT STATEMENT SUPER UPDATE VERIFY_CA VERIFY_IDENTITY MIXED
    ALL ALTER ANALYZE CALL CHECKPOINT COMMENT COPY DECLARE DEFERRABLE DESC DESCRIBE DROP EXPLAIN FATAL FOR GET INTO LOCAL LOCK MODE NOTIFY OPTIMIZE PANIC PRAGMA RELEASE \
    DETERMINISTIC EVENT MYSQL_PWD TRIGGER DATABASE EXECUTE EXISTS FLUSH FORMAT GRANT NOT NULL RENAME REPLACE RESET REVOKE SERIALIZABLE SET SHARE SHOW TABLE TEMPORARY TRUNCATE UNLOCK USE VACUUM VALUES WITH
    AUTOCOMMIT CACHALOT_UNCACHABLE_TABLES CACHEOPS CALL_TIMEOUT CONTEXT_HEADER COVENANT CREDENTIALS ENGINE HTTP_COVENANT_CONTEXT KEYS_IN LOCK_TIMEOUT NAME POLL_S RECEIPT_HEADER SEARCH_S TEST
    ACTOR CLUSTER COMPRESSION ENDPOINT ETCD GRPC_ENABLE_FORK_SUPPORT HEADERS HTTP_SERVICES INSECURE LOGNAME LOG_FORMAT MYSQL_BINDIR NEXT_WITHIN NO_COLOR OUT_DIR PATH PGHOSTADDR PGPASSWORD PGREQUIRESSL PGSSLMODE PG_BINDIR PORT \
    LC_ALL MYSQL_TEST_LOGIN_FILE PGSSLROOTCERT CERTIFICATE CLIENT_CERTIFICATE CLIENT_KEY PROTOCOL SERVICE_HOST TIMEOUT TOKEN TOKEN_FILE USER VERSION_LINE
    ADDRESS DATABASES DETAIL DIR FROM HIGHEST KIND LOWEST OPERATION PERCENT PLACE RATE REASON THB TICKET TLS TRANSACTION URL XID";

fn is_capitals(word: &str) -> bool {
    word.len() > 2
        && !word.starts_with('_')
        && !word.ends_with('_')
        && word.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_')
}

fn literals(source: &str) -> impl Iterator<Item = &str> {
    source.match_indices('"').filter_map(|(at, _)| {
        let (before, word) = (source[..at].trim_end(), source[at + 1..].split('"').next()?);
        let is_title = || {
            before
                .rsplit(']')
                .next()
                .is_some_and(|open| open.contains("Table::new(&["))
        };
        let is_other = NOT_AFTER.iter().any(|context| before.ends_with(context))
            || NOT_PREFIXES.iter().any(|prefix| word.starts_with(prefix));
        (is_capitals(word) && !is_other && !is_title()).then_some(word)
    })
}

fn may_print_codes(source: &Source) -> bool {
    let name = &source.name;
    match name.rsplit('.').next() {
        Some("java") => name.starts_with("participant/java/jta/src/main/"),
        Some("go") => {
            let others = ["_test.go", ".pb.go", "/testservice/"];
            name.starts_with("participant/go/") && !others.iter().any(|other| name.contains(other))
        }
        _ => name.contains("/src/") && !name.starts_with("tests/") && !name.contains("/tests"),
    }
}

/// The fields of each line of the catalogue that is no comment.
fn lines(catalogue: &str) -> impl Iterator<Item = Vec<&str>> {
    let is_entry = |line: &&str| !line.is_empty() && !line.starts_with("//");
    (catalogue.lines().filter(is_entry)).map(|line| Vec::from_iter(line.split(" | ")))
}

#[test]
fn the_catalogue_has_an_entry_for_each_code_and_for_no_other() -> Result<()> {
    let sources = sources(&[".rs", ".py", ".java", ".go"])?;
    let mut printed = BTreeSet::new();
    for source in sources.iter().filter(|source| may_print_codes(source)) {
        let shipped = source.text.split("#[cfg(test)]\nmod tests {").next();
        printed.extend(literals(shipped.unwrap()));
    }
    printed.retain(|word| !NOT_CODES.split_whitespace().any(|other| other == *word));

    let catalogue = std::fs::read_to_string(repository().join(CATALOGUE))?;
    let entries = lines(&catalogue).filter(|fields| !fields[0].starts_with("# "));
    let explained = BTreeSet::from_iter(entries.flat_map(|fields| fields[0].split(", ")));
    let (missing, stale) = (&printed - &explained, &explained - &printed);
    ensure!(
        printed == explained,
        "not in {CATALOGUE}: {missing:?}\nnot in the source: {stale:?}"
    );
    Ok(())
}

fn reference(catalogue: &str) -> Result<String> {
    let mut page = format!(
        "# Codes\n\n<!-- Generated from {CATALOGUE} by:\n{REGENERATE} -->\n\n\
         `covenant explain CODE` prints these entries. The [runbook](../operating/runbook.md) has the procedures.\n"
    );
    for fields in lines(catalogue) {
        page += &match fields[..] {
            [title, note] => {
                format!("\n#{title}\n\n{note}\n\n| code | meaning | what to do |\n|---|---|---|\n")
            }
            [codes, meaning, action] => format!("| {codes} | {meaning} | {action} |\n"),
            [codes, meaning, action, see] if see.starts_with('#') => {
                format!("| {codes} | {meaning} | {action} [Steps](../operating/runbook.md{see}). |\n")
            }
            [codes, meaning, action, see] => {
                format!("| {codes} | {meaning} | {action} [Details](../{see}). |\n")
            }
            _ => bail!("{CATALOGUE} has a malformed line: {fields:?}"),
        };
    }
    Ok(page)
}

/// The tests of links follow those of this page, and so check those of the catalogue.
#[test]
fn the_reference_is_generated_from_the_catalogue() -> Result<()> {
    let page = reference(&std::fs::read_to_string(repository().join(CATALOGUE))?)?;
    let file = repository().join("docs/reference/codes.md");
    if std::env::var_os("UPDATE_CODES").is_some() {
        std::fs::write(&file, &page)?;
    }
    ensure!(
        std::fs::read_to_string(file)? == page,
        "docs/reference/codes.md differs from {CATALOGUE}; edit only the latter, and run: {REGENERATE}"
    );
    Ok(())
}
