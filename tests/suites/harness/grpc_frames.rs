//! Tests the harness's module `grpc_frames`.

use covenant_tests::grpc_frames::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const PADDED: u8 = 0x8;

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream];
    frame.extend_from_slice(payload);
    frame
}

#[test]
fn messages_come_out_of_split_padded_and_interleaved_frames() {
    let mut written = PREFACE.to_vec();
    written.extend(frame(4, 0, 0, &[]));
    written.extend(frame(1, 4, 1, b"headers"));
    written.extend(frame(DATA, 0, 1, &[0, 0, 0, 0, 3, b'a']));
    written.extend(frame(DATA, PADDED, 3, &[2, 0, 0, 0, 0, 1, b'x', 0, 0]));
    let second = written.len() - 1;
    written.extend(frame(DATA, 0, 1, b"bc"));
    let last = written.len() - 1;
    written.extend(frame(DATA, 0, 1, &[0, 0, 0, 0, 9, b'p']));
    let expected = [
        Framed {
            bytes: b"x".to_vec(),
            last: second,
        },
        Framed {
            bytes: b"abc".to_vec(),
            last,
        },
    ];
    assert_eq!(messages(&written), expected);
    assert_eq!(messages(&written[..second]), []);
}
