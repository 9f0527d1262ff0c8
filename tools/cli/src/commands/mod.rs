//! Parses the command line and runs the command. Each command has a module below this one.

pub(crate) mod accounts;
pub(crate) mod audit;
pub(crate) mod backup;
mod backup_file;
pub(crate) mod bench;
pub(crate) mod branch;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod config;
pub(crate) mod conformance;
pub(crate) mod coordinator;
pub(crate) mod correct;
pub(crate) mod database;
pub(crate) mod demo;
pub(crate) mod effects;
pub(crate) mod entries;
pub(crate) mod event;
pub(crate) mod explain;
mod first_start;
pub(crate) mod heuristic;
pub(crate) mod in_doubt;
pub(crate) mod ledger;
pub(crate) mod log;
pub(crate) mod notification;
pub(crate) mod notify;
mod offline;
pub(crate) mod page;
pub(crate) mod participant;
pub(crate) mod pki;
pub(crate) mod quarantine;
pub(crate) mod reconcile;
pub(crate) mod relay;
pub(crate) mod reservations;
pub(crate) mod restore;
pub(crate) mod saga;
pub(crate) mod serve;
mod status;
pub(crate) mod transfer;
pub(crate) mod tx;
pub(crate) mod waits;

use std::pin::Pin;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use covenant_kit::secrets;

use crate::exit::Exit;
use crate::output::Output;
use crate::{help, server_kind};

/// Covenant commits your application's own SQL in several databases, or in none of them, even if a process crashes.
#[derive(Parser)]
#[command(
    name = "covenant",
    version = env!("VERSION_LINE"),
    arg_required_else_help = true,
    disable_help_subcommand = true
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    tls: crate::tls::TlsArgs,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run a coordinator, which decides each transaction and finishes what a crash leaves behind.
    Serve(serve::Args),
    /// Check a PostgreSQL, MySQL or MariaDB database, run its agent, or query several at one moment.
    #[command(subcommand, arg_required_else_help = true)]
    Database(database::Verb),
    /// Run a ledger, the demo participant.
    Ledger(ledger::Args),
    Relay(relay::Args),
    /// Move money between two accounts, at one ledger or at two, all or nothing.
    Transfer(transfer::Args),
    /// Show the coordinator's state, and whether anything needs an operator.
    Status(status::Args),
    /// Serve the operators' web page.
    Page(page::Args),
    /// Explain a code or a state, and what to do about it.
    Explain(explain::Args),
    /// List the branches in doubt.
    InDoubt(in_doubt::Args),
    /// Draw who waits for whose locks, and the recent deadlocks.
    Waits(waits::Args),
    /// Inspect, abort or retry transactions.
    #[command(subcommand, visible_alias = "transaction", arg_required_else_help = true)]
    Tx(tx::Verb),
    /// Start, watch and resolve sagas: long processes that commit step by step.
    #[command(subcommand, arg_required_else_help = true)]
    Saga(saga::Verb),
    /// Show the events of committed transactions, their consumers and dead letters.
    #[command(subcommand, arg_required_else_help = true)]
    Event(event::Verb),
    /// List, drain or retire participants.
    #[command(subcommand, arg_required_else_help = true)]
    Participant(participant::Verb),
    /// Decide a prepared branch manually when the coordinator cannot, or list the branches in databases.
    #[command(subcommand, arg_required_else_help = true)]
    Branch(branch::Verb),
    /// List branches that were decided manually or lost, and clear them once they are corrected.
    #[command(subcommand, arg_required_else_help = true)]
    Heuristic(heuristic::Verb),
    /// List unreadable log records, and decide the transactions that they block.
    #[command(subcommand, arg_required_else_help = true)]
    Quarantine(quarantine::Verb),
    Notify(Box<notify::Args>),
    /// List notifications, and resend or settle them manually.
    #[command(subcommand, arg_required_else_help = true)]
    Notification(notification::Verb),
    /// Compare ledgers, databases, events and notifications with what their coordinator decided, and correct the ledgers.
    Reconcile(reconcile::Args),
    /// Book one correction at one ledger, as `reconcile` proposes it.
    Correct(correct::Args),
    /// Read or verify the log of a stopped server, move a log, or go on after its database failed over.
    #[command(subcommand, arg_required_else_help = true)]
    Log(log::Verb),
    Backup(backup::Args),
    Restore(restore::RestoreArgs),
    Move(restore::MoveArgs),
    Retire(restore::RetireArgs),
    /// List or verify the audit log of admin commands.
    #[command(subcommand, arg_required_else_help = true)]
    Audit(audit::Verb),
    /// Drain a coordinator, or let it resume after the end of its log was lost.
    #[command(subcommand, arg_required_else_help = true)]
    Coordinator(coordinator::Verb),
    /// List the coordinators that share a log, or hand the log to a standby.
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(cluster::Verb),
    /// Show the accounts of a ledger.
    Accounts(accounts::Args),
    /// Show the entries of an account, newest first.
    Entries(entries::Args),
    /// Show what transactions did at a ledger, newest first.
    Effects(effects::Args),
    /// Show the open reservations of a ledger.
    Reservations(reservations::Args),
    /// Show the coordinator's configuration, or check it before a start.
    #[command(subcommand, arg_required_else_help = true)]
    Config(config::Verb),
    /// Issue, renew and revoke certificates and tokens with a small private authority.
    Pki(pki::Args),
    /// Print a completion script for a shell.
    Completion(completion::Args),
    /// Watch transactions survive crashes on this machine: in temporary databases with --databases, or else in demo ledgers.
    Demo(demo::Args),
    /// Measure throughput and latency: of your own SQL with --databases, or else of transfers between demo ledgers.
    Bench(Box<bench::Args>),
    /// Check that a participant follows the rules of the protocol.
    Conformance(Box<conformance::Args>),
    /// A child process of `covenant bench`: callers, or a server of the baseline.
    #[command(hide = true)]
    BenchChild(bench::ChildArgs),
    /// A child process of `covenant demo --orders`: the shop's services.
    #[command(hide = true)]
    DemoShop(demo::orders::ShopArgs),
    /// A child process of `covenant demo --databases`: an application that prepares an order and is then killed.
    #[command(hide = true)]
    DemoApplication(demo::databases::ApplicationArgs),
}

