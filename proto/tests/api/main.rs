//! Tests the parts that are not generated. Unit tests would compile the generated code a second time.

mod events;
mod lists;
#[path = "../../src/lists.rs"]
mod private_lists;

use covenant_proto::FILE_DESCRIPTOR_SET;
use prost::Message;

#[test]
fn descriptor_set_holds_every_package_with_its_imports() {
    let set = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
    let packages: std::collections::BTreeSet<_> = set.file.iter().map(|file| file.package()).collect();
    for package in [
        "covenant.v1",
        "covenant.ledger.v1",
        "covenant.log.v1",
        "google.protobuf",
    ] {
        assert!(
            packages.contains(package),
            "{package} is missing among {packages:?}"
        );
    }
}
