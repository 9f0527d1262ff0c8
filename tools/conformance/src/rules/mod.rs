//! Lists the rules, each with the script that checks it.
//!
//! A rule is named after its row in protocol.md, or after its section and a keyword.

mod decisions;
mod heuristics;
mod inquiry;
mod joining;
mod preparing;
mod restart;

use std::pin::Pin;

use crate::runner::{Checked, Runner};

type Running<'a> = Pin<Box<dyn Future<Output = Checked> + 'a>>;

/// One rule of the participant.
pub(crate) struct Rule {
    /// Its name, for `--only` and reports.
    pub(crate) name: &'static str,
    /// What it requires, in a few words.
    pub(crate) asks: &'static str,
    /// The rules that must not have failed for this one to run.
    pub(crate) needs: &'static [&'static str],
    pub(crate) script: Script,
}

/// What a kill cannot show about a rule that requires a force.
const FORCED: &str = "whether it was forced to the disk (a kill leaves the page cache)";

type Script = for<'a> fn(&'a mut Runner) -> Running<'a>;

macro_rules! rules {
    ($($name:literal $asks:literal, needs [$($need:literal)*], $script:path;)*) => {
        /// All rules, in the order in which they run.
        pub(crate) const RULES: &[Rule] = &[$(Rule {
            name: $name,
            asks: $asks,
            needs: &[$($need),*],
            script: |runner| Box::pin($script(runner)),
        }),*];
    };
}

rules! {
    "8.hello" "each dial says Hello, with a higher connection number; told UNAVAILABLE, it comes again",
        needs [], joining::hello;
    "P9" "YES leaves when PREPARED is durable: every branch outlives kill -9",
        needs [], preparing::p9;
    "P12" "COMMIT applies the operation, and nothing before it does",
        needs ["P9"], decisions::p12;
    "P7" "ABORT of an unknown branch: nothing; FORGET: acknowledged",
        needs [], decisions::p7;
    "8.order" "messages are taken in the order of their frame",
        needs ["P7"], joining::order;
    "P6" "YES holds what COMMIT will need: another transaction does not get it",
        needs ["P9"], preparing::p6;
    "P10" "ABORT releases, also before the vote; nothing is said of the branch any more",
        needs ["P6" "8.order"], decisions::p10;
    "P1" "PREPARE below the floor: NO",
        needs [], preparing::p1;
    "P2" "PREPARE after another attempt took effect: NO(DUPLICATE_TRANSACTION), also after a restart",
        needs ["P9"], preparing::p2;
    "P3" "PREPARE while another attempt is prepared: no vote until that ends",
        needs ["P2" "P10"], preparing::p3;
    "P4" "PREPARE that cannot be done: NO with a reason, and no trace",
        needs [], preparing::p4;
    "P5" "PREPARE that changes nothing: READ_ONLY, and no trace",
        needs [], preparing::p5;
    "P8" "COMMIT of an unknown branch: LOST_STATE, below the floor ACK",
        needs ["P7"], decisions::p8;
    "P11" "PREPARE again while prepared: YES again",
        needs ["P9"], preparing::p11;
    "P13" "no decision comes: nothing is released, and it asks again and again",
        needs ["P10" "P12"], inquiry::p13;
    "P14" "an operator resolves a prepared branch: it is done, and reported",
        needs ["P10" "P12"], heuristics::p14;
    "P15" "ACK leaves when effect and COMMITTED are durable: both outlive kill -9",
        needs ["P12"], decisions::p15;
    "P17" "COMMIT or PREPARE again after COMMITTED: ACK, no second effect",
        needs ["P12"], decisions::p17;
    "P16" "PREPARE or COMMIT twice at once: as if it came once",
        needs ["P11" "P17"], decisions::p16;
    "P18" "a heuristic is reported again and again until FORGET, whatever the decision is",
        needs ["P14"], heuristics::p18;
    "P19" "FORGET of a heuristic is acknowledged when FORGOTTEN is durable",
        needs ["P14"], heuristics::p19;
    "P20" "a forgotten heuristic answers FORGET, and COMMIT with what was done",
        needs ["P14"], heuristics::p20;
    "P21" "what fits no row changes nothing",
        needs ["P17"], decisions::p21;
    "Q1" "asked after a restart, COMMIT is the answer: the operation was kept, and is applied",
        needs ["P12"], inquiry::q1;
    "2.atomic" "COMMITTED and the effect are one write: killed between COMMIT and ACK, there is one effect",
        needs ["P15" "P17" "Q1"], restart::atomic;
    "Q7" "asked after a restart, ABORT is the answer: what was held is free",
        needs ["P10"], inquiry::q7;
    "Q6" "PENDING is the answer: everything is kept, and it asks again",
        needs ["P13"], inquiry::q6;
    "Q5" "UNKNOWN is the answer: everything is kept, and it asks again",
        needs ["P13"], inquiry::q5;
    "8.joining" "the end of a session releases nothing; on joining it asks",
        needs ["P10"], joining::ended_session;
    "Q2" "another coordinator may not say: everything is kept for the one that knows",
        needs ["Q5" "8.joining"], inquiry::q2;
    "Q4" "an earlier start of the coordinator may not say: everything is kept",
        needs ["Q5" "8.joining"], inquiry::q4;
    "2.identity" "after kill -9: the same lineage, a higher incarnation",
        needs [], restart::identity;
    "2.holds" "after kill -9: holds are back before new work is taken",
        needs ["Q7"], restart::holds;
    "6.floor" "a floor drops no prepared branch",
        needs ["P1" "P13"], joining::floor;
    "8.positions" "Hello says the highest position seen, also after kill -9",
        needs ["P9"], joining::positions;
    "8.promised" "Hello lies above all that was acknowledged, also after kill -9 and below the floor",
        needs ["P15"], joining::promised;
    "8.replaced" "frames of an ended session are not taken after those of the next one",
        needs ["P3"], joining::replaced;
    "6.lineage" "each coordinator log has a floor of its own",
        needs ["P1"], joining::floor_of_another;
}

impl Rule {
    /// The rule's section and row in protocol.md, for sorting.
    pub(crate) fn place(&self) -> (u32, u32) {
        let number = |text: &str| text.parse().unwrap_or(0);
        match self.name.split_at(1) {
            ("P", row) => (4, number(row)),
            ("Q", row) => (5, number(row)),
            (section, _) => (number(section), 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_rule_needs_is_looked_at_before_it() {
        for (at, rule) in RULES.iter().enumerate() {
            for need in rule.needs {
                let is_before = RULES[..at].iter().any(|before| before.name == *need);
                assert!(is_before, "{} needs {need}", rule.name);
            }
        }
    }

    #[test]
    fn every_row_of_the_participant_is_there_once() {
        let mut places: Vec<_> = RULES
            .iter()
            .map(Rule::place)
            .filter(|place| place.0 == 4)
            .collect();
        places.sort_unstable();
        assert!(places.into_iter().eq((1..=21).map(|row| (4, row))));
    }
}
