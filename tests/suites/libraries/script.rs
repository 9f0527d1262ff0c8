//! Builds the requests that every test service understands.
//!
//! `POST /run` with `{"key": KEY, "timeout_ms": N, "lock_timeout_ms": N, "read_only": [DATABASE], "steps": [...]}` runs the
//! steps with the library's `run`. Only the steps are required. The answer is always 200, with
//! `{"outcome": O, "id": LAST_RUN, "runs": N, "message": ERROR, "reason": R, "effect": E}`, where `runs` says how often the
//! block began. O is `committed`, `already_done`, `unknown`, `heuristic`, `partial` for any other partial effect, `deadlock`
//! for the DEADLOCK error, or `failed` if certainly nothing took effect for another reason.
//!
//! `POST /join` with `{"steps": [...]}` is behind the library's middleware, and runs the steps in the caller's transaction.
//! It answers 200 with a line of text and `"pad"` more bytes, or 500 if a step failed.

use base64::prelude::{BASE64_STANDARD, Engine};
use covenant_proto::ledger::v1::{Direction, Operation};
use covenant_tests::databases::{ORDERS, STOCK};
use covenant_tests::prelude::*;
use covenant_tests::transfer::leg;
use prost::Message;
use serde_json::json;

/// The usual time until the deadline. It exceeds [`WAIT_LIMIT`], so no check passes because a sweep has cleaned up.
pub(crate) const LONG: Duration = Duration::from_secs(50);

/// The time until the deadline of a transaction that only a sweep can finish.
pub(crate) const SHORT: Duration = Duration::from_secs(6);

/// The type of all events.
pub(crate) const EVENT_TYPE: &str = "OrderPlaced";

/// What a service does in one transaction.
#[derive(Clone, Default)]
#[must_use]
pub(crate) struct Script {
    steps: Vec<Value>,
    key: Option<String>,
    timeout: Option<Duration>,
    has_default_timeout: bool,
    read_only: Vec<String>,
    lock_timeout: Option<Duration>,
}

/// A script that begins with a row in each database.
pub(crate) fn write(label: &str) -> Script {
    Script::default().insert(ORDERS, label).insert(STOCK, label)
}

/// A script that begins with a row in one database.
pub(crate) fn only(database: &str, label: &str) -> Script {
    Script::default().insert(database, label)
}

impl Script {
    /// Gives the library no timeout, instead of [`LONG`].
    pub(crate) fn default_timeout(mut self) -> Self {
        self.has_default_timeout = true;
        self
    }

    /// Declares the branch in this database read-only, if the library has such a declaration.
    pub(crate) fn read_only(mut self, database: &str) -> Self {
        self.read_only.push(database.to_owned());
        self
    }

    pub(crate) fn key(mut self, key: &str) -> Self {
        self.key = Some(key.to_owned());
        self
    }