/// Reads the command line, or exits with a usage message. Also returns the format in which to report a failure.
pub(crate) fn read_command_line() -> (Command, Output) {
    let matches = help::install(Cli::command())
        .try_get_matches()
        .unwrap_or_else(|error| exit_masked(&error));
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    cli.tls.install();
    let mut levels = std::iter::successors(Some(&matches), |level| Some(level.subcommand()?.1));
    // A server logs this warning itself, because its log may be JSON.
    let has_log = |level: &clap::ArgMatches| level.ids().any(|id| id == "log_format");
    if let Some(warning) = secrets::warning().filter(|_| !levels.clone().any(has_log)) {
        crate::output::say(&format!("covenant: warning: {warning}"));
    }
    let format = levels.find_map(|level| level.try_get_one("output").ok()?.copied());
    (cli.command, Output::new(format.unwrap_or_default()))
}

/// Prints the help or a usage error with secrets masked, because both quote variables and arguments.
fn exit_masked(error: &clap::Error) -> ! {
    let text = error.to_string();
    match secrets::mask(&text) {
        masked if masked == text => error.exit(),
        masked if error.use_stderr() => crate::output::say(masked.trim_end()),
        masked => drop(crate::output::write(&masked)),
    }
    std::process::exit(error.exit_code())
}

