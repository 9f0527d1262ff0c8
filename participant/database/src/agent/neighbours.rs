//! Holds what *neighbours* share: the agents of one process whose databases have the same address. They log in by
//! turns, rely on each other's tests, and let one of them, the *lookout*, query the server for all that are idle.
//!
//! Nothing here decides a branch. It only says when an agent has to ask its own database.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use covenant_agent::xa::Tag;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::agent::glance::Glance;
use crate::servers::database::TEST_PERIOD;
use crate::servers::reads::Instance;
use crate::{Database, Problem};

/// How many agents log in at one address at a time, and as many again that are in a hurry. With no more databases than
/// this, none ever waits.
const TURNS: usize = 8;

/// A turn ends after this time, so that databases which hang do not keep out those that are ready.
const MAX_TURN: Duration = Duration::from_secs(1);

/// An agent and a standby's test do not wait for each other.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    Agent,
    Standby,
}

static SERVERS: LazyLock<Shared<(Purpose, String), Server>> = LazyLock::new(Shared::default);

/// Values that last for as long as somebody uses them.
struct Shared<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K, V> Default for Shared<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Hash + Eq, V: Default> Shared<K, V> {
    fn get(&self, key: K) -> Arc<V> {
        let mut all = lock(&self.0);
        all.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            if all.len() == all.capacity() {
                all.retain(|_, one| one.strong_count() > 0);
            }
            let new = Arc::default();
            all.insert(key, Arc::downgrade(&new));
            new
        })
    }
}

struct Server {
    /// The turns that any agent may take.
    usual: Arc<Semaphore>,
    /// Further turns for the agents that a transaction waits for.
    hurried: Arc<Semaphore>,
    /// The agents that wait for a turn.
    waiting: Mutex<BTreeMap<Tag, Weak<Notify>>>,
    /// When a test on a new connection last passed, by running server and login, and with `None` for any login.
    tested: Mutex<HashMap<(Instance, Option<u64>), Instant>>,
    logins: Shared<u64, Login>,
    lookouts: Shared<View, Lookout>,
}

