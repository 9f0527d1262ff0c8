//! Answers the scans of XA resources by the rules X1 and X4 to X9, and turns them into reports for operators.

use covenant_agent::scan::{self, Instruction, Listed, Question};
use covenant_agent::xa::{RESOURCE_SERVER, Tag, XaId};
use covenant_agent::{ServerKind, Undecided, Verdict};
use covenant_losses::Scan;
use covenant_rules::coordinator::{Refusal, ResourceDecided, ResourceEvent, View};
use covenant_rules::{Decision, Heuristic, Name};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::clock::{timestamp, unix_millis};
use crate::databases::{
    Database, DatabaseBranch, ListedBranch, MAX_REPORTED_BRANCHES, Report, Resource, ScanResourceResponse,
    State, heuristic_of, is_prepared,
};
use crate::driver::{Driver, Pending};
use crate::refusal;
use crate::transactions::reply::Reported;

/// A branch of a scan, with what the coordinator has asked or found out about it.
pub(crate) struct Scanned<Answer> {
    pub(crate) given: ListedBranch,
    /// `None` for another program's branch, and for one of another resource.
    pub(crate) listed: Option<(Listed, Question)>,
    pub(crate) answer: Option<Result<Answer, Status>>,
}

impl Driver {
    pub(crate) fn resource_mut(&mut self, name: &Name) -> Option<&mut Resource> {
        let found = self.databases.resources.get_mut(name);
        found.filter(|_| self.machine.is_resource(name))
    }

    /// Shows the resources that the log names, even if no replica ever comes back.
    pub(in crate::driver) fn recall_resources(&mut self) {
        for name in Vec::from_iter(self.machine.resources().cloned()) {
            self.show_resource(&name);
        }
    }

    pub(crate) fn register_resource(&mut self, name: &Name) -> Result<(), Status> {
        if !self.machine.is_serving() {
            return Err(refusal::by_machine(Refusal::Recovering));
        }
        if self.roster().resource(name).is_some() {
            return Ok(());
        }
        let report = self.databases.agents.report(name);
        let has_agent = report.is_some_and(|one| ServerKind::of(&one.summary.server) != ServerKind::Resource);
        if !has_agent {
            self.databases.agents.check_room(name)?;
            self.step_resource(ResourceEvent::Register(name.clone()));
        }
        if !self.machine.is_resource(name) {
            if !has_agent && self.machine.participant(name).is_none() {
                let why = "too many participants and resources are known: the bound is max_participants; remove one \
                           that is no longer used with `covenant participant retire`";
                return Err(refusal::new(Code::ResourceExhausted, "BOUND_REACHED", why));
            }
            return Err(name_in_use(name, "a participant or a database's agent"));
        }
        self.show_resource(name);
        Ok(())
    }

    fn step_resource(&mut self, event: ResourceEvent) {
        self.read_clocks();
        let effects = self.machine.step_resource(self.clock.step_time, event);
        self.observe_step(false, &effects);
        self.perform(effects);
    }

    fn show_resource(&mut self, name: &Name) {
        self.databases.resources.insert(name.clone(), Resource::default());
        self.databases.agents.put(name, report(name, Vec::new()));
    }

    /// One replica's failure says nothing about the resource while another one can scan it.
    pub(crate) fn scan_failed(&mut self, name: &Name, problem: &str) {
        if self.roster().resource(name).is_some_and(|one| !one.is_scanned()) {
            let problem = format!("a replica cannot list its branches: {problem}");
            self.databases.agents.note_failed_scan(name, problem);
        }
    }

    pub(crate) fn ask_about(
        &mut self,
        name: &Name,
        given: Vec<ListedBranch>,
    ) -> Vec<Scanned<Pending<Reported>>> {
        let tag = Tag::of(name.as_str());
        let read = |one: &ListedBranch| {
            let id = XaId::parse(&one.xa_id).filter(|id| id.tag == tag)?;
            Some((id.branch, heuristic_of(one)))
        };
        let read = Vec::from_iter(given.iter().map(read));
        let own = Vec::from_iter(read.iter().flatten().cloned());
        let seen = &mut self.databases.resources.entry(name.clone()).or_default().seen;
        let arrival = scan::Arrival {
            machine: &self.machine,
            name,
            abandoned: &self.databases.abandoned,
            now: unix_millis(),
            uptime: self.clock.now(),
        };
        let mut questions = arrival.questions(seen, &own).into_iter();
        let ask = |(given, listed): (ListedBranch, Option<Listed>)| {
            let listed = listed.and_then(|listed| Some((listed, questions.next()?)));
            let answer = listed
                .as_ref()
                .and_then(|((branch, _), question)| match question {
                    Question::Fence => Some(self.sweep(name, branch)),
                    Question::LookUp => Some(Ok(self.look_up(branch))),
                    Question::Wait | Question::Foreign => None,
                });
            Scanned {
                given,
                listed,
                answer,
            }
        };
        given.into_iter().zip(read).map(ask).collect()
    }

