//! `covenant restore` for the backup of a site: fills a new data directory, and loads empty databases or takes recovered
//! ones.
//!
//! Everything is checked before anything is written, and no coordinator starts on the directory until all is restored.

use std::collections::BTreeMap;
use std::path::Path;

use covenant_coordinator::{Site, renew_site};
use covenant_journal::Restore;
use covenant_kit::temp_dir;
use covenant_rules::{Lineage, Name};

use super::load::load;
use super::manifest::{Manifest, damaged};
use super::missing::{Missing, Weight};
use super::points::{self, AtPoint};
use super::report::{fail, show};
use super::target::{Target, unsuitable};
use crate::commands::backup_file::{AuditArgs, check, mebibytes};
use crate::commands::database::{Databases, FileArgs};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::progress::Progress;
use crate::stop::{Stop, unless_stopped};

/// How many missing objects a message or the audit log names.
const MAX_NAMED: usize = 5;

#[derive(clap::Args)]
pub(crate) struct SiteArgs {
    /// For a site: the address of an empty or recovered database; repeat it for each. Default: the variable COVENANT_DATABASES, with white space between them.
    #[arg(long = "database", value_name = "NAME=URL")]
    databases: Vec<String>,
    #[command(flatten)]
    file: FileArgs,
    /// For a site: this database has its dump already, from you or from a restore that did not finish. Compare it instead of loading it.
    #[arg(long, value_name = "NAME")]
    loaded: Vec<String>,
    /// For a site: go on without a unique index, constraint, trigger or policy, or what the server lacks for the dump. Missing rows still fail.
    #[arg(long)]
    accept_missing: bool,
}

impl SiteArgs {
    /// The file does not count, because it may come from the environment.
    pub(crate) fn is_given(&self) -> bool {
        !self.databases.is_empty() || !self.loaded.is_empty() || self.accept_missing
    }

    async fn check_targets<'a>(
        &self,
        (from, taken_ms): (&Path, u64),
        manifest: &'a Manifest,
        databases: &'a Databases,
    ) -> Result<Vec<Target<'a>>, Failure> {
        let known = Vec::from_iter(manifest.databases.iter().map(|one| &one.name));
        if let Some(name) = self.loaded.iter().find(|name| !known.contains(name)) {
            return Err(Failure::usage(
                "INVALID_ARGUMENT",
                format!("--loaded names {name:?}, and the backup has dumps of {known:?}"),
            ));
        }
        let mut targets = Vec::<Target>::new();
        for dumped in &manifest.databases {
            let loaded = self.loaded.contains(&dumped.name).then_some(taken_ms);
            let target = Target::check(from, dumped, databases.get(&dumped.name)?, loaded).await?;
            if let Some(other) = targets.iter().find(|other| other.place == target.place) {
                return Err(unsuitable(
                    &dumped.name,
                    &format!(
                        "its URL leads to the same database as that of {}",
                        other.dumped.name
                    ),
                ));
            }
            targets.push(target);
        }
        Ok(targets)
    }

    /// The failure, if the site must not serve without these. `state` says what the command has done.
    fn refusal(&self, missing: &[Missing], code: &str, state: &str) -> Option<Failure> {
        let worst = missing.iter().map(|one| one.weight).max()?;
        let way = match worst {
            Weight::Required => {
                "Repair what is listed as required, or drop and create the new databases and begin again"
            }
            Weight::Guard if !self.accept_missing => {
                "Repair what is listed as a guard, or go on without it with --accept-missing; delete no row until the restore has finished"
            }
            Weight::Guard | Weight::Optional => return None,
        };
        let causes = missing.iter().filter(|one| one.weight == worst).take(MAX_NAMED);
        let causes = causes.map(|one| {
            format!(
                "{}: {}. ",
                one.title(),
                one.error.split(char::is_control).next().unwrap_or_default()
            )
        });
        Some(Failure::new(
            Exit::WrongState,
            code,
            format!("{}{way}. {state}", String::from_iter(causes)),
        ))
    }
}

