//! Shows the result of a site's restore: the backup, what lies outside it, and what is left to do.

use covenant_coordinator::Site;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::output::{Output, say, write};
use covenant_kit::table::{Table, column};
use covenant_rules::Name;
use serde::Serialize;

use crate::manifest::{Dumped, Manifest, Outside};
use crate::missing::{Missing, commented};
use crate::target::Target;

/// The kinds of what a restore does not take back, each with the consequence.
const PARTICIPANT: [&str; 2] = [
    "participant",
    "it may have later transactions; reconcile it, or retire its name",
];
const RESOURCE: [&str; 2] = [
    "XA resource",
    "it keeps its later work, and later prepared branches need an operator",
];
const SERVICE: [&str; 2] = ["service", "it keeps the effects of later actions"];
const HTTP_SERVICE: [&str; 2] = ["HTTP service", "it keeps the effects of later requests"];
const CONSUMER: [&str; 2] = [
    "consumer",
    "its position goes back, and it may have delivered events that are now undone",
];

#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    manifest: &'a Manifest,
    dry_run: bool,
    /// Null in a dry run.
    lineage: Option<String>,
    former_lineage: String,
    stuck_sagas: usize,
    outside: Vec<Outside>,
    missing: &'a [Missing],
    settings: Vec<Setting<'a>>,
}

#[derive(Serialize)]
struct Setting<'a> {
    database: &'a str,
    statement: &'a str,
}

fn outside(manifest: &Manifest, site: &Site) -> Vec<Outside> {
    let texts = |names: &[Name]| names.iter().map(Name::to_string).collect();
    let kinds: [(_, Vec<String>); _] = [
        (PARTICIPANT, texts(&site.participants)),
        (RESOURCE, texts(&site.resources)),
        (SERVICE, site.services.clone()),
        (HTTP_SERVICE, Vec::from_iter(site.http_services.clone())),
        (CONSUMER, site.consumers.clone()),
    ];
    let of_log = kinds.into_iter().flat_map(|([kind, consequence], names)| {
        names.into_iter().map(move |name| Outside {
            kind,
            name,
            consequence,
        })
    });
    let of_dumps = manifest.databases.iter().flat_map(Dumped::outside);
    of_log.chain(of_dumps).collect()
}

pub(crate) fn show(
    manifest: &Manifest,
    site: &Site,
    targets: &[Target],
    missing: &[Missing],
    dry_run: bool,
    output: Output,
) -> Result<Exit, Failure> {
    say(
        "HTTP services, XA resources and readers of events are not restored, and keep what they did after the backup \
         (docs/operating/site-backups.md)",
    );
    if site.halted_sagas > 0 {
        say(&format!(
            "open sagas with steps outside the databases will be STUCK until you resume them: {}",
            site.halted_sagas
        ));
    }
    if !missing.is_empty() {
        say(&format!(
            "warning: objects that the databases lack: {}",
            missing.len()
        ));
    }
    let settings = targets.iter().flat_map(|target| {
        let (database, all) = (&target.dumped.name, target.outline.settings.iter());
        all.map(|statement| Setting { database, statement })
    });
    let report = Report {
        manifest,
        dry_run,
        lineage: (!dry_run).then(|| site.lineage.to_string()),
        former_lineage: site.former.to_string(),
        stuck_sagas: site.halted_sagas,
        outside: outside(manifest, site),
        missing,
        settings: settings.collect(),
    };
    let columns = [
        column("OUTSIDE", "kind"),
        column("NAME", "name"),
        column("CONSEQUENCE", "consequence"),
    ];
    output.one(&report, |wide| {
        let outside = Table::of(&columns, &report.outside, wide);
        let tables = manifest.tables(wide).into_iter().chain([outside]);
        tables.filter(|table| !table.is_empty()).collect()
    })?;
    if !output.is_for_programs() {
        for target in targets.iter().filter(|one| !one.outline.settings.is_empty()) {
            let comment = format!(
                "The original of {} had these settings and grants. Run those that you need in the new database.",
                target.dumped.name
            );
            write(&commented(&comment, &target.outline.settings.join("\n")))?;
        }
        write(&String::from_iter(missing.iter().map(Missing::text)))?;
    }
    Ok(if missing.is_empty() {
        Exit::Done
    } else {
        Exit::Unfinished
    })
}

/// Reports a failure as every command does, and adds what is missing.
pub(crate) fn fail(failure: Failure, missing: &[Missing], output: Output) -> Result<Exit, Failure> {
    match output.is_for_programs() {
        true => output.one(&failure.view().with("missing", missing), |_| Vec::new())?,
        false => drop(write(&String::from_iter(missing.iter().map(Missing::text)))?),
    }
    Ok(Output::new(covenant_kit::output::Format::Table).fail(&failure))
}
