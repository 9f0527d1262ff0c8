//! Writes the statements that give a branch its label and its timeouts, and never lengthen a timeout of the session.

use std::time::Duration;

use tokio_postgres::SimpleQueryMessage;

use super::own::Own;
use crate::session::Plan;

/// The longest timeout that PostgreSQL accepts, in milliseconds.
const LONGEST: u128 = i32::MAX as u128;

/// The units in which SHOW gives a timeout, with their milliseconds.
const UNITS: [(&str, u128); 5] = [
    ("ms", 1),
    ("s", 1_000),
    ("min", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Settings with their values in milliseconds, and perhaps a label.
pub(super) struct Limits {
    timeouts: Vec<(&'static str, u128)>,
    label: Option<String>,
}

impl Limits {
    pub(super) fn of(plan: &Plan) -> Self {
        let timeouts = [
            ("lock_timeout", plan.lock_timeout),
            ("statement_timeout", plan.time_left()),
            ("idle_in_transaction_session_timeout", plan.time_left()),
        ];
        let timeouts = timeouts
            .into_iter()
            .filter_map(|(name, value)| Some((name, millis(value?))));
        Self {
            timeouts: timeouts.collect(),
            label: plan.is_global.then(|| plan.id.label()),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.timeouts.is_empty()
    }

    /// One statement that sets everything. It takes the transaction's snapshot, and so fixes the isolation level.
    pub(super) fn select(&self) -> Own {
        let (mut columns, mut values) = (Vec::new(), Vec::new());
        for (name, value) in &self.timeouts {
            values.push(format!("{value}ms"));
            columns.push(lower(name, &format!("current_setting('{name}')"), values.len()));
        }
        if let Some(label) = &self.label {
            values.push(label.clone());
            columns.push(format!("set_config('application_name', ${}, true)", values.len()));
        }
        Own::Query(format!("SELECT {}", columns.join(", ")).into(), values)
    }

    /// Statements that take no snapshot. They show each timeout and set it, so [`Self::corrections`] must follow.
    pub(super) fn show_and_set(&self) -> String {
        let set = |(name, value): &(_, _)| format!("SHOW {name}; SET LOCAL {name} = {value}; ");
        let label = self
            .label
            .iter()
            .map(|label| format!("SET LOCAL application_name = '{label}'; "));
        self.timeouts.iter().map(set).chain(label).collect()
    }

    /// Statements that put back the timeouts which were shorter. Usually there are none.
    pub(super) fn corrections(&self, answer: &[SimpleQueryMessage]) -> String {
        let own = answer.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row.get(0).and_then(read_millis)),
            _ => None,
        });
        let correct = |((name, ours), own): (&(_, u128), Option<u128>)| {
            own.filter(|own| own < ours)
                .map(|own| format!("SET LOCAL {name} = {own}; "))
        };
        self.timeouts.iter().zip(own).filter_map(correct).collect()
    }
}

/// Saves the lock timeout in `covenant.lock_timeout`, and lowers it.
pub(super) fn for_claim(wait: Duration) -> Own {
    let saved = "set_config('covenant.lock_timeout', current_setting('lock_timeout'), true)";
    let sql = format!("SELECT {}", lower("lock_timeout", saved, 1));
    Own::Query(sql.into(), vec![format!("{}ms", millis(wait))])
}

/// Sets a timeout to the parameter with this number, if its value `now` is longer or 0.
fn lower(name: &str, now: &str, at: usize) -> String {
    format!(
        "CASE WHEN {now}::interval NOT BETWEEN '1ms' AND ${at}::interval THEN set_config('{name}', ${at}, true) END"
    )
}

fn millis(timeout: Duration) -> u128 {
    timeout.as_millis().min(LONGEST)
}

/// `None` for 0, which has no unit and turns the timeout off.
fn read_millis(shown: &str) -> Option<u128> {
    let (number, unit) = shown.split_at(shown.find(char::is_alphabetic)?);
    let (_, millis) = UNITS.iter().find(|(name, _)| *name == unit)?;
    Some(number.parse::<u128>().ok()? * millis)
}
