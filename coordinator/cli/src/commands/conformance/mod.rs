//! `covenant conformance`: does this participant keep the rules of PROTOCOL.md?
//!
//! It is the coordinator that the participant joins, starts and kills the participant itself, and looks at one rule after
//! the other. `rules/` has a script for each: what is sent, and what must come. `play.rs` and `hearing.rs` are what scripts
//! are made of.
//!
//! What it cannot show: what a power cut does, for a killed process leaves the page cache behind; and in a participant on the
//! library, faults of the resource that the library covers.

mod door;
mod effects;
mod ends;
mod hearing;
mod play;
mod process;
mod report;
mod rules;
mod samples;
mod trace;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::time::timeout;

use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse::duration;
use crate::progress::Progress;
use crate::servers::Stop;
use door::Door;
use play::{Cut, Play};
use process::Process;
use report::{Judged, Verdict};
use rules::{RULES, Rule};
use samples::{SampleArgs, Samples};

/// How long the end of a run may take to see that it leaves nothing in doubt.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The most branches that are named if it does.
const MAX_NAMED: usize = 10;

/// Check that a participant keeps the rules of the protocol.
#[derive(clap::Args)]
#[command(after_help = "\
It plays a coordinator, and does also what no real one would. It starts the participant by --command, in which {coordinator}
stands for the address to join, as http://HOST:PORT; it kills it with SIGKILL and starts it by the same command again, which
must find its data again. Give it data of its own: what is committed stays there, and nothing stays prepared. Its stdin ends
when the check does.

Without --yes and --no the participant is taken for a ledger that prints the ready line of `covenant ledger` and has its
service: accounts are opened, and looked at, over that. Any other participant gets files with operations, byte for byte as it
takes them.

Each rule gets one line: PASS; PARTLY, what can be seen of it holds; FAIL, followed by all that was said; NOT TESTED. The rules
are those of proto/PROTOCOL.md, by their row (P8, Q6) or their section (8.hello).

It cannot see whether anything was forced to the disk, since a kill leaves the page cache: P9, P15 and P19 say so. What the
participant library covers up in a resource, such as a second attempt that it would run, is found by the library's own suite.

Exit codes: 0 every rule that was tested holds; 1 one does not, or the participant does not join; 2 usage.

Examples:
  covenant conformance --command 'covenant ledger --name l --data-dir data/l --listen 127.0.0.1:0 --coordinator {coordinator}'
  covenant conformance --command './seats --join {coordinator}' --yes take.bin --no take-1000.bin --probe './seats --sold'
  covenant conformance --command './seats --join {coordinator}' --yes take.bin --no take-1000.bin --only P8,P17 -o json")]
pub(crate) struct Args {
    /// Starts the participant, as a line for sh; {coordinator} stands for the address that it is to join.
    #[arg(long, value_name = "COMMAND")]
    command: String,
    /// The address to listen on; port 0 takes a free one.
    #[arg(long, value_name = "ADDRESS", default_value_t = SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))]
    listen: SocketAddr,
    #[command(flatten)]
    samples: SampleArgs,
    /// Decides a prepared branch by hand at the participant, as a line for sh: {xid} stands for the attempt, {transaction} for its id,
    /// {decision} for commit or abort. It returns when that is done.
    #[arg(long, value_name = "COMMAND")]
    resolve: Option<String>,
    /// Look at these rules only, e.g. P8,P17.
    #[arg(long, value_name = "RULES", value_delimiter = ',', value_parser = rule_name)]
    only: Vec<&'static str>,
    /// How long the participant may take for one thing: to join, to answer, to ask again.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
    patience: Duration,
    /// How long one branch is held without a decision (P13). A participant that lets go later is not found out.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
    hold: Duration,
    #[command(flatten)]
    output: Output,
}

fn rule_name(text: &str) -> Result<&'static str, String> {
    let known = RULES.iter().find(|rule| rule.name.eq_ignore_ascii_case(text));
    known.map(|rule| rule.name).ok_or_else(|| {
        let names: Vec<&str> = RULES.iter().map(|rule| rule.name).collect();
        format!("there is no such rule; there are {}", names.join(", "))
    })
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    let run = format!("conformance-{:08x}", uuid::Uuid::new_v4().as_fields().0);
    let samples = Samples::new(&args.samples, &run)?;
    let stop = Stop::on_signal()?;
    let door = Door::open(args.listen).await?;
    let heard = tempfile::Builder::new()
        .prefix("covenant-conformance-")
        .suffix(".log")
        .tempfile()
        .map_err(|error| {
            Failure::internal("OUTPUT", format!("no file for the participant's output: {error}"))
        })?
        .into_temp_path();
    let process = Process::new(&args.command, &format!("http://{}", door.address), &heard);
    // Dropped at the end of this function, whatever ends it: the participant is killed.
    let mut play = Play::new(door, process, samples, args.patience, &run);
    play.operator = args.resolve.clone();
    play.hold = args.hold;
    let judged = tokio::select! {
        judged = judge_all(&mut play, &args.only) => judged,
        () = stop.wait() => Err(Failure::new(Exit::Negative, "INTERRUPTED", "the check was interrupted")),
    };
    let again = Stop::on_signal()?;
    tokio::select! {
        () = clean_up(&mut play) => {}
        () = again.wait() => say("interrupted again: the participant may hold branches of this run for ever"),
    }
    drop(play);
    let result = judged.and_then(|rules| {
        report::write(args.output, &rules)?;
        Ok(summary(&rules))
    });
    if !matches!(result, Ok(Exit::Done)) {
        let path = heard.to_path_buf();
        let path = heard.keep().unwrap_or(path);
        say(&format!("what the participant printed: {}", path.display()));
    }
    result
}

