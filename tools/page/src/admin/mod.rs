//! Carries out an admin command in three requests: the dry run, its confirmation, and the result.
//!
//! The dry run's steps are kept as a plan, which the form only names. So only what was shown is sent, and only once.

mod kinds;
mod select;
mod step;

use std::cell::{OnceCell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use covenant_kit::exit::{Exit, Failure};
use covenant_operator::orders::PACE;
use covenant_operator::view;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared, join_all};

use crate::fields::{Fields, invalid};
use crate::html::{Field, Form, Line, Page, Piece, Section, cause, href};
use crate::session::secret;
use crate::visit::Visit;
use crate::{Result, runbook};
use kinds::Kind;
pub(crate) use kinds::buttons;
use step::{Call, Step};

/// The oldest plans are dropped beyond these bounds, for dry runs and results separately. A running command is kept.
const MAX_PLANS: usize = 256;
const MAX_KEPT_STEPS: usize = 4 * select::MAX_STEPS;
const MAX_STEPS_SHOWN: usize = 200;
const MAX_TEXT_BYTES: usize = 1_024;

/// Requests in flight at once. The limit for branches is higher, because each waits up to 5 s for its coordinator.
const COMMANDS_AT_ONCE: usize = 16;
const BRANCHES_AT_ONCE: usize = 256;

const QUESTIONS: [(&str, &str); 8] = [
    (
        "to",
        "The new position: oldest, newest, a time, an age (10m) or a position number",
    ),
    ("xid", "The attempt (XID), as its participants show it"),
    (
        "participants",
        "The participants that must commit, separated by commas",
    ),
    ("account", "The account, from the caller's records"),
    ("payer", "The account that pays"),
    ("payee", "The account that is paid"),
    ("amount", "The amount in minor units: 1.50 is 150"),
    ("currency", "The currency"),
];

struct Plan {
    key: String,
    kind: Kind,
    /// The request of the dry run.
    visit: Visit,
    steps: Vec<Step>,
    /// Set by the confirmation.
    result: OnceCell<Shared<LocalBoxFuture<'static, Vec<Step>>>>,
}

#[derive(Default)]
pub(crate) struct Plans(RefCell<VecDeque<Rc<Plan>>>);

impl Plans {
    pub(crate) async fn preview(&self, visit: &Visit) -> Result<Page> {
        let kind = Kind::find(visit.query.get("do")).ok_or(invalid("There is no such admin command."))?;
        let mut steps = match select::steps(visit).await {
            Ok(steps) => steps,
            Err(failure) => return question(visit, kind, &failure).ok_or(failure),
        };
        send(visit, &mut steps, None).await;
        let plan = Rc::new(Plan {
            key: secret(),
            kind,
            visit: visit.clone(),
            steps,
            result: OnceCell::new(),
        });
        let mut all = self.0.borrow_mut();
        all.push_front(Rc::clone(&plan));
        let mut kept = [(0, 0); 2];
        all.retain(|plan| {
            let result = plan.result.get();
            let (plans, steps) = &mut kept[usize::from(result.is_some())];
            (*plans, *steps) = (*plans + 1, *steps + plan.steps.len());
            (*plans <= MAX_PLANS && *steps <= MAX_KEPT_STEPS)
                || result.is_some_and(|one| one.peek().is_none())
        });
        Ok(plan.dry_run(&Fields::default()))
    }

    fn find(&self, visit: &Visit, key: &str) -> Result<Rc<Plan>> {
        let is_it = |plan: &&Rc<Plan>| plan.key == key && Rc::ptr_eq(&plan.visit.session, &visit.session);
        let why = "This dry run is no longer kept. The audit shows whether its command was run.";
        let failure = Failure::new(Exit::NotFound, "NOT_FOUND", why);
        self.0.borrow().iter().find(is_it).cloned().ok_or(failure)
    }