    /// Gives the replica its instructions, and adds the scan to the resource's report.
    pub(crate) fn answer_scan(
        &mut self,
        name: &Name,
        scan: Scan,
        all: Vec<Scanned<Reported>>,
    ) -> ScanResourceResponse {
        let (mut response, mut branches) = (ScanResourceResponse::default(), Vec::new());
        if self.roster().resource(name).is_none() {
            return response;
        }
        for one in all {
            let (mut shown, instruction) = self.judge_scanned(name, &one);
            let heuristic = heuristic_of(&one.given);
            let resource = self.databases.resources.entry(name.clone()).or_default();
            let instruction = match (instruction, resource.ordered(&shown.xa_id, heuristic)) {
                (Instruction::Leave, Some(_)) if heuristic.is_some() => Instruction::Forget,
                (Instruction::Leave, Some(decision)) => Instruction::Finish(decision),
                (instruction, _) => instruction,
            };
            match instruction {
                Instruction::Finish(Decision::Commit) => response.commit.push(one.given.xa_id),
                Instruction::Finish(Decision::Abort) => response.roll_back.push(one.given.xa_id),
                Instruction::Forget => response.forget.push(one.given.xa_id),
                Instruction::Record(..) | Instruction::Leave => {}
            }
            let last = self.databases.agents.report(name);
            let since = last.and_then(|last| last.branch(&shown.xa_id)?.since);
            shown.since = shown.since.or(since).or(Some(timestamp(unix_millis())));
            branches.push(shown);
        }
        let is_cut = branches.len() >= MAX_REPORTED_BRANCHES;
        let at = (unix_millis(), self.clock.now());
        let scan = Scan {
            is_cut,
            branches,
            ..scan
        };
        let mut report = report(name, self.databases.losses.scans.note(name, scan, at));
        report.summary.reported = Some(timestamp(unix_millis()));
        self.expose_orphans(name, &mut report);
        let resource = self.databases.resources.entry(name.clone()).or_default();
        resource.scanned = Some(Instant::now());
        if report.branches.len() < MAX_REPORTED_BRANCHES {
            resource.end_commands(|xa_id| report.branch(xa_id).is_some());
        }
        self.databases.agents.put(name, report);
        response
    }

    fn judge_scanned(&mut self, name: &Name, one: &Scanned<Reported>) -> (DatabaseBranch, Instruction) {
        let mut shown = DatabaseBranch {
            database: name.to_string(),
            xa_id: one.given.xa_id.clone(),
            state: State::Foreign.into(),
            ..DatabaseBranch::default()
        };
        let Some((listed @ (branch, _), question)) = &one.listed else {
            return (shown, Instruction::Leave);
        };
        shown.transaction_id = branch.transaction_id.to_string();
        shown.since = Some(timestamp(branch.created));
        shown.deadline = Some(timestamp(branch.deadline));
        let mut instruction = Instruction::Leave;
        let (state, detail) = match &one.answer {
            None if *question == Question::Foreign => {
                (State::Foreign, "it belongs to another log".to_owned())
            }
            None => (State::Prepared, String::new()),
            Some(Err(refusal)) => (State::Stuck, refusal.message().to_owned()),
            Some(Ok(Reported { view, .. })) => {
                instruction = scan::instruct(&self.machine, name, listed, view);
                if let Instruction::Record(what, due) = instruction {
                    self.record_decided(name, view, what, due);
                }
                let verdict = Verdict::of_listed(branch, view, name);
                describe(verdict, branch.log == self.machine.lineage(), &one.given)
            }
        };
        shown.set_state(state);
        shown.detail = detail;
        (shown, instruction)
    }

    fn record_decided(&mut self, name: &Name, view: &View, what: Heuristic, due: Decision) {
        let Some(xid) = view.xid else { return };
        if let Ok(known) = self.check_lookup(self.transactions.archive.by_xid(xid)) {
            self.step_resource(ResourceEvent::Decided(ResourceDecided {
                xid,
                resource: name.clone(),
                what,
                due,
                known,
            }));
        }
    }
}

pub(crate) fn name_in_use(name: &Name, holder: &str) -> Status {
    let why = format!(
        "{name} is the name of {holder}; choose another name or, if that one is gone for good, free it with \
         `covenant participant retire {name}`"
    );
    refusal::new(Code::FailedPrecondition, "NAME_IN_USE", why)
}

fn describe(verdict: Verdict, is_own_log: bool, given: &ListedBranch) -> (State, String) {
    let (state, what) = match verdict {
        Verdict::Commit(_) | Verdict::Rollback if !given.error.is_empty() => (State::Stuck, ""),
        Verdict::Commit(_) => (State::Prepared, "a replica is told to commit it"),
        Verdict::Rollback => (State::Prepared, "a replica is told to roll it back"),
        Verdict::InProgress => (State::Prepared, ""),
        Verdict::Undecided(Undecided::NotFound) if is_own_log => (State::Prepared, ""),
        Verdict::Undecided(why) => (State::Undecided, why.explanation()),
    };
    let parts = [what, &given.error].into_iter().filter(|part| !part.is_empty());
    (state, Vec::from_iter(parts).join("; "))
}

fn report(name: &Name, mut branches: Vec<DatabaseBranch>) -> Report {
    branches.sort_by(|one, other| one.xa_id.cmp(&other.xa_id));
    let count = |is: fn(State) -> bool| branches.iter().filter(|one| is(one.state())).count() as u64;
    let summary = Database {
        name: name.to_string(),
        server: RESOURCE_SERVER.to_owned(),
        prepared: count(is_prepared),
        findings: count(|state| matches!(state, State::Undecided | State::Stuck)),
        foreign: count(|state| state == State::Foreign),
        ..Database::default()
    };
    Report { summary, branches }
}
