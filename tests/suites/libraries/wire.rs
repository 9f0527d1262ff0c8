//! Writes down what a library sends to PostgreSQL: the first word of each statement, and `|` between two round trips.
//! It also counts the round trips that the library waits for in turn, over all its databases.
//! Both leave out the checks of a pool.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use covenant_tests::databases::{Database, Kind};
use covenant_tests::faults::proxy::{Chunk, Proxy};
use covenant_tests::prelude::*;

/// How long each answer is held back at first. A request that comes meanwhile has not waited for it, and shares its round trip.
const FIRST_DELAY: Duration = Duration::from_millis(25);

/// A transaction with this delay still ends before its deadline.
const LONGEST_DELAY: Duration = Duration::from_millis(800);

#[derive(Default)]
struct Session {
    unread: Vec<u8>,
    /// The texts of its prepared statements, by name.
    prepared: HashMap<String, String>,
    bound: String,
    is_waiting: bool,
}

#[derive(Default)]
struct Heard {
    delay: Duration,
    sessions: HashMap<u64, Session>,
    words: Vec<String>,
    /// The longest chain of requests so far in which each followed the answer to the one before.
    waits: usize,
    /// For each connection, the place of its last request in such a chain.
    places: HashMap<u64, usize>,
}

#[derive(Default)]
pub(crate) struct Wire {
    proxies: Vec<Proxy>,
    heard: Arc<Mutex<Heard>>,
}

impl Wire {
    /// Returns the database's URL through this wire.
    pub(crate) async fn connect(&mut self, database: &Database) -> Result<String> {
        let (proxy, shared) = (Proxy::start(database.address).await?, self.heard.clone());
        let is_postgres = database.kind == Kind::Postgres;
        proxy.tap(Box::new(move |chunk| {
            let heard = shared.clone();
            Box::pin(async move {
                if !chunk.is_up {
                    let delay = heard.lock().expect("no tap panics").delay;
                    tokio::time::sleep(delay).await;
                }
                if !is_of_pool(&chunk) {
                    let mut heard = heard.lock().expect("no tap panics");
                    heard.count(&chunk);
                    if is_postgres {
                        heard.add(&chunk);
                    }
                }
                Some(chunk.bytes)
            })
        }));
        let url = database.url_at(proxy.address());
        self.proxies.push(proxy);
        Ok(url)
    }

    /// Repeats a look until it holds, with a longer delay each time. A new connection sends more, and a thread that
    /// starts after the delay seems to have waited. No delay hides a round trip, because a request that needs an answer
    /// comes only after it.
    pub(crate) async fn settles(&self, mut look: impl AsyncFnMut() -> Result<()>) -> Result<()> {
        let mut delay = FIRST_DELAY;
        wait_until("the same round trips", 3 * WAIT_LIMIT, async || {
            self.heard.lock().expect("no tap panics").delay = delay;
            delay = LONGEST_DELAY.min(2 * delay);
            look().await
        })
        .await
    }

    /// What was sent to PostgreSQL since the last call.
    pub(crate) fn take(&self) -> String {
        let words = std::mem::take(&mut self.heard.lock().expect("no tap panics").words);
        words.get(1..).unwrap_or_default().join(" ")
    }

    /// The round trips so far. Those that were under way at the same time count as one.
    pub(crate) fn waits(&self) -> usize {
        self.heard.lock().expect("no tap panics").waits
    }
}

/// A pool checks or resets a connection when it likes. HikariCP does so after half a second without use, which on a busy
/// machine is before every transaction.
fn is_of_pool(chunk: &Chunk) -> bool {
    let is_of_pgx = chunk.bytes.ends_with(b"-- ping\0");
    let is_of_pgjdbc = chunk.bytes == b"Q\0\0\0\x05\0";
    let is_of_mysql = matches!(chunk.bytes[..], [1, 0, 0, 0, 0x0e | 0x1f]);
    chunk.is_up && (is_of_pgx || is_of_pgjdbc || is_of_mysql)
}

impl Heard {
    fn count(&mut self, chunk: &Chunk) {
        let place = self.places.entry(chunk.connection).or_default();
        match chunk.is_up {
            true => *place = self.waits + 1,
            false => self.waits = self.waits.max(*place),
        }
    }

    fn add(&mut self, chunk: &Chunk) {
        let session = self.sessions.entry(chunk.connection).or_default();
        let was_waiting = std::mem::replace(&mut session.is_waiting, chunk.is_up);
        if !chunk.is_up {
            return;
        }
        self.words.extend((!was_waiting).then(|| "|".to_owned()));
        session.unread.extend(&chunk.bytes);
        while let Some(message) = session.next_message() {
            // No statement of the scenario has a semicolon in a literal.
            let text = session.executed_by(&message);
            let firsts = text.split(';').filter_map(|one| one.split_whitespace().next());
            self.words.extend(firsts.map(str::to_uppercase));
        }
    }
}

impl Session {
    fn next_message(&mut self) -> Option<Vec<u8>> {
        let length = match *self.unread.first_chunk()? {
            // The messages before the login have no type.
            [0, a, b, c, _] => u32::from_be_bytes([0, a, b, c]),
            [_, length @ ..] => u32::from_be_bytes(length) + 1,
        } as usize;
        (self.unread.len() >= length).then(|| self.unread.drain(..length).collect())
    }

    fn executed_by(&mut self, message: &[u8]) -> String {
        let mut texts = message[5..].split(|byte| *byte == 0).map(String::from_utf8_lossy);
        let [first, second] = [(); 2].map(|()| texts.next().unwrap_or_default().into_owned());
        match message[0] {
            b'Q' => return first,
            b'E' => return self.bound.clone(),
            b'P' => drop(self.prepared.insert(first, second)),
            b'B' => self.bound = self.prepared.get(&second).cloned().unwrap_or_default(),
            _ => {}
        }
        String::new()
    }
}