/// Without a data directory, it is a dry run that checks only the backup.
pub(crate) async fn restore(
    from: &Path,
    (data_dir, dry_run): (Option<&Path>, bool),
    args: &SiteArgs,
    by: AuditArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let manifest = Manifest::read(from)?;
    let backup = check(&from.join(&manifest.log.file))?;
    data_dir.map(Restore::check_place).transpose()?;
    let names = manifest.names().map(|name| Name::new(name));
    let names: Vec<_> = Result::from_iter(names)
        .map_err(|why| damaged(from, format!("a database's name in the manifest: {why}")))?;
    let databases;
    let (into, mut targets, mut recovered) = (data_dir.filter(|_| !dry_run), Vec::new(), Vec::new());
    if data_dir.is_some() || args.is_given() {
        databases = args.file.databases(&args.databases)?;
        let checked = args
            .check_targets((from, backup.header.taken_unix_ms), &manifest, &databases)
            .await;
        // After this code no coordinator starts on the directory, also if the dump could not even be read.
        if let (Err(failure), Some(directory)) = (&checked, into)
            && failure.code == "RESTORE_FAILED"
        {
            backup.restore(directory, drop)?;
        }
        targets = checked?;
        recovered = points::check(&manifest.points, &databases).await?;
    }
    let mut missing = Vec::from_iter(targets.iter().flat_map(|one| one.missing.clone()));
    if let Some(failure) = args.refusal(&missing, "RESTORE_TARGET", "This run has changed nothing") {
        return fail(failure, &missing, output);
    }
    // Only the log knows what lies outside, so a dry run restores it into a temporary directory.
    let scratch;
    let directory = match into {
        Some(directory) => directory,
        None => {
            scratch = temp_dir::make("covenant-restore-")?;
            scratch.path()
        }
    };
    let stop = Stop::on_signal()?;
    let log = backup.restore(directory, mebibytes("of the log read"))?;
    let site = renew(&log, (&manifest, &names), (&targets, &recovered), &by).await?;
    if !dry_run {
        missing.extend(load_all(&targets, &stop).await?);
        let state = format!(
            "No coordinator starts on the directory until you run the command again with{}",
            loaded_flags(&targets)
        );
        if let Some(failure) = args.refusal(&missing, "RESTORE_FAILED", &state) {
            return fail(failure, &missing, output);
        }
        adopt_all(&site, &names, (&targets, &recovered)).await?;
        log.finish(&by.entry("RestoreSite", &backup, &audited(&site, args, &missing)))?;
        if unless_stopped(stop, analyze(&targets)).await.is_none() {
            say("warning: not all tables were analyzed");
        }
    }
    say(match (dry_run, targets.is_empty() && recovered.is_empty()) {
        (true, true) => "the backup is whole; with --data-dir, a dry run also checks the new databases",
        (true, false) => "the backup is whole, and the new databases are ready; nothing was changed",
        (false, _) => {
            "restored; start `covenant serve` on this directory, with the URLs of the new databases"
        }
    });
    show((&manifest, &site), &targets, &missing, dry_run, output)
}

async fn renew(
    log: &Restore,
    (manifest, names): (&Manifest, &[Name]),
    (targets, recovered): (&[Target<'_>], &[AtPoint<'_>]),
    by: &AuditArgs,
) -> Result<Site, Failure> {
    let identities = targets
        .iter()
        .map(|one| one.identity)
        .chain(recovered.iter().map(|one| one.identity))
        .chain(std::iter::repeat(Lineage::NOBODY));
    let identities = BTreeMap::from_iter(names.iter().cloned().zip(identities));
    let barriers = manifest.barriers();
    let site = renew_site(log.open()?, &identities, &barriers, by.clone().operator()).await;
    site.map_err(|error| Failure::internal("COORDINATOR", error.to_string()))
}

async fn adopt_all(
    site: &Site,
    names: &[Name],
    (targets, recovered): (&[Target<'_>], &[AtPoint<'_>]),
) -> Result<(), Failure> {
    let mut formers = names.iter().map(|name| (site.former, site.marks[name]));
    for (target, former) in targets.iter().zip(&mut formers) {
        (target.adopt(former).await).map_err(|failure| not_restored(failure, &[]))?;
    }
    for (one, former) in recovered.iter().zip(formers) {
        one.adopt(former).await?;
    }
    Ok(())
}

async fn load_all(targets: &[Target<'_>], stop: &Stop) -> Result<Vec<Missing>, Failure> {
    let mut missing = Vec::new();
    for (done, target) in targets.iter().enumerate() {
        let Some(program) = &target.loader else { continue };
        let loaded = unless_stopped(stop.clone(), load(target, program)).await;
        let interrupted = || {
            Err(Failure::new(
                Exit::Unknown,
                "INTERRUPTED",
                "the restore was interrupted",
            ))
        };
        missing.extend(
            loaded
                .unwrap_or_else(interrupted)
                .map_err(|failure| not_restored(failure, &targets[..done]))?,
        );
    }
    Ok(missing)
}

fn loaded_flags(targets: &[Target]) -> String {
    targets
        .iter()
        .map(|one| format!(" --loaded {}", one.dumped.name))
        .collect()
}

fn not_restored(mut failure: Failure, loaded: &[Target]) -> Failure {
    failure.message +=
        ". The site is not restored: drop and create the new databases, and run the command again";
    if !loaded.is_empty() {
        failure.message += &format!(". To keep those that are loaded, add{}", loaded_flags(loaded));
    }
    failure
}

/// The site is restored by now, so a failure here is only a warning.
async fn analyze(targets: &[Target<'_>]) {
    for target in targets {
        let (name, progress) = (&target.dumped.name, Progress::default());
        let show = move |done, all| progress.show(&format!("{done} of {all} tables of {name} analyzed"));
        let analyzed = covenant_database::snapshot::analyze(name, target.database, show).await;
        for error in analyzed.unwrap_or_else(|error| vec![error.to_string()]) {
            say(&format!("warning: statistics are missing: {error}"));
        }
    }
}

fn audited(site: &Site, args: &SiteArgs, missing: &[Missing]) -> String {
    let mut text = format!("lineage {}, former {}", site.lineage, site.former);
    if !args.loaded.is_empty() {
        text += &format!("; loaded before: {}", args.loaded.join(", "));
    }
    let accepted = Vec::from_iter(
        missing
            .iter()
            .filter(|one| one.weight == Weight::Guard)
            .map(Missing::title),
    );
    if let count @ 1.. = accepted.len() {
        text += &format!(
            "; accepted without {count}: {}",
            accepted[..count.min(MAX_NAMED)].join(", ")
        );
    }
    text
}