/// Runs a command and reports its failure, if any.
pub(crate) async fn run(command: Command, output: Output) -> Exit {
    let result = match command {
        Command::Serve(args) => boxed(|| serve::run(args)).await,
        Command::Database(verb) => boxed(|| database::run(verb)).await,
        Command::Ledger(args) => boxed(|| ledger::run(args)).await,
        Command::Relay(args) => boxed(|| relay::run(args)).await,
        Command::Transfer(args) => boxed(|| transfer::run(args)).await,
        Command::Tx(verb) => boxed(|| tx::run(verb)).await,
        Command::Saga(verb) => boxed(|| saga::run(verb)).await,
        Command::Status(args) => boxed(|| status::run(args)).await,
        Command::Page(args) => boxed(|| page::run(args)).await,
        Command::Explain(args) => explain::run(&args),
        Command::Event(verb) => boxed(|| event::run(verb)).await,
        Command::InDoubt(args) => boxed(|| in_doubt::run(args)).await,
        Command::Waits(args) => boxed(|| waits::run(args)).await,
        Command::Participant(verb) => boxed(|| participant::run(verb)).await,
        Command::Branch(verb) => boxed(|| branch::run(verb)).await,
        Command::Heuristic(verb) => boxed(|| heuristic::run(verb)).await,
        Command::Quarantine(verb) => boxed(|| quarantine::run(verb)).await,
        Command::Notify(args) => boxed(|| notify::run(*args)).await,
        Command::Notification(verb) => boxed(|| notification::run(verb)).await,
        Command::Reconcile(args) => boxed(|| reconcile::run(args)).await,
        Command::Correct(args) => boxed(|| correct::run(args)).await,
        Command::Log(verb) => boxed(|| log::run(verb)).await,
        Command::Backup(args) => boxed(|| backup::run(args)).await,
        Command::Restore(args) => boxed(|| restore::restore(args)).await,
        Command::Move(args) => boxed(|| restore::relocate(args)).await,
        Command::Retire(args) => boxed(|| restore::retire(args)).await,
        Command::Audit(verb) => boxed(|| audit::run(verb)).await,
        Command::Coordinator(verb) => boxed(|| coordinator::run(verb)).await,
        Command::Cluster(verb) => boxed(|| cluster::run(verb)).await,
        Command::Accounts(args) => boxed(|| accounts::run(args)).await,
        Command::Entries(args) => boxed(|| entries::run(args)).await,
        Command::Effects(args) => boxed(|| effects::run(args)).await,
        Command::Reservations(args) => boxed(|| reservations::run(args)).await,
        Command::Config(verb) => boxed(|| config::run(verb)).await,
        Command::Pki(args) => pki::run(&args),
        Command::Completion(args) => completion::run(args, Cli::command()),
        Command::Demo(args) => boxed(|| demo::run(args)).await,
        Command::DemoShop(args) => boxed(|| demo::orders::run_shop(args)).await,
        Command::DemoApplication(args) => boxed(|| demo::databases::run_application(args)).await,
        Command::Bench(args) => boxed(|| bench::run(*args)).await,
        Command::Conformance(args) => boxed(|| conformance::run(*args)).await,
        Command::BenchChild(args) => boxed(|| bench::run_child(args)).await,
    };
    match result {
        Ok(exit) => exit,
        Err(failure) => output.fail(&boxed(|| server_kind::named(failure)).await),
    }
}

/// Makes a future in a stack frame of its own. Otherwise a debug build gives [`run`] room for the futures of all
/// commands, and each start touches two megabytes of stack.
fn boxed<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::pin(make())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_and_option_is_explained() {
        fn check(command: &clap::Command) {
            assert!(
                command.get_about().is_some(),
                "{} has no about",
                command.get_name()
            );
            for argument in command.get_arguments() {
                let id = argument.get_id();
                assert!(
                    argument.get_help().is_some(),
                    "{} {id} has no help",
                    command.get_name()
                );
            }
            command.get_subcommands().for_each(check);
        }
        let mut command = Cli::command();
        command.build();
        check(&command);
        command.debug_assert();
    }

    #[test]
    fn usage_errors_exit_with_2() {
        for line in [
            "covenant transfer --from alice --to ledger-b/bob --amount 1",
            "covenant transfer --from ledger-a/alice --to ledger-b/bob --amount ten",
            "covenant transfer --from ledger-a/alice --to ledger-b/bob --amount 0",
            "covenant transfer --from ledger-a/alice --to ledger-b/bob --amount -5",
            "covenant transfer --from ledger-a/alice --to ledger-b/bob --amount 1.50",
            "covenant transfer --from a/a --to b/b --amount 1 --timeout 5",
            "covenant transfer --from a/a --to b/b --amount 1 --currency usd",
            "covenant transfer --from a/@a --to b/b --amount 1",
            "covenant tx list --state nonsense",
            "covenant tx list --page-size 0",
            // An empty value, as from an unset shell variable.
            "covenant tx list --reason ",
            "covenant tx pause --reason look --id-prefix ",
            "covenant in-doubt --participant ",
            "covenant nonsense",
            "covenant tx get",
            "covenant accounts -o xml",
            "covenant ledger --data-dir d",
        ] {
            match Cli::try_parse_from(line.split(' ')) {
                Ok(_) => panic!("{line} was taken"),
                Err(error) => assert_eq!(error.exit_code(), 2, "{line}"),
            }
        }
    }

    #[test]
    fn a_long_id_is_a_usage_error_that_names_the_bound() {
        let id = "x".repeat(129);
        let Err(error) = Cli::try_parse_from(["covenant", "tx", "get", &id]) else {
            panic!()
        };
        assert!(error.to_string().contains("MAX_ID_BYTES is 128"), "{error}");
    }
}
