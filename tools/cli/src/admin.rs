//! Sends an admin command: first a dry run, then a confirmation, then the command itself.
//!
//! The request carries the etag of the state that was read, so the server refuses it if that state has changed since.

use std::future::Future;
use std::io::{BufRead, IsTerminal, Write};
use std::os::unix::fs::MetadataExt;

use covenant_client::Error;
use covenant_client::v1::{DrainOrder, OperateRequest, operate_request::Order};
use covenant_kit::object::Object;
use covenant_kit::table::column;
use covenant_operator::orders::{self, Terms};
pub(crate) use covenant_operator::orders::{COMMAND_TIMEOUT, consequences};

use crate::args::{EndpointArgs, READ_TIMEOUT, tx_command};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse::quoted;
use crate::stop::{Stop, unless_stopped};
use crate::view::text;

/// Who sends an admin command, and how it is confirmed.
#[derive(clap::Args, Clone)]
pub(crate) struct ConfirmArgs {
    /// The operator's name, which is recorded. Default: USER@HOST.
    #[arg(long, value_name = "NAME", env = "COVENANT_ACTOR")]
    actor: Option<String>,
    /// Act only if the state still has this etag. Default: the etag that the command reads just before it acts.
    #[arg(long, value_name = "ETAG")]
    pub(crate) etag: Option<String>,
    /// Show the consequences, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short = 'y')]
    yes: bool,
}

/// The confirmation options, plus the reason for the admin command.
#[derive(clap::Args, Clone)]
pub(crate) struct AdminArgs {
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: String,
    #[command(flatten)]
    pub(crate) confirm: ConfirmArgs,
}

impl AdminArgs {
    /// `seen` is the etag to use without `--etag`.
    pub(crate) fn terms(&self, seen: String) -> Terms {
        Terms {
            actor: self.confirm.actor(),
            reason: self.reason.clone(),
            etag: self.confirm.etag.clone().unwrap_or(seen),
            dry_run: self.confirm.dry_run,
        }
    }
}

impl ConfirmArgs {
    pub(crate) fn actor(&self) -> String {
        self.actor.clone().unwrap_or_else(default_actor)
    }

    /// Asks for confirmation, unless `--yes` was given.
    pub(crate) fn agrees(&self, what: &str) -> Result<bool, Failure> {
        Ok(self.yes || agrees(what)?)
    }
}

/// `USER@HOST`.
pub(crate) fn default_actor() -> String {
    let user = ["USER", "LOGNAME"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok());
    let user = user.filter(|user| !user.is_empty()).unwrap_or_else(|| {
        let owner = std::fs::metadata("/proc/self").map_or(0, |process| process.uid());
        format!("uid {owner}")
    });
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{user}@{}", host.trim())
}

/// Asks for confirmation on the terminal. Fails if stdin is not a terminal.
pub(crate) fn agrees(what: &str) -> Result<bool, Failure> {
    if !std::io::stdin().is_terminal() {
        let why = "stdin is not a terminal: give --yes to confirm, or --dry-run to see the consequences";
        return Err(Failure::usage("CONFIRM", why));
    }
    let _ = write!(
        std::io::stderr(),
        "{}. Continue? [y/N] ",
        crate::output::printable(what)
    );
    let mut answer = String::new();
    let read = std::io::stdin().lock().read_line(&mut answer);
    Ok(read.is_ok() && matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Waits for the answer to an admin command. `look` is the command line that shows its result.
///
/// # Errors
/// The call's error, or UNKNOWN after a signal, because the server may still apply the command.
pub(crate) async fn answered<T>(
    look: &str,
    answer: impl Future<Output = Result<T, Error>>,
) -> Result<T, Failure> {
    // Signals are caught only from here on, so that Ctrl-C still ends an earlier prompt.
    let answer = match unless_stopped(Stop::on_signal()?, answer).await {
        Some(answer) => answer.map_err(Failure::from),
        None => {
            let why = "the command was interrupted before the answer arrived: it may have taken effect, or \
                 may still do so";
            Err(Failure::new(Exit::Unknown, "INTERRUPTED", why))
        }
    };
    answer.map_err(|failure| with_next_step(failure, look))
}

/// Suggests the command `look` if the result is unknown or the state was wrong.
pub(crate) fn with_next_step(mut failure: Failure, look: &str) -> Failure {
    if matches!(failure.exit, Exit::Unknown | Exit::WrongState) {
        failure.next.push(look.to_owned());
    }
    failure
}

/// The command line that shows the target of an admin command.
fn look(order: &Order, endpoint: &EndpointArgs) -> String {
    let at = endpoint.to_option();
    match order {
        Order::Abort(id) | Order::Retry(id) | Order::Pause(id) | Order::Resume(id) => {
            tx_command("show", id, None, endpoint)
        }
        Order::Forget(_) => format!("covenant heuristic list{at}"),
        Order::Decide(_) | Order::Dismiss(_) => format!("covenant quarantine list{at}"),
        Order::Drain(DrainOrder { participant })
        | Order::Undrain(DrainOrder { participant })
        | Order::Retire(participant)
            if !participant.is_empty() =>
        {
            format!("covenant participant show{at} -- {}", quoted(participant))
        }
        Order::ClearSuspect(_) | Order::Drain(_) | Order::Undrain(_) | Order::Retire(_) => {
            format!("covenant status{at}")
        }
    }
}

/// All options of an admin command that is sent to the coordinator.
#[derive(clap::Args)]
pub(crate) struct AdminCommandArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
    #[command(flatten)]
    pub(crate) output: Output,
}

impl AdminCommandArgs {
    /// Builds the request for an admin command that applies only while the state has this `etag`.
    pub(crate) fn request(&self, order: Order, etag: String) -> OperateRequest {
        self.admin.terms(etag).request(order)
    }

    /// Reads the current etag, and sends the admin command.
    pub(crate) async fn send_now(&self, order: Order) -> Result<Exit, Failure> {
        let etag = orders::etag(&self.endpoint.client()?, &order).await?;
        self.send(order, etag).await
    }

    /// Sends an admin command that applies only while the state has this `etag`.
    pub(crate) async fn send(&self, order: Order, etag: String) -> Result<Exit, Failure> {
        let operators = self.endpoint.client()?.operators();
        let look = look(&order, &self.endpoint);
        let mut request = self.request(order, etag);
        request.validate_only = true;
        // Signals are not caught yet, so that Ctrl-C ends the command at the question.
        let answer = operators.operate(&request, READ_TIMEOUT).await;
        let mut answer = answer.map_err(|error| with_next_step(error.into(), &look))?;
        if self.admin.confirm.dry_run {
            say("nothing was done; these would be the consequences");
        } else if self.admin.confirm.agrees(&consequences(&answer).join("\n"))? {
            request.validate_only = false;
            answer = answered(&look, operators.operate(&request, COMMAND_TIMEOUT)).await?;
        } else {
            say("nothing was done");
            return Ok(Exit::Negative);
        }
        let rows = answer.consequences.iter().map(|one| {
            Object::default()
                .with("participant", text(&one.participant))
                .with("what", &one.what)
        });
        let columns = [column("PARTICIPANT", "participant"), column("WHAT", "what")];
        self.output.rows("consequences", &columns, rows, "")
    }
}
