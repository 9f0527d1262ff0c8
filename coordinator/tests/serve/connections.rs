//! Tests that the server closes silent connections, and keeps one that answers.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::played::*;

/// Connects, sends `said`, and reads until the server closes the connection.
async fn silent_after(address: std::net::SocketAddr, said: Vec<u8>) {
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(&said).await.unwrap();
    let mut heard = Vec::new();
    // A reset also counts as closed.
    let _ = connection.read_to_end(&mut heard).await;
}

#[tokio::test]
async fn a_connection_that_stays_silent_is_closed_and_one_that_answers_is_not() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const EMPTY_SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];
    let (coordinator, mut a) = start().await;
    let said = [
        Vec::new(),
        PREFACE[..23].to_vec(),
        [PREFACE, EMPTY_SETTINGS].concat(),
    ];
    let silent = said.map(|said| tokio::spawn(silent_after(coordinator.ready.listen, said)));
    for connection in silent {
        in_time(connection).await.unwrap();
    }
    coordinator.commit("T1", &mut a).await;
    coordinator.stop().await;
}