    /// Starts the command. If the form is incomplete, returns it again with an error.
    pub(crate) fn confirm(&self, visit: &Visit, form: &Fields) -> Result<Option<Page>> {
        let plan = self.find(visit, form.get("plan"))?;
        if let Err(failure) = plan.check(form) {
            return Ok(Some(plan.dry_run(form).failed(&failure)));
        }
        // Run it in its own task, so that a browser that disconnects does not stop it halfway.
        let start = || {
            carry_out(plan.visit.clone(), plan.steps.clone(), form.clone())
                .boxed_local()
                .shared()
        };
        tokio::task::spawn_local(plan.result.get_or_init(start).clone());
        Ok(None)
    }

    pub(crate) async fn result(&self, visit: &Visit) -> Result<Page> {
        let plan = self.find(visit, visit.query.get("plan"))?;
        let steps = plan
            .result
            .get()
            .ok_or(invalid("This command has not been confirmed."))?
            .clone()
            .await;
        let failures = Vec::from_iter(steps.iter().filter_map(|step| step.answer.as_ref().err()));
        let (all, done) = (steps.len(), steps.len() - failures.len());
        let (tone, word) = if plan.kind.is_manual() {
            ("hand", "Decided manually")
        } else {
            ("good", "Done")
        };
        let page = plan.page();
        let page = match done {
            _ if failures.iter().any(|one| one.exit == Exit::Unknown) => page.verdict(
                "warn",
                "UNKNOWN: there was no answer, so the command may or may not have run. Check the current state before you repeat it.",
            ),
            0 if failures.iter().any(|one| one.code == "OTHER_STATE") => page.verdict(
                "warn",
                "The state changed after the dry run, so nothing was done. Check the current state and try again.",
            ),
            0 => page.verdict("warn", "The command was not carried out."),
            _ if done < all => page.verdict(
                "warn",
                format!("{word}: {done} of {all}. The others are listed first."),
            ),
            _ if ["retry", "resume"].contains(&plan.kind.name) => {
                let next = "A committed transaction finishes when its participants reconnect and acknowledge it.";
                page.verdict(
                    tone,
                    format!("{word}, in the name of {}. {next}", visit.session.name),
                )
            }
            _ => page.verdict(tone, format!("{word}, in the name of {}.", visit.session.name)),
        };
        Ok(page.with(
            listed("What happened", &steps, Some(Piece::badge(word, tone)))
                .links(Piece::link("Show the current state", plan.origin())),
        ))
    }
}

/// The form for the field that a failure asks for.
fn question(visit: &Visit, kind: Kind, failure: &Failure) -> Option<Page> {
    let wanted = failure.metadata.get("ask")?;
    let (name, label) = QUESTIONS.into_iter().find(|(name, _)| name == wanted)?;
    let fields = [Field::new(name, label).required()];
    let form = Form::new("get", "/order", "Show the dry run", fields).filled(&visit.query);
    let known = visit.query.0.iter().filter(|(other, _)| *other != name);
    let form = known.fold(form, |form, (name, value)| form.hidden(name, value));
    let page = Page::new(kind.label).with(Section::new("").text(kind.caution).with(form));
    Some(if visit.query.given(name).is_some() {
        page.failed(failure)
    } else {
        page
    })
}

fn is_at_participant(visit: &Visit) -> bool {
    visit.query.get("do").starts_with("branch-")
}

fn is_in_databases(visit: &Visit) -> bool {
    visit.query.get("do").starts_with("database-")
}

