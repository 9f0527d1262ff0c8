//! Tests the bounds of events.

use covenant_proto::events::*;
use covenant_proto::v1::Event;

#[test]
fn each_bound_is_named_with_the_value_that_broke_it() {
    let good = Event {
        r#type: "t".repeat(128),
        subject: "ลูกค้า 7".into(),
        ..Event::default()
    };
    let refused = |change: &dyn Fn(&mut Event), said: &str| {
        let mut bad = good.clone();
        change(&mut bad);
        let why = check(&[good.clone(), bad]).unwrap_err();
        assert!(why.contains(said), "{why}");
    };
    refused(&|e| e.r#type.push('t'), "event 2: the type has 129 bytes");
    refused(&|e| e.subject.clear(), "subject has 0 bytes; give 1 to 256");
    refused(&|e| e.subject.push('\n'), "control character '\\n'");
    refused(&|e| e.content_type.push('é'), "not ASCII");
    refused(
        &|e| e.content_type = "Application/CloudEvents+json".into(),
        "envelope",
    );
    refused(&|e| e.data = vec![0; 16_384].into(), "at most 16384");
    for name in ["id", "Region", "a-b"] {
        refused(&|e| e.attributes = [(name.into(), "x".into())].into(), "is named");
    }
    let many = (0..17).map(|n| (n.to_string(), String::new()));
    refused(&|e| e.attributes = many.clone().collect(), "17 attributes");
    assert_eq!(check(&vec![good.clone(); 64]), Ok(()));
    assert!(check(&vec![good; 65]).unwrap_err().contains("65 events"));
}
