//! Writes `covenant --help`: the commands, grouped by what the user is doing, then a tour and the exit codes.
//!
//! clap cannot give subcommands several headings, so the listing is written here. Each description is the command's own.

use clap::Command;

use crate::exit::EXIT_CODES;

/// Each heading with its commands, in the order in which they are shown.
const GROUPS: [(&str, &str); 6] = [
    (
        "Commit your own SQL in several databases",
        "serve database tx demo",
    ),
    (
        "See whether anything needs an operator, and why",
        "status explain in-doubt waits page audit",
    ),
    (
        "Repair after an accident",
        "branch heuristic quarantine reconcile",
    ),
    (
        "Run it in production",
        "config pki cluster coordinator backup restore move retire log bench completion",
    ),
    (
        "Use sagas, events and your own participants",
        "saga event relay participant conformance",
    ),
    (
        "Try the demo ledger, a participant with its own log",
        "ledger transfer accounts entries effects reservations correct notify notification",
    ),
];

const TOUR: &str = "\
A first transaction, with an order in one database and its stock in another:
  covenant demo --databases --keep      # starts temporary databases, and prints how to place an order yourself

The same with your own databases (docs/guides/databases.md has every step):
  export ORDERS_URL=postgres://shop:shop@127.0.0.1/orders STOCK_URL=mysql://shop:shop@127.0.0.1/stock
  covenant database check $ORDERS_URL   # says what is missing, with the SQL that fixes it
  covenant database check $STOCK_URL
  covenant serve --data-dir data/c1 --database orders=$ORDERS_URL --database stock=$STOCK_URL &
  python examples/python/order.py       # the application; examples/python/order.sql has its tables
  covenant tx list
";

/// Gives the top command its help. The help of the subcommands does not change.
pub(crate) fn install(command: Command) -> Command {
    let header = *command.get_styles().get_header();
    // clap puts an empty line after `before-help`, and before `after-help`.
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{{before-help}}\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    let groups = GROUPS.map(|(heading, names)| group(&command, heading, names));
    command
        .help_template(template)
        .before_help(groups.join("\n\n"))
        .after_help(format!("{TOUR}\n{EXIT_CODES}"))
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|one| !one.is_hide_set())
}

/// The heading, and a line for each command that it names.
fn group(command: &Command, heading: &str, names: &str) -> String {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let width = visible(command)
        .map(|one| one.get_name().len())
        .max()
        .unwrap_or(0);
    let mut lines = vec![format!("{header}{heading}:{header:#}")];
    for one in names.split(' ').filter_map(|name| command.find_subcommand(name)) {
        let (name, about) = (one.get_name(), one.get_about().cloned().unwrap_or_default());
        let mut words = vec![format!("  {literal}{name:width$}{literal:#}  {about}")];
        words.extend(one.get_visible_aliases().map(|alias| format!("[alias: {alias}]")));
        lines.push(words.join(" "));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let command = Cli::command();
        let mut all = Vec::from_iter(visible(&command).map(Command::get_name));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn both_forms_of_the_help_describe_each_command_once_with_the_main_job_first() {
        let command = Cli::command();
        for flag in ["-h", "--help"] {
            let shown = install(command.clone()).try_get_matches_from(["covenant", flag]);
            let text = shown.unwrap_err().to_string();
            for one in visible(&command) {
                let line = format!("\n  {:12}  {}", one.get_name(), one.get_about().unwrap());
                assert_eq!(text.matches(&line).count(), 1, "{line} in {text}");
            }
            let parts = [
                "several databases:\n  serve ",
                "[alias: transaction]",
                "its own log:\n  ledger ",
                "--tls-dir",
                "Exit codes:",
            ];
            assert!(parts.map(|part| text.find(part).unwrap()).is_sorted(), "{text}");
        }
    }

    #[test]
    fn every_command_of_the_tour_is_accepted() {
        let tour = TOUR.replace("$ORDERS_URL", "postgres://shop@127.0.0.1/orders");
        let tour = tour.replace("$STOCK_URL", "mysql://shop@127.0.0.1/stock");
        for line in tour.lines().filter(|line| line.starts_with("  covenant ")) {
            let words = line
                .split_whitespace()
                .take_while(|word| !["#", "&"].contains(word));
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
    }
}
