//! Tests the harness's module `faults::clock`.

use covenant_tests::binary::scratch;
use covenant_tests::faults::clock::*;
use covenant_tests::program;

#[test]
fn a_process_under_a_stepped_clock_reads_the_stepped_time_and_it_is_counted() {
    let directory = scratch().unwrap();
    let library = build(directory.path()).unwrap();
    let clock = Clock::new(&library, &directory.path().join("clock")).unwrap();
    let read = || -> i64 {
        let ran = clock.governs_command(program("date +%s")).output().unwrap();
        ran.stdout.trim().parse().unwrap()
    };
    let now = || i64::try_from(covenant_client::unix_now() / 1_000).unwrap();
    assert!((read() - now()).abs() < 600);
    assert_eq!(clock.told().unwrap(), 0);
    for hours in [5, -5] {
        clock.step(hours * 3_600_000 + 700).unwrap();
        assert!((read() - now() - hours * 3_600).abs() < 600);
    }
    assert!(clock.told().unwrap() >= 2);
}
