//! Tests the harness's module `faults::hosts`.

use anyhow::ensure;
use covenant_tests::binary::scratch;
use covenant_tests::cluster::WAIT_LIMIT;
use covenant_tests::faults::hosts::*;
use covenant_tests::faults::private;
use covenant_tests::faults::{Cut, Line, Who};
use covenant_tests::wait::wait_until;
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::Duration;

/// How long to listen for an answer that need not come.
const SILENCE: Duration = Duration::from_millis(300);

/// Whether a packet from the callers to a closed port on the coordinator's host gets its refusal back in this time.
fn is_answered(hosts: &Hosts, within: Duration) -> bool {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.set_read_timeout(Some(within)).unwrap();
    socket.connect((hosts.address(Who::Coordinator).ip(), 9)).unwrap();
    socket.send(b"a word").unwrap();
    match socket.recv(&mut [0; 8]).unwrap_err().kind() {
        ErrorKind::ConnectionRefused => true,
        ErrorKind::WouldBlock => false,
        kind => panic!("{kind:?}"),
    }
}

/// Runs itself again in a private network namespace.
#[tokio::test]
async fn a_cut_loses_what_goes_its_way_and_counts_it_and_nothing_else_as_root() {
    if private::ran_in_child(true).unwrap() {
        return;
    }
    let directory = scratch().unwrap();
    let hosts = Hosts::join(directory.path(), 12).unwrap();
    let line = Line::Callers(0);
    assert!(is_answered(&hosts, WAIT_LIMIT));
    assert_eq!(hosts.lost().unwrap(), 0);
    // The answer is lost only if the packet arrived.
    for cut in [Cut::LoseUp, Cut::LoseDown] {
        let before = hosts.met(line, cut).unwrap();
        hosts.cut(line, cut).unwrap();
        assert!(!is_answered(&hosts, SILENCE), "{cut:?}");
        assert_eq!(hosts.met(line, cut).unwrap(), before + 1, "{cut:?}");
        hosts.heal(line, cut).unwrap();
        assert!(is_answered(&hosts, WAIT_LIMIT), "{cut:?}");
        assert_eq!(hosts.met(line, cut).unwrap(), before + 1, "{cut:?}");
    }
    assert_eq!(hosts.lost().unwrap(), 2);
    for line in [line, Line::Coordinator] {
        hosts.cut(line, Cut::Unplug).unwrap();
        assert!(!is_answered(&hosts, SILENCE), "{line:?}");
        hosts.heal(line, Cut::Unplug).unwrap();
        // A host retries a failed ARP request only after a while.
        wait_until("an answer", Duration::from_secs(10), async || {
            ensure!(is_answered(&hosts, SILENCE), "there is none");
            Ok(())
        })
        .await
        .unwrap();
    }
    assert!(hosts.met(line, Cut::Unplug).unwrap() > 0);
    for (line, cut) in [(line, Cut::Reset), (Line::Coordinator, Cut::LoseUp)] {
        assert!(hosts.cut(line, cut).is_err(), "{line:?} {cut:?}");
    }
    assert_eq!(hosts.met(Line::Participant(11), Cut::Unplug).unwrap(), 0);
}
