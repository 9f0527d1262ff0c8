//! Tests the bounds of lists.

use covenant_proto::v1::*;

use crate::private_lists::check;

/// So many empty items in the field at this path of field numbers.
fn items(path: &[u8], count: usize) -> Vec<u8> {
    let mut bytes = [path[path.len() - 1] << 3 | 2, 0].repeat(count);
    for number in path.iter().rev().skip(1) {
        let mut outer = vec![number << 3 | 2];
        prost::encoding::encode_varint(bytes.len() as u64, &mut outer);
        bytes.splice(..0, outer);
    }
    bytes
}

#[test]
fn a_long_list_is_refused_at_any_depth_of_a_request_but_not_in_a_payload_or_a_response() {
    let many = 1_000_000;
    assert!(check::<StartSagaRequest>(&items(&[3, 2], many)).is_err());
    assert!(check::<StartSagaRequest>(&items(&[3, 2, 3, 3, 3], many)).is_err());
    assert!(check::<ExecuteRequest>(&items(&[3], many)).is_err());
    assert!(check::<ExecuteRequest>(&items(&[7, 5], many)).is_err());
    assert!(check::<JoinRequest>(&items(&[2], many)).is_err());
    assert!(check::<JoinRequest>(&items(&[2], 30_000)).is_ok());
    assert!(check::<ExecuteRequest>(&items(&[3, 2, 3], many)).is_ok());
    assert!(check::<ListSagasResponse>(&items(&[1], many)).is_ok());
}
