//! `covenant conformance`: checks that a participant follows the protocol, with `covenant-conformance`.

use std::net::SocketAddr;

use covenant_conformance::{Check, Options, Verdict, tables};

use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::servers::bind;
use crate::stop::{Stop, unless_stopped};

#[derive(clap::Args)]
#[command(after_help = "\
It acts as a coordinator, and also sends what no real one would. It starts the participant with --command, kills it with
SIGKILL, and starts it again with the same command, which must find the same data. Give it data of its own: commits stay
there, but nothing stays prepared. Its stdin closes when the check ends.

Without --yes and --no the participant must be a ledger, with the ready line and the gRPC service of `covenant ledger`. For any
other participant, give files that hold its operations byte for byte.

Each rule gets one line: PASS; PARTLY (the observable part holds); FAIL, followed by all messages; NOT TESTED. Rules are named
after their row (P8, Q6) or section (8.hello) in docs/reference/protocol.md.

It cannot see whether a write was forced to disk, because a kill leaves the page cache; P9, P15 and P19 say so. Faults of a
resource that the participant library hides are found by the library's own suite.

Exit codes: 0 every rule that was tested holds; 1 one does not, or the participant does not join; 2 usage.

Examples:
  covenant conformance --command 'covenant ledger --name l --data-dir data/l --listen 127.0.0.1:0 --coordinator {coordinator}'
  covenant conformance --command './seats --join {coordinator}' --yes take.bin --no take-1000.bin --probe './seats --sold'
  covenant conformance --command './seats --join {coordinator}' --yes take.bin --no take-1000.bin --only P8,P17 -o json")]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// The address to listen on; port 0 takes a free one.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Allow a --listen off loopback. The check has no TLS.
    #[arg(long, env = "COVENANT_INSECURE")]
    insecure: bool,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    if !args.insecure && !args.listen.ip().to_canonical().is_loopback() {
        let why = format!(
            "{} is off loopback, and the check has no TLS; listen on 127.0.0.1, or give --insecure",
            args.listen
        );
        return Err(Failure::usage("TLS_REQUIRED", why));
    }
    let failed = |error| Failure::internal("OUTPUT", format!("no file for the participant's log: {error}"));
    let mut builder = tempfile::Builder::new();
    let log = builder.prefix("covenant-conformance-").suffix(".log").tempfile();
    let mut log = log.map_err(failed)?.into_temp_path();
    let stop = Stop::on_signal()?;
    let check = Check::start(args.options, bind("--listen", args.listen).await?, &log)?;
    let result = report(check, stop, args.output).await;
    if !matches!(result, Ok(Exit::Done)) {
        log.disable_cleanup(true);
        say(&format!("what the participant printed: {}", log.display()));
    }
    result
}

async fn report(mut check: Check, stop: Stop, output: Output) -> Result<Exit, Failure> {
    let results = unless_stopped(stop, check.run()).await;
    let cleaned = unless_stopped(Stop::on_signal()?, check.clean_up()).await;
    if let Err(why) = cleaned.unwrap_or(Err("interrupted again".to_owned())) {
        say(&format!(
            "the participant may hold branches of this run for ever ({why}): decide them there by hand, or remove its data"
        ));
    }
    let interrupted = || Failure::new(Exit::Negative, "INTERRUPTED", "the check was interrupted");
    let results = results.ok_or_else(interrupted)??;
    if output.is_for_programs() {
        output.rows("rules", &[], &results, "")?;
    } else {
        output.one(&(), |wide| tables(&results, wide))?;
    }
    let [pass, partly, fail, untested] = [Verdict::Pass, Verdict::Partly, Verdict::Fail, Verdict::NotTested]
        .map(|verdict| results.iter().filter(|rule| rule.verdict == verdict).count());
    let all = results.len();
    say(&format!(
        "{all} rules: {pass} pass, {partly} pass in what can be seen, {fail} fail, {untested} not tested"
    ));
    Ok(Exit::done_if(fail == 0))
}
