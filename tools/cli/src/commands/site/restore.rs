//! `covenant restore` for the backup of a site: fills a new data directory and empty databases.
//!
//! Everything is checked before anything is written, and no coordinator starts on the directory until all is restored.

use std::collections::BTreeMap;
use std::path::Path;

use covenant_coordinator::{Site, renew_site};
use covenant_journal::Restore;
use covenant_kit::table::{Table, column};
use covenant_kit::temp_dir;
use covenant_rules::{Lineage, Name};
use serde::Serialize;

use super::manifest::{Dumped, Manifest, Outside, damaged};
use super::target::{Target, unsuitable};
use crate::commands::backup_file::{AuditArgs, check, mebibytes};
use crate::commands::database::Databases;
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::stop::{Stop, unless_stopped};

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
}

/// Without a data directory, it is a dry run that checks only the backup.
pub(crate) async fn restore(
    from: &Path,
    (data_dir, dry_run): (Option<&Path>, bool),
    urls: &[String],
    by: AuditArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let (databases, manifest) = (Databases::named(urls)?, Manifest::read(from)?);
    let backup = check(&from.join(&manifest.log.file))?;
    data_dir.map(Restore::check_place).transpose()?;
    let (mut targets, mut identities) = (Vec::<(Name, Target)>::new(), BTreeMap::new());
    for dumped in &manifest.databases {
        let name = Name::new(&dumped.name)
            .map_err(|why| damaged(from, format!("a database's name in the manifest: {why}")))?;
        let identity = identities.entry(name.clone()).or_insert(Lineage::NOBODY);
        if data_dir.is_some() || !urls.is_empty() {
            let target = Target::check(from, dumped, databases.get(&dumped.name)?).await?;
            if let Some((other, _)) = targets.iter().find(|(_, other)| other.place == target.place) {
                return Err(unsuitable(
                    &dumped.name,
                    &format!("its URL leads to the same database as that of {other}"),
                ));
            }
            *identity = target.identity;
            targets.push((name, target));
        }
    }
    // Only the log knows what lies outside, so a dry run restores it into a temporary directory.
    let scratch;
    let directory = match data_dir {
        Some(directory) if !dry_run => directory,
        _ => {
            scratch = temp_dir::make("covenant-restore-")?;
            scratch.path()
        }
    };
    let stop = Stop::on_signal()?;
    let log = backup.restore(directory, mebibytes("of the log read"))?;
    let barriers = Vec::from_iter(
        manifest
            .databases
            .iter()
            .flat_map(|one| one.contents.barriers.clone()),
    );
    let site = renew_site(log.open()?, &identities, &barriers, by.clone().operator()).await;
    let site = site.map_err(|error| Failure::internal("COORDINATOR", error.to_string()))?;
    if !dry_run {
        for (name, target) in &targets {
            let loaded = unless_stopped(stop.clone(), target.load((site.former, site.marks[name]))).await;
            let interrupted = || {
                Err(Failure::new(
                    Exit::Unknown,
                    "INTERRUPTED",
                    "the restore was interrupted",
                ))
            };
            loaded.unwrap_or_else(interrupted).map_err(|mut failure| {
                failure.message += ". The site is not restored: drop and create the new databases, and run the command again";
                failure
            })?;
        }
        log.finish(&by.entry(
            "RestoreSite",
            &backup,
            &format!("lineage {}, former {}", site.lineage, site.former),
        ))?;
    }
    say(match (dry_run, targets.is_empty()) {
        (true, true) => "the backup is whole; with --data-dir, a dry run also checks the new databases",
        (true, false) => "the backup is whole, and the new databases are empty; nothing was changed",
        (false, _) => {
            "restored; start `covenant serve` on this directory, with the URLs of the new databases"
        }
    });
    show(&manifest, &site, dry_run, output)
}

fn outside(manifest: &Manifest, site: &Site) -> Vec<Outside> {
    let mut outside = Vec::new();
    let mut add = |kind, names: Vec<String>, consequence| {
        outside.extend(names.into_iter().map(|name| Outside {
            kind,
            name,
            consequence,
        }));
    };
    let texts = |names: &[Name]| names.iter().map(Name::to_string).collect();
    add(
        "participant",
        texts(&site.participants),
        "it may have later transactions; reconcile it, or retire its name",
    );
    add(
        "XA resource",
        texts(&site.resources),
        "it keeps its later work, and later prepared branches need an operator",
    );
    add(
        "service",
        site.services.clone(),
        "it keeps the effects of later actions",
    );
    add(
        "HTTP service",
        Vec::from_iter(site.http_services.clone()),
        "it keeps the effects of later requests",
    );
    add(
        "consumer",
        site.consumers.clone(),
        "its position goes back, and it may have delivered events that are now undone",
    );
    outside.extend(manifest.databases.iter().flat_map(Dumped::outside));
    outside
}

fn show(manifest: &Manifest, site: &Site, dry_run: bool, output: Output) -> Result<Exit, Failure> {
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
    let report = Report {
        manifest,
        dry_run,
        lineage: (!dry_run).then(|| site.lineage.to_string()),
        former_lineage: site.former.to_string(),
        stuck_sagas: site.halted_sagas,
        outside: outside(manifest, site),
    };
    let columns = [
        column("OUTSIDE", "kind"),
        column("NAME", "name"),
        column("CONSEQUENCE", "consequence"),
    ];
    output.one(&report, |wide| {
        let tables = [manifest.table(wide), Table::of(&columns, &report.outside, wide)];
        tables.into_iter().filter(|table| !table.is_empty()).collect()
    })?;
    Ok(Exit::Done)
}
