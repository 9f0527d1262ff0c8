//! `covenant explain` finds the codes of the catalogue. The house tests compare that with the sources and the reference.

use covenant_tests::prelude::*;

#[tokio::test]
async fn explain_has_every_code_of_the_reference() -> Result<()> {
    let reference = std::fs::read_to_string(repository().join("docs/reference/codes.md"))?;
    let cells = reference
        .lines()
        .filter_map(|row| row.strip_prefix("| ")?.split(" | ").next());
    let codes = cells
        .filter(|cell| *cell != "code")
        .flat_map(|cell| cell.split(", "));
    let catalogue = covenant("explain").json(0).await?;
    assert_eq!(catalogue.column("codes", "code")?, Vec::from_iter(codes));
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
