//! Tests the harness's module `expect`.

use covenant_tests::expect::*;

#[test]
fn another_value_another_type_and_a_missing_path_fail() {
    let value = serde_json::json!({"a": [{"b": "X"}], "n": 1, "s": "1", "z": null});
    value.has("a.0.b=X n=1 z=null").unwrap();
    for wrong in ["n=1 a.0.b=Y", "s=1", "y=null", "a=[]", "n"] {
        assert!(value.has(wrong).is_err(), "{wrong}");
    }
}