async fn carry_out(visit: Visit, mut steps: Vec<Step>, form: Fields) -> Vec<Step> {
    let (person, order) = (&visit.session.name, visit.with("page", ""));
    tracing::info!(
        person,
        order,
        reason = form.get("reason"),
        "an admin command from the page"
    );
    // No etag covers the peers or the books, which may have changed while the form was open.
    if is_at_participant(&visit) || is_in_databases(&visit) || visit.query.get("do") == "correct" {
        let decision = |step: &Step| match &step.call {
            Call::Branch(_, branch, action) => (view::xid(branch.xid), Some(*action), Vec::new()),
            Call::Database(branch, action) => (Some(branch.xa_id.clone()), Some(*action), Vec::new()),
            Call::Transfer(transfer) => (None, None, transfer.branches.clone()),
            _ => Default::default(),
        };
        let fresh = select::steps(&visit).await;
        let by_xid: HashMap<_, _> = fresh.iter().flatten().map(|now| (decision(now).0, now)).collect();
        for step in steps.iter_mut().filter(|step| step.answer.is_ok()) {
            let now = by_xid.get(&decision(step).0);
            step.note = now.map(|now| now.note.clone()).unwrap_or_default();
            let refusal = now.and_then(|now| now.answer.as_ref().err());
            step.answer = Err(match refusal.or(fresh.as_ref().err()) {
                None if now.is_some_and(|now| decision(now) == decision(step)) => continue,
                None => step::changed(),
                Some(why) if why.exit == Exit::WrongState && why.code != "BOUND_REACHED" => Failure {
                    message: format!("the state has changed since the dry run: {}", why.message),
                    ..step::changed()
                },
                Some(why) => not_sent(why),
            });
        }
    }
    send(&visit, &mut steps, Some(&form)).await;
    steps
}

fn not_sent(cause: &Failure) -> Failure {
    Failure::new(Exit::NeverSent, "NOT_SENT", &cause.message)
}

/// Sends the steps in rounds. Once a server stops answering, later rounds are not sent.
async fn send(visit: &Visit, steps: &mut [Step], form: Option<&Fields>) {
    let at_once = if is_at_participant(visit) {
        BRANCHES_AT_ONCE
    } else {
        COMMANDS_AT_ONCE
    };
    let mut open = Vec::from_iter(steps.iter_mut().filter(|step| step.answer.is_ok()));
    let mut silence = None;
    // A participant that has just come back must not get all its retries at once.
    let is_paced = form.is_some() && ["retry", "resume"].contains(&visit.query.get("do"));
    let send = async |step: &Step, turn: u32| {
        if is_paced {
            tokio::time::sleep(Duration::from_secs(1) * turn / PACE).await;
        }
        step.send(&visit.session, form).await
    };
    for round in open.chunks_mut(at_once) {
        let answers = match &silence {
            Some(cause) => vec![Err(not_sent(cause)); round.len()],
            None => join_all(round.iter().zip(1..).map(|(step, turn)| send(step, turn))).await,
        };
        for (step, answer) in round.iter_mut().zip(answers) {
            step.answer = answer.map_err(|failure| match failure.exit {
                // An unanswered dry run has certainly changed nothing.
                Exit::Unknown if form.is_none() => not_sent(silence.insert(failure)),
                Exit::Unknown | Exit::NeverSent => silence.insert(failure).clone(),
                _ => failure,
            });
        }
    }
}

fn listed(title: &str, steps: &[Step], done: Option<Piece>) -> Section {
    let mut sorted = Vec::from_iter(steps);
    sorted.sort_by_key(|step| step.answer.is_ok());
    let rows = sorted.iter().take(MAX_STEPS_SHOWN).map(|step| {
        let (result, what) = match &step.answer {
            Ok(lines) => (done.clone(), Line::from(&*lines.join(" · "))),
            Err(failure) => {
                let code = if failure.exit == Exit::Unknown {
                    "UNKNOWN"
                } else {
                    &failure.code
                };
                (
                    Some(Piece::badge(code, "warn")),
                    Line::from(&*cause(failure))
                        .and(" · ")
                        .and(runbook::link(&failure.code)),
                )
            }
        };
        let cells = [
            ("About", Line::from(&*step.subject)),
            ("Result", Line::from_iter(result)),
            ("Consequence", what.and(Piece::Note(step.note.clone()))),
        ];
        cells.map(|(label, line)| (label.to_owned(), line)).into()
    });
    let section = Section::new(title).table(rows, "There is nothing for this command to act on.");
    match steps.len() {
        select::MAX_STEPS => section.text(
            "One command covers at most 10,000 items, and the first 200 are shown. More may be waiting.",
        ),
        count if count > MAX_STEPS_SHOWN => {
            section.text(&format!("The first {MAX_STEPS_SHOWN} of {count} are shown."))
        }
        _ => section,
    }
}