/// Ends what the run left in doubt, and says what that did not end.
async fn clean_up(play: &mut Play) {
    // The first attempt is one of --no, and without an answer to it no other began.
    if play.next_seq <= 2 {
        return;
    }
    let left = match timeout(CLEAN_UP_TIMEOUT, play.leave_nothing()).await {
        Ok(Ok(left)) if left.is_empty() => return,
        Ok(Ok(left)) => {
            let xids: Vec<String> = left.iter().take(MAX_NAMED).map(ToString::to_string).collect();
            format!(
                "{} branches were ended, and it still asks about them: {}",
                left.len(),
                xids.join(", ")
            )
        }
        Ok(Err(Cut::Broken(why) | Cut::NotTested(why))) => why,
        Err(_) => format!("it took longer than {CLEAN_UP_TIMEOUT:?}"),
    };
    say(&format!(
        "the participant may hold branches of this run for ever ({left}): decide them there by hand, or remove its data"
    ));
}

/// Says in one line how it went.
fn summary(rules: &[Judged]) -> Exit {
    let count = |verdict| rules.iter().filter(|rule| rule.verdict == verdict).count();
    let failed = count(Verdict::Fail);
    say(&format!(
        "{} rules: {} pass, {} pass in what can be seen, {failed} fail, {} not tested",
        rules.len(),
        count(Verdict::Pass),
        count(Verdict::Partly),
        count(Verdict::NotTested),
    ));
    if failed == 0 { Exit::Done } else { Exit::Negative }
}

async fn judge_all(play: &mut Play, only: &[&str]) -> Result<Vec<Judged>, Failure> {
    let chosen: Vec<&Rule> = RULES
        .iter()
        .filter(|rule| only.is_empty() || only.contains(&rule.name))
        .collect();
    let progress = Progress::default();
    progress.show("waiting for the participant");
    play.process.start()?;
    if let Err(Cut::Broken(why) | Cut::NotTested(why)) = play.begin().await {
        let (code, why) = match play.said_hello() {
            Ok(hello) => (
                "NO_VOTE",
                format!("{} joined, and did not vote on --no: {why}", hello.name),
            ),
            Err(_) => ("NOT_JOINED", why),
        };
        return Err(Failure::new(Exit::Negative, code, why));
    }
    play.samples
        .begin(&play.process, play.patience)
        .await
        .map_err(|why| Failure::usage("SAMPLES", why))?;
    play.try_yes()
        .await
        .map_err(|why| Failure::usage("SAMPLES", why))?;

    let mut judged: Vec<Judged> = Vec::new();
    // Rules that fail, and those that cannot be judged because of them.
    let mut down = BTreeSet::new();
    let mut is_there = true;
    for (number, rule) in chosen.iter().enumerate() {
        progress.show(&format!(
            "{}/{}  {}: {}",
            number + 1,
            chosen.len(),
            rule.name,
            rule.asks
        ));
        let told = if !is_there {
            Err(Cut::NotTested("the participant does not come back".to_owned()))
        } else if let Some(need) = rule.needs.iter().find(|need| down.contains(**need)) {
            down.insert(rule.name);
            Err(Cut::NotTested(format!("it needs {need}")))
        } else {
            match play.begin().await {
                Ok(()) => (rule.script)(play).await,
                Err(cut) => {
                    is_there = false;
                    Err(cut)
                }
            }
        };
        let rule = judge(play, rule, told);
        if rule.verdict == Verdict::Fail {
            down.insert(rule.rule);
            // What it left behind must not make others fail; if that cannot be cleared up, the next rule will say so.
            let _ = play.clear_up().await;
        }
        judged.push(rule);
    }
    judged.sort_by_key(|judged| judged.place);
    Ok(judged)
}

fn judge(play: &mut Play, rule: &Rule, told: play::Told) -> Judged {
    let unseen: Vec<&str> = std::mem::take(&mut play.unseen).into_iter().collect();
    let noted = play.noted.take();
    let (verdict, why) = match told {
        Ok(()) if unseen.is_empty() => (Verdict::Pass, noted),
        Ok(()) => {
            let unseen = format!("not seen: {}", unseen.join("; "));
            let words: Vec<String> = noted.into_iter().chain([unseen]).collect();
            (Verdict::Partly, Some(words.join("; ")))
        }
        Err(Cut::Broken(why)) => (Verdict::Fail, Some(why)),
        Err(Cut::NotTested(why)) => (Verdict::NotTested, Some(why)),
    };
    Judged {
        place: rule.place(),
        rule: rule.name,
        verdict,
        asks: rule.asks,
        why,
        trace: play.trace.take(),
    }
}