impl Default for Server {
    fn default() -> Self {
        Self {
            usual: Semaphore::new(TURNS).into(),
            hurried: Semaphore::new(TURNS).into(),
            waiting: Mutex::default(),
            tested: Mutex::default(),
            logins: Shared::default(),
            lookouts: Shared::default(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Login {
    /// The rights on lock waits that it lacks, once they are known.
    pub(crate) lacking: watch::Sender<Option<Vec<Problem>>>,
    /// When an idle agent last began to read them.
    rights_read: Mutex<Option<Instant>>,
}

/// Agents with the same view would get the same answers from their server, so they can share a lookout.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct View {
    pub(crate) instance: Instance,
    pub(crate) with_waits: bool,
}

/// One of the idle agents with a view looks at the server for all of them.
#[derive(Default)]
pub(crate) struct Lookout {
    /// The agent that holds this lock queries the server. It lets go when it gets busy or slow.
    pub(crate) post: tokio::sync::Mutex<()>,
    /// It changes only when a glance has found something.
    pub(crate) found: watch::Sender<Glance>,
}

/// The right to log in. It ends when it is dropped.
pub(crate) struct Turn {
    _holder: JoinSet<()>,
}

/// One database's link to its neighbours. It must not be cloned, because the references to `server` count the
/// databases.
pub(crate) struct Neighbours {
    server: Arc<Server>,
    pub(crate) login: Arc<Login>,
    login_key: u64,
}

impl Neighbours {
    pub(crate) fn of(database: &Database, purpose: Purpose) -> Self {
        let server = SERVERS.get((purpose, database.address()));
        let login = server.logins.get(database.login);
        Self {
            server,
            login,
            login_key: database.login,
        }
    }

    /// Whether there are so many that they must not all do the same at once.
    pub(crate) fn are_many(&self) -> bool {
        Arc::strong_count(&self.server) > TURNS
    }

    /// `period` or, if there are many neighbours, a random part of it, so that they do not all act at once.
    pub(crate) fn spread(&self, period: Duration) -> Duration {
        let chance = getrandom::u32().ok().filter(|_| self.are_many());
        period.mul_f64(chance.map_or(1.0, |chance| f64::from(chance) / f64::from(u32::MAX)))
    }

    /// Waits for a turn. [`Neighbours::hurry`] with this tag shortens the wait.
    pub(crate) async fn turn(&self, tag: Option<Tag>) -> Turn {
        let (server, hurry) = (&self.server, Arc::new(Notify::new()));
        lock(&server.waiting).extend(tag.map(|tag| (tag, Arc::downgrade(&hurry))));
        let hurried = async {
            hurry.notified().await;
            server.hurried.clone().acquire_owned().await
        };
        let usual = async {
            let permit = server.usual.clone().acquire_owned().await;
            let until = Instant::now() + MAX_TURN / 2;
            // Those in a hurry get the server for themselves, for a moment.
            while self.are_many() && server.hurried.available_permits() < TURNS && Instant::now() < until {
                sleep(MAX_TURN / 50).await;
            }
            permit
        };
        let permit = tokio::select! {
            permit = usual => permit,
            permit = hurried => permit,
        };
        tag.map(|tag| lock(&server.waiting).remove(&tag));
        let hold = async move {
            sleep(MAX_TURN).await;
            drop(permit);
        };
        Turn {
            _holder: JoinSet::from_iter([hold]),
        }
    }

    /// Lets these agents join before the others, because a transaction waits for them.
    pub(crate) fn hurry<'a>(&self, tags: impl IntoIterator<Item = &'a Tag>) {
        let waiting = lock(&self.server.waiting);
        for hurry in tags.into_iter().filter_map(|tag| waiting.get(tag)?.upgrade()) {
            hurry.notify_one();
        }
    }

    /// The lookout that all idle neighbours with this view share.
    pub(crate) fn lookout(&self, view: View) -> Arc<Lookout> {
        self.server.lookouts.get(view)
    }

    /// Notes that a test on a new connection has passed.
    pub(crate) fn note_tested(&self, instance: &Instance) {
        let mut tested = lock(&self.server.tested);
        if tested.len() == tested.capacity() {
            tested.retain(|_, at| at.elapsed() < TEST_PERIOD);
        }
        tested.extend([None, Some(self.login_key)].map(|login| ((instance.clone(), login), Instant::now())));
    }

    /// Whether any neighbour has passed a test on a new connection to this server within the last period.
    pub(crate) fn is_server_tested(&self, instance: &Instance) -> bool {
        self.is_tested(instance, None)
    }

    /// The same, counting only the neighbours with the same login.
    pub(crate) fn is_login_tested(&self, instance: &Instance) -> bool {
        self.is_tested(instance, Some(self.login_key))
    }

    fn is_tested(&self, instance: &Instance, login: Option<u64>) -> bool {
        let tested = lock(&self.server.tested);
        (tested.get(&(instance.clone(), login))).is_some_and(|at| at.elapsed() < TEST_PERIOD)
    }
}

impl Login {
    /// Whether the caller should read the rights now, because nobody else has just done so.
    pub(crate) fn claim_reading(&self, period: Duration) -> bool {
        let mut read = lock(&self.rights_read);
        let is_due = read.is_none_or(|at| at.elapsed() >= period);
        *read = is_due.then(Instant::now).or(*read);
        is_due
    }

    /// Stores the rights that the login lacks, and tells the neighbours if they have changed.
    pub(crate) fn note_lacking(&self, lacking: &[Problem]) {
        let replace =
            |known: &mut Option<Vec<_>>| known.replace(lacking.to_vec()).is_none_or(|old| old != lacking);
        self.lacking.send_if_modified(replace);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn of(url: &str) -> Neighbours {
        Neighbours::of(&Database::new(url).unwrap(), Purpose::Agent)
    }

    #[test]
    fn a_test_counts_only_for_the_same_address_running_server_and_login() {
        for scheme in ["postgres", "mysql"] {
            let at = |rest: &str| of(&format!("{scheme}://{rest}"));
            let tested = at("shop:a@one/shop");
            let [running, moved] = ["running", "moved"].map(|name| vec![vec![name.to_owned()]]);
            tested.note_tested(&running);
            assert!(!tested.is_server_tested(&moved) && !tested.is_login_tested(&moved));
            for (rest, expected) in [
                ("shop:a@one/other", (true, true)),
                ("shop:b@one/shop", (true, false)),
                ("other:a@one/shop", (true, false)),
                ("shop:a@one:1/shop", (false, false)),
                ("shop:a@two/shop", (false, false)),
            ] {
                let other = at(rest);
                assert_eq!(
                    (other.is_server_tested(&running), other.is_login_tested(&running)),
                    expected,
                    "{rest}"
                );
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_agent_in_a_hurry_passes_the_others_and_no_turn_lasts() {
        let (all, mut held) = (of("postgres://u@busy/d"), Vec::new());
        for _ in 0..TURNS {
            held.push(all.turn(None).now_or_never().unwrap());
        }
        let (began, tags) = (Instant::now(), ["usual", "awaited"].map(Tag::of));
        let wait = async |tag| drop(all.turn(Some(tag)).await);
        let [usual, awaited] = tags.map(|tag| wait(tag).map(|()| began.elapsed()));
        let (usual, awaited, ()) = tokio::join!(biased; usual, awaited, async { all.hurry(&tags[1..]) });
        assert_eq!((usual, awaited), (MAX_TURN, Duration::ZERO));
    }
}