impl Plan {
    /// The id or name that the command is about. Some commands make the operator type it.
    fn subject(&self) -> &str {
        let is_for_all = is_at_participant(&self.visit) && self.visit.query.given("xid").is_none();
        match &*self.steps {
            [only] if !is_for_all => &only.subject,
            [first, ..] if is_in_databases(&self.visit) => &first.subject,
            _ => self.visit.query.get("participant"),
        }
    }

    fn page(&self) -> Page {
        Page::new(self.kind.label).about(self.subject())
    }

    /// The page that shows what the command is about.
    fn origin(&self) -> String {
        let [id, name, since] = ["id", "participant", "since"].map(|name| (name, self.visit.query.get(name)));
        match self.kind.name.split('-').next().unwrap_or_default() {
            "branch" => href("/branches", &[name]),
            "database" => href("/transaction", &[("id", self.subject())]),
            "saga" => href("/saga", &[id]),
            "consumer" | "dead" => href("/consumers", &[]),
            "quarantine" | "dismiss" => href("/quarantine", &[]),
            "notification" => href("/notifications", &[id]),
            "forget" => href("/heuristics", &[]),
            "correct" => href("/books", &[("run", "yes"), since]),
            _ if !id.1.is_empty() => href("/transaction", &[id]),
            "retry" | "pause" | "resume" => href("/in-doubt", &[name]),
            "drain" | "undrain" if !name.1.is_empty() => href("/participant", &[("name", name.1)]),
            _ => href("/", &[]),
        }
    }

    fn check(&self, form: &Fields) -> Result<()> {
        for name in ["reason"]
            .into_iter()
            .chain((self.kind.name == "saga-done").then_some("evidence"))
        {
            if form.given(name).is_none_or(|text| text.len() > MAX_TEXT_BYTES) {
                return Err(invalid(format!(
                    "Nothing was done. Give the {name}, in at most {MAX_TEXT_BYTES} bytes."
                )));
            }
        }
        if self.kind.needs_typed_confirmation() && form.get("confirm").trim() != self.subject().trim() {
            return Err(invalid(format!(
                "Nothing was done. Type {} to confirm.",
                self.subject()
            )));
        }
        Ok(())
    }

    fn dry_run(&self, typed: &Fields) -> Page {
        let page = self.page().with(listed("What it would do", &self.steps, None));
        let mut back = Line::from(Piece::link("Go back", self.origin()));
        let possible = self.steps.iter().filter(|step| step.answer.is_ok()).count();
        if possible == 0 {
            let is_for_peers = |step: &Step| step.answer.as_ref().is_err_and(|why| why.code == "PEERS");
            if self.kind.name != "branch-as-peers" && self.steps.iter().any(is_for_peers) {
                back = back.and(Piece::link(
                    "I have checked it myself: continue without the peers",
                    self.visit.with("unchecked", "yes"),
                ));
            }
            return page
                .verdict("warn", "This command cannot be run now.")
                .with(Section::new("").links(back));
        }
        let reason = Field::new("reason", "Reason");
        let mut fields = vec![reason.hint("It is recorded with your name.").required()];
        if self.kind.name == "saga-done" {
            fields.push(Field::new("evidence", "Evidence that the step was done").required());
            fields.push(Field::new(
                "result",
                "The action's result, if later steps need it",
            ));
        }
        if self.kind.needs_typed_confirmation() {
            fields.push(Field::new("confirm", format!("Type {} to confirm", self.subject())).required());
        }
        let form = Form::new("post", "/order", self.kind.label, fields).filled(typed);
        let form = form
            .hidden("csrf", &self.visit.session.csrf)
            .hidden("plan", &self.key);
        let scope = match self.steps.len() {
            _ if is_at_participant(&self.visit) => format!(
                " for {possible} of the branches at {}",
                self.visit.query.get("participant")
            ),
            1 => String::new(),
            all => format!(" for {possible} of {all}"),
        };
        page.verdict(
            "busy",
            format!("This is a dry run{scope}. Nothing has been done yet."),
        )
        .with(
            Section::new("Run the command")
                .text(self.kind.caution)
                .with(form)
                .links(back),
        )
    }
}
