//! Tests the harness's module `binary`.

use covenant_tests::binary::*;
use std::fs::File;
use std::time::Duration;

#[test]
fn what_a_killed_run_left_behind_goes_and_what_is_held_stays() {
    let place = scratch().unwrap();
    let [left, held, other] = ["covenant-left", "covenant-held", "other"].map(|name| place.path().join(name));
    for directory in [&left, &held, &other] {
        std::fs::create_dir(directory).unwrap();
    }
    std::fs::write(left.join("log"), "x").unwrap();
    let holder = File::open(&held).unwrap();
    holder.lock().unwrap();
    sweep(place.path(), LEFT_AFTER);
    assert!(left.exists(), "it is not old");
    sweep(place.path(), Duration::ZERO);
    assert_eq!(
        [left, held, other].map(|directory| directory.exists()),
        [false, true, true]
    );
}
