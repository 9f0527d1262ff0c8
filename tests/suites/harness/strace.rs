//! Tests the harness's module `strace`.

use covenant_tests::strace::*;

const TRACE: &str = "\
7 openat(AT_FDCWD</tmp>, \"\\x2f\\x64\\x62\", O_RDWR|O_CLOEXEC) = 5</d/db>
7 pwrite64(5</d/db>, \"\\x00\\x54\\x31\\x22\", 4, 4096) = 3
8 fdatasync(5</d/db> <unfinished ...>
7 sendto(9<TCP:[127.0.0.1:1->127.0.0.1:2]>, \"\\x00\\x00\\x06\\x00\\x00\\x00\\x00\\x00\\x01\", 9, MSG_NOSIGNAL, NULL, 0) = 9
8 <... fdatasync resumed>)         = 0
7 writev(9<TCP:[127.0.0.1:1->127.0.0.1:2]>, [{iov_base=\"\\x00\\x00\\x00\\x00\\x01\", iov_len=5}, {iov_base=\"v\", iov_len=1}], 2) = 6
7 write(1<pipe:[3]>, \"x\", 1)       = -1 EPIPE (Broken pipe)
7 --- SIGPIPE {si_signo=SIGPIPE} ---
7 +++ exited with 0 +++
";

#[test]
fn a_trace_is_read_into_calls_with_both_their_places() {
    let trace = Trace::parse(TRACE).unwrap();
    let calls = trace.calls.iter();
    let read =
        Vec::from_iter(calls.map(|call| (&*call.name, &*call.on, call.result, call.began, call.ended)));
    let socket = "TCP:[127.0.0.1:1->127.0.0.1:2]";
    let expected = [
        ("openat", "/db", 5, 0, 0),
        ("pwrite64", "/d/db", 3, 1, 1),
        ("fdatasync", "/d/db", 0, 2, 4),
        ("sendto", socket, 9, 3, 3),
        ("writev", socket, 6, 5, 5),
        ("write", "pipe:[3]", -1, 6, 6),
    ];
    assert_eq!(read, expected);
    assert_eq!(trace.calls[1].data, b"\0T1");
}

#[test]
fn a_trace_is_whole_when_its_process_ended() {
    assert!(has_ended(TRACE, 7) && !has_ended(TRACE, 8));
    assert!(has_ended("7     +++ killed by SIGABRT +++", 7) && !has_ended("7 exit(0) = ?", 7));
}

#[test]
fn a_message_left_with_the_call_that_wrote_its_last_byte() {
    let sent = Trace::parse(TRACE).unwrap().sent();
    assert_eq!(sent.len(), 1);
    assert_eq!((sent[0].bytes.as_slice(), sent[0].began), (b"v".as_slice(), 5));
}

#[test]
fn a_force_counts_only_if_it_began_after_the_write_and_ended_before_the_message() {
    let trace = Trace::parse(TRACE).unwrap();
    assert_eq!(trace.forced_between("/db", b"T1", 0, 5).unwrap(), 1);
    for (what, trace, record, after, before) in [
        ("the force had not ended", &trace, b"T1", 0, 4),
        ("the write is older", &trace, b"T1", 1, 5),
        ("another record", &trace, b"T2", 0, 5),
        ("no force", &trace.without(FORCES), b"T1", 0, 5),
        ("no write", &trace.without(WRITES), b"T1", 0, 5),
    ] {
        trace
            .forced_between("/db", record, after, before)
            .expect_err(what);
    }
}
