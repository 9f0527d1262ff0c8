//! The catalogue of codes: it has exactly the codes of the sources, `covenant explain` finds them, and the reference shows them.
//!
//! Every string literal in capitals counts as a code unless a rule here says what else it is, so a new code cannot slip by.

use std::collections::BTreeSet;

use covenant_tests::prelude::*;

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
    ALL ALTER ANALYZE CALL COMMENT COPY DECLARE DEFERRABLE DESC DESCRIBE DROP EXPLAIN FATAL FOR GET INTO LOCAL LOCK MODE NOTIFY OPTIMIZE PANIC PRAGMA RELEASE \
    DETERMINISTIC EVENT MYSQL_PWD TRIGGER DATABASE EXECUTE EXISTS FLUSH FORMAT GRANT NOT NULL RENAME REPLACE RESET REVOKE SERIALIZABLE SET SHARE SHOW TABLE TEMPORARY TRUNCATE UNLOCK USE VALUES WITH
    AUTOCOMMIT CACHALOT_UNCACHABLE_TABLES CACHEOPS CALL_TIMEOUT CONTEXT_HEADER COVENANT CREDENTIALS ENGINE FOLLOW_THREADS HTTP_COVENANT_CONTEXT KEYS_IN LOCK_TIMEOUT NAME NO_INTERRUPT POLL_S PUSH_EXC_INFO RECEIPT_HEADER RESUME SEARCH_S SHARED_ROLLBACK TEST YIELD_VALUE
    ACTOR COMPRESSION ENDPOINT GRPC_ENABLE_FORK_SUPPORT HEADERS HTTP_SERVICES INSECURE LOGNAME LOG_FORMAT MYSQL_BINDIR NO_COLOR OUT_DIR PATH PGHOSTADDR PGPASSWORD PGREQUIRESSL PGSSLMODE PG_BINDIR PORT \
    LC_ALL MYSQL_TEST_LOGIN_FILE PGSSLROOTCERT CERTIFICATE CLIENT_CERTIFICATE CLIENT_KEY PROTOCOL SERVICE_HOST TIMEOUT TOKEN TOKEN_FILE USER VERSION_LINE
    ADDRESS DATABASES DETAIL DIR FROM HIGHEST KIND LOWEST OPERATION PERCENT PLACE RATE REASON THB TLS TRANSACTION URL XID";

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

#[tokio::test]
async fn the_catalogue_has_an_entry_for_each_code_and_for_no_other() -> Result<()> {
    let find = "find proto runtime coordinator participant tools examples -not -path */tests* -not -path */target/* \
                ( -path */src/* ( -name *.rs -o -name *.py ) -o -path participant/java/jta/src/main/*.java \
                -o -path participant/go/*.go -not -name *_test.go -not -name *.pb.go -not -path */testservice/* )";
    let mut printed = BTreeSet::new();
    for file in program(find).dir(repository()).output()?.stdout.lines() {
        let source = std::fs::read_to_string(repository().join(file))?;
        let shipped = source
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap_or_default();
        printed.extend(literals(shipped).map(str::to_owned));
    }
    printed.retain(|word| !NOT_CODES.split_whitespace().any(|other| other == word));

    let catalogue = covenant("explain").json(0).await?;
    let codes = catalogue.column("codes", "code")?;
    let explained = BTreeSet::from_iter(codes.into_iter().map(str::to_owned));
    let (missing, stale) = (&printed - &explained, &explained - &printed);
    ensure!(
        printed == explained,
        "not in tools/operator/src/codes.txt: {missing:?}\nnot in the source: {stale:?}"
    );
    Ok(())
}

const REGENERATE: &str = "UPDATE_CODES=1 cargo test --workspace --test end_to_end monitoring::codes";

/// The catalogue as a page, with one row for codes that share their text.
fn reference(codes: &[Value]) -> Result<String> {
    let mut page = format!(
        "# Codes\n\n<!-- Generated from tools/operator/src/codes.txt by:\n{REGENERATE} -->\n\n\
         `covenant explain CODE` prints these entries. The [runbook](../operating/runbook.md) has the procedures.\n"
    );
    for group in codes.chunk_by(|one, next| one["group"] == next["group"]) {
        let (title, note) = (group[0].text("group")?, group[0].text("note")?);
        page += &format!("\n## {title}\n\n{note}\n\n| code | meaning | what to do |\n|---|---|---|\n");
        let is_same = |one: &Value, next: &Value| {
            ["meaning", "action", "see"]
                .iter()
                .all(|key| one[key] == next[key])
        };
        for entry in group.chunk_by(is_same) {
            let names = entry.iter().map(|one| one.text("code"));
            let names = names.collect::<Result<Vec<_>>>()?.join(", ");
            let (meaning, action) = (entry[0].text("meaning")?, entry[0].text("action")?);
            let link = |see: &str| {
                let words = if see.contains("/runbook") {
                    "Steps"
                } else {
                    "Details"
                };
                format!(" [{words}]({}).", see.replacen("docs/", "../", 1))
            };
            let see = entry[0]["see"].as_str().map(link).unwrap_or_default();
            page += &format!("| {names} | {meaning} | {action}{see} |\n");
        }
    }
    Ok(page)
}

/// The house tests follow the links of that page, and so check those of the catalogue.
#[tokio::test]
async fn the_reference_is_generated_from_the_catalogue() -> Result<()> {
    let page = reference(covenant("explain").json(0).await?.list("codes")?)?;
    let file = repository().join("docs/reference/codes.md");
    if std::env::var_os("UPDATE_CODES").is_some() {
        std::fs::write(&file, &page)?;
    }
    ensure!(
        std::fs::read_to_string(file)? == page,
        "docs/reference/codes.md differs from tools/operator/src/codes.txt; edit only the latter, and run: {REGENERATE}"
    );
    Ok(())
}

#[tokio::test]
async fn explain_takes_a_code_as_people_paste_it() -> Result<()> {
    for typed in [
        "never-sent",
        "never sent",
        "'`Never_Sent`,'",
        "'covenant: NEVER_SENT: start it, and read its log'",
        "'calls{reason=\"never_sent\"} 3'",
    ] {
        let found = covenant(format!("explain {typed}")).json(0).await?;
        ensure!(
            found.column("codes", "code")? == ["NEVER_SENT"],
            "{typed}: {found}"
        );
    }
    let both = covenant("explain disk_full").exits(0).await?;
    both.prints(&[
        "coordinator  DISK_FULL",
        "Free some space",
        "runbook.md#disk_full",
    ])?;
    // One line is one JSON value, so these also show that no other line is printed.
    for (word, expected) in [("DISK_FULL", "state=DISK_FULL"), ("LISTEN", "code=LISTEN")] {
        let line = covenant(format!("explain {word} -o jsonl")).exits(0).await?;
        line.json()?.has(expected)?;
    }
    Ok(())
}

#[tokio::test]
async fn explain_suggests_near_codes_for_an_unknown_one() -> Result<()> {
    for (typed, near) in [("saga_stukc", "SAGA_STUCK"), ("pivot", "PAST_PIVOT")] {
        let ran = covenant(format!("explain {typed}")).exits(3).await?;
        ran.says(&[&format!("next: covenant explain {near}")])?;
    }
    for typed in ["''", "zzzz", "'cannot start the log'"] {
        let failure = covenant(format!("explain {typed}")).json(3).await?;
        failure.has("error.code=NOT_FOUND error.next=null")?;
    }
    Ok(())
}
