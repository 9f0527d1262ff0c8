//! The table of configurations, with pinned counts. The test explores the small ones, `--all` every one.
//!
//! If a change to the machines changes a count, first find out which orders of events appeared or vanished. Then update
//! it.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use clap::Parser;

use crate::Args;
use crate::explore::explore;
use crate::sightings::SIGHTINGS;

/// The command's flags; the states and steps; and the keys of exactly those [`SIGHTINGS`] that occur.
const TABLE: &[(&str, (usize, usize), &str)] = &[
    (
        "--content yy,yr,rr --transactions 2",
        (1_314, 2_808),
        "committed mix quiet",
    ),
    (
        "--content yy,yr --coordinator-crashes 1 --participant-crashes 1",
        (73_090, 220_268),
        "committed all-crashed found lost presumed mix quiet",
    ),
    (
        "--transactions 2 --coordinator-crashes 1",
        (64_141, 177_199),
        "committed found lost presumed floor quiet",
    ),
    (
        "--content y --coordinator-crashes 1 --retries 1 --heuristics 1 --positions",
        (5_619, 9_960),
        "committed found lost presumed damage agrees held duplicate quiet",
    ),
    (
        "--content yr --cuts 1 --coordinator-ticks 1 --participant-ticks 1 --aborts 1 --refusals 1",
        (57_521, 189_022),
        "committed aborted mix quiet",
    ),
    (
        "--content y --presumed-commit 0 --coordinator-crashes 1 --participant-crashes 1 --retries 1 --refusals 1",
        (8_703, 18_940),
        "committed aborted all-crashed found lost floor held presumed-commit quiet",
    ),
    (
        "--content y --transactions 2 --presumed-commit 0 --coordinator-crashes 1 --aborts 1",
        (24_311, 48_873),
        "committed aborted found lost presumed floor presumed-commit quiet",
    ),
    (
        "--content y --presumed-commit 0 --coordinator-crashes 1 --heuristics 1 --aborts 1",
        (12_832, 25_096),
        "committed aborted found lost damage agrees presumed-commit quiet",
    ),
    (
        "--content yr --presumed-commit 0 --cuts 1 --refusals 1 --coordinator-ticks 1",
        (26_943, 82_392),
        "committed aborted floor mix presumed-commit quiet",
    ),
    (
        "--content yyy,yyr --coordinator-crashes 1 --participant-crashes 1,0,0",
        (157_787, 576_722),
        "committed found lost presumed mix quiet",
    ),
    (
        "--content yy,yr --cuts 1 --coordinator-ticks 1 --participant-ticks 1 --aborts 1 --refusals 1",
        (267_118, 895_493),
        "committed aborted mix quiet",
    ),
    (
        "--content yy,yr --coordinator-crashes 2 --participant-crashes 1",
        (288_531, 909_519),
        "committed all-crashed found lost presumed mix quiet",
    ),
    (
        "--coordinator-crashes 2 --participant-crashes 1 --positions",
        (291_139, 955_711),
        "committed all-crashed found lost presumed quiet",
    ),
    (
        "--content yy,yr --coordinator-crashes 1 --participant-crashes 1 --aborts 1",
        (304_687, 1_037_110),
        "committed aborted all-crashed found lost presumed mix quiet",
    ),
    (
        "--coordinator-crashes 1 --participant-crashes 1 --retries 1",
        (306_615, 891_962),
        "committed all-crashed found lost presumed held quiet",
    ),
    (
        "--coordinator-crashes 1 --retries 1 --heuristics 1",
        (327_632, 911_678),
        "committed aborted found lost presumed damage agrees held duplicate quiet",
    ),
    (
        "--content yy,yr --coordinator-crashes 2 --participant-crashes 1 --refusals 1",
        (489_906, 1_472_974),
        "committed aborted all-crashed found lost presumed mix quiet",
    ),
    (
        "--content yy,yr --coordinator-crashes 1 --participant-crashes 1 --refusals 1 --coordinator-ticks 1",
        (832_658, 2_916_263),
        "committed aborted all-crashed found lost presumed mix quiet",
    ),
    (
        "--content yy,yr --coordinator-crashes 1 --participant-crashes 1 --cuts 1",
        (888_419, 3_317_266),
        "committed all-crashed found lost presumed mix quiet",
    ),
    (
        "--participant-crashes 1 --heuristics 1",
        (1_198_380, 4_105_982),
        "committed aborted damage agrees quiet",
    ),
];

/// Explores the configurations with at most `max_states` states. Returns the sightings of all of them.
pub(crate) fn check(max_states: usize) -> Result<BTreeSet<&'static str>> {
    let (mut seen, mut changed) = (BTreeSet::new(), Vec::new());
    let threads = std::thread::available_parallelism()?.get();
    for &(flags, counts, keys) in TABLE.iter().filter(|(_, (states, _), _)| *states <= max_states) {
        eprintln!("{flags}");
        let args = Args::try_parse_from(format!("covenant-model {flags}").split(' '))?;
        let found = explore(args.bounds, threads, false)?;
        ensure!(found.broken.is_empty(), "{flags}: {:#?}", found.broken);
        let occurred = SIGHTINGS.iter().filter(|(_, name, _)| found.seen.contains(name));
        let occurred: Vec<&str> = occurred.map(|(key, ..)| *key).collect();
        let now = ((found.states, found.steps), occurred.join(" "));
        if now != (counts, keys.to_owned()) {
            changed.push(format!("{flags}: now {now:?}"));
        }
        seen.extend(occurred);
    }
    ensure!(changed.is_empty(), "{}", changed.join("\n"));
    Ok(seen)
}

#[test]
fn the_small_configurations_break_nothing_and_see_everything_that_must_happen_sometimes() -> Result<()> {
    assert_eq!(check(200_000)?.len(), SIGHTINGS.len());
    Ok(())
}