    pub(crate) fn within(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    pub(crate) fn lock_timeout(mut self, timeout: Duration) -> Self {
        self.lock_timeout = Some(timeout);
        self
    }

    /// Executes a statement.
    pub(crate) fn sql(self, database: &str, sql: &str) -> Self {
        self.step(json!({"sql": sql, "on": database}))
    }

    /// Executes statements on a connection of their own, in a transaction of the framework if that has any.
    pub(crate) fn session(self, database: &str, statements: &[&str]) -> Self {
        let steps = Vec::from_iter(statements.iter().map(|sql| json!({"sql": sql})));
        self.step(json!({"session": database, "steps": steps}))
    }

    pub(crate) fn insert(self, database: &str, label: &str) -> Self {
        self.sql(database, &format!("INSERT INTO effect VALUES ('{label}')"))
    }

    /// Inserts a row whose label is the session's lock timeout in milliseconds.
    pub(crate) fn note_lock_timeout(self, database: &str) -> Self {
        let query = match database {
            ORDERS => "setting FROM pg_settings WHERE name = 'lock_timeout'",
            _ => "GREATEST(@@innodb_lock_wait_timeout, @@lock_wait_timeout) * 1000",
        };
        self.sql(database, &format!("INSERT INTO effect SELECT {query}"))
    }

    /// Changes the one row that transactions compete for.
    pub(crate) fn lock(self, database: &str) -> Self {
        self.sql(database, "UPDATE hot SET n = n + 1 WHERE id = 1")
    }

    /// Executes a statement that the database refuses.
    pub(crate) fn bad_sql(self, database: &str) -> Self {
        self.sql(database, "INSERT INTO effect VALUES (NULL)")
    }

    /// Posts the steps through the library's HTTP client, and reads the whole body. A status other than 2xx is an error.
    pub(crate) fn call(self, url: &str, called: Self) -> Self {
        self.step(json!({"call": url, "steps": called.steps}))
    }

    /// Makes the last call get a long body. The caller reads `all` of it, or closes it after a `part` or after `nothing`.
    pub(crate) fn reading(mut self, amount: &str) -> Self {
        let call = self.steps.last_mut().expect("there is a step");
        call["pad"] = 300_000.into();
        if amount != "all" {
            call["read"] = amount.into();
        }
        self
    }

    /// Runs the steps in a local child, and fails if the child does.
    pub(crate) fn nested(self, name: &str, child: Self) -> Self {
        self.step(json!({"nested": name, "steps": child.steps}))
    }

    /// Begins the `calls`, which run no SQL and no child, at the same time and in the current transaction or child. It runs the
    /// other steps meanwhile, and then waits for every call. It fails if any part has failed and was not swallowed.
    pub(crate) fn parallel(self, calls: Self, meanwhile: Self) -> Self {
        self.step(json!({"parallel": calls.steps, "steps": meanwhile.steps}))
    }

    /// Makes one step of several, so that they follow each other among the `calls` of [`Script::parallel`].
    pub(crate) fn in_turn(self, steps: Self) -> Self {
        self.parallel(Self::default(), steps)
    }

    /// Adds an event, with JSON text as its data.
    pub(crate) fn emit(self, label: &str) -> Self {
        self.step(json!({"emit": EVENT_TYPE, "data": json!({"label": label}).to_string()}))
    }

    /// Adds the ledger's operation that moves this amount from alice to bob.
    pub(crate) fn pay(self, amount: i64) -> Self {
        let operation = Operation {
            legs: vec![
                leg("alice", Direction::Debit, amount),
                leg("bob", Direction::Credit, amount),
            ],
            ..Operation::default()
        };
        let operation = BASE64_STANDARD.encode(operation.encode_to_vec());
        self.step(json!({"operation": operation, "on": LEDGER_A}))
    }

    /// Gets the URL with a plain client, and waits up to 60 s for the answer.
    pub(crate) fn wait(self, url: &str) -> Self {
        self.step(json!({"wait": url}))
    }

    /// Raises the application's own error.
    pub(crate) fn fail(self) -> Self {
        self.step(json!({"fail": true}))
    }

    /// Makes the service catch the error of the last step and go on, as a careless application would.
    pub(crate) fn swallowed(mut self) -> Self {
        self.steps.last_mut().expect("there is a step")["swallow"] = true.into();
        self
    }

    /// The body of `POST /run`.
    pub(crate) fn request(&self) -> Value {
        let mut request = json!({"steps": self.steps, "read_only": self.read_only});
        if !self.has_default_timeout {
            request["timeout_ms"] = (self.timeout.unwrap_or(LONG).as_millis() as u64).into();
        }
        if let Some(key) = &self.key {
            request["key"] = key.as_str().into();
        }
        if let Some(timeout) = self.lock_timeout {
            request["lock_timeout_ms"] = (timeout.as_millis() as u64).into();
        }
        request
    }

    fn step(mut self, step: Value) -> Self {
        self.steps.push(step);
        self
    }
}
