//! `covenant restore` for the backup of a site: fills a new data directory, and loads empty databases or takes recovered
//! ones.
//!
//! Everything is checked before anything is written, and no coordinator starts on the directory until all is restored.

use std::collections::BTreeMap;
use std::path::Path;

use covenant_coordinator::{Site, renew_site};
use covenant_database::snapshot::Adoption;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::output::{Output, say};
use covenant_kit::progress::{Progress, mebibytes};
use covenant_kit::stop::{Stop, unless_stopped};
use covenant_kit::temp_dir;
use covenant_rules::{Lineage, Name, Operator};

use crate::databases::{Databases, failed};
use crate::log_file::{check, restore_entry};
use crate::manifest::{Manifest, damaged};
use crate::missing::{Missing, Weight};
use crate::points::{self, Recovery};
use crate::programs::Product;
use crate::report::{fail, show};
use crate::target::{Target, unsuitable};
use crate::{mysql, postgres};

/// How many missing objects a message or the audit log names.
const MAX_NAMED: usize = 5;

/// A restore of a site.
pub struct Restore<'r> {
    /// The backup's directory.
    pub from: &'r Path,
    /// The coordinator's new data directory. Only a dry run may lack it.
    pub data_dir: Option<&'r Path>,
    /// Whether it only checks.
    pub dry_run: bool,
    /// The databases that have their dumps already. They are compared with them instead of being loaded.
    pub loaded: &'r [String],
    /// Whether the site may serve without a unique index, a constraint or another guard.
    pub accept_missing: bool,
    /// For the audit log.
    pub by: Operator,
}

/// The databases of the new site, in the order of the manifest's names.
#[derive(Default)]
struct Checked<'a> {
    /// Those with a dump.
    targets: Vec<Target<'a>>,
    recovered: Vec<Recovery<'a>>,
}

impl Restore<'_> {
    /// `taken_ms` is the backup's time.
    async fn check_targets<'a>(
        &self,
        taken_ms: u64,
        manifest: &'a Manifest,
        databases: &'a Databases,
    ) -> Result<Vec<Target<'a>>, Failure> {
        let known = Vec::from_iter(manifest.databases.iter().map(|one| &one.name));
        if let Some(name) = self.loaded.iter().find(|name| !known.contains(name)) {
            let why = format!("--loaded names {name:?}, and the backup has dumps of {known:?}");
            return Err(Failure::usage("INVALID_ARGUMENT", why));
        }
        let mut targets = Vec::<Target>::new();
        for dumped in &manifest.databases {
            let loaded = self.loaded.contains(&dumped.name).then_some(taken_ms);
            let target = Target::check(self.from, dumped, databases.get(&dumped.name)?, loaded).await?;
            if let Some(other) = targets.iter().find(|other| other.place == target.place) {
                let other = &other.dumped.name;
                let why = format!("its URL leads to the same database as that of {other}");
                return Err(unsuitable(&dumped.name, &why));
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
            let first_line = one.error.split(char::is_control).next().unwrap_or_default();
            format!("{}: {first_line}. ", one.title())
        });
        let why = format!("{}{way}. {state}", String::from_iter(causes));
        Some(Failure::new(Exit::WrongState, code, why))
    }

    /// Restores the site, and shows what is left to do. `open` gives the new databases once the backup is known to be
    /// whole. Without any, a dry run checks only the backup.
    pub async fn run(
        &self,
        open: impl FnOnce() -> Result<Option<Databases>, Failure>,
        output: Output,
    ) -> Result<Exit, Failure> {
        let (from, data_dir, dry_run) = (self.from, self.data_dir, self.dry_run);
        let manifest = Manifest::read(from)?;
        let backup = check(&from.join(&manifest.log.file))?;
        data_dir.map(covenant_journal::Restore::check_place).transpose()?;
        let names = manifest.names().map(|name| Name::new(name));
        let names: Vec<_> = Result::from_iter(names)
            .map_err(|why| damaged(from, format!("a database's name in the manifest: {why}")))?;
        let (databases, into, mut all) = (open()?, data_dir.filter(|_| !dry_run), Checked::default());
        if let Some(databases) = &databases {
            let taken_ms = backup.header.taken_unix_ms;
            let checked = self.check_targets(taken_ms, &manifest, databases).await;
            // After this code no coordinator starts on the directory, also if the dump could not even be read.
            if let (Err(failure), Some(directory)) = (&checked, into)
                && failure.code == "RESTORE_FAILED"
            {
                backup.restore(directory, drop)?;
            }
            all.targets = checked?;
            all.recovered = points::check(&manifest.points, databases).await?;
        }
        let targets = &all.targets;
        let mut missing = Vec::from_iter(targets.iter().flat_map(|one| one.missing.clone()));
        if let Some(failure) = self.refusal(&missing, "RESTORE_TARGET", "This run has changed nothing") {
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
        let identities = all.identities(&names);
        let site = renew_site(log.open()?, &identities, &manifest.barriers(), self.by.clone()).await;
        let site = site.map_err(|error| Failure::internal("COORDINATOR", error.to_string()))?;
        if !dry_run {
            missing.extend(load_all(targets, &stop).await?);
            let state = format!(
                "No coordinator starts on the directory until you run the command again with{}",
                loaded_flags(targets)
            );
            if let Some(failure) = self.refusal(&missing, "RESTORE_FAILED", &state) {
                return fail(failure, &missing, output);
            }
            all.adopt(&site, &names).await?;
            let after = audited(&site, self.loaded, &missing);
            log.finish(&restore_entry(&self.by, "RestoreSite", &backup, &after))?;
            if unless_stopped(stop, analyze(targets)).await.is_none() {
                say("warning: not all tables were analyzed");
            }
        }
        say(match (dry_run, targets.is_empty() && all.recovered.is_empty()) {
            (true, true) => "the backup is whole; with --data-dir, a dry run also checks the new databases",
            (true, false) => "the backup is whole, and the new databases are ready; nothing was changed",
            (false, _) => {
                "restored; start `covenant serve` on this directory, with the URLs of the new databases"
            }
        });
        show(&manifest, &site, targets, &missing, dry_run, output)
    }
}

impl Checked<'_> {
    /// The identity that each database will have. In a dry run without databases, nobody holds the names.
    fn identities(&self, names: &[Name]) -> BTreeMap<Name, Lineage> {
        let loaded = self.targets.iter().map(|one| one.identity);
        let all = loaded.chain(self.recovered.iter().map(|one| one.identity));
        let identities = all.chain(std::iter::repeat(Lineage::NOBODY));
        BTreeMap::from_iter(names.iter().cloned().zip(identities))
    }

    async fn adopt(&self, site: &Site, names: &[Name]) -> Result<(), Failure> {
        let adoption = |name: &Name, stamp, seed| Adoption {
            stamp,
            seed,
            former: site.former,
            mark: site.marks[name],
        };
        let mut names = names.iter();
        for (one, name) in self.targets.iter().zip(&mut names) {
            let adopted = adoption(name, one.stamp, one.seed).of_loaded(&one.dumped.name, one.database);
            (adopted.await).map_err(|error| not_restored(failed(error), &[]))?;
        }
        for (one, name) in self.recovered.iter().zip(names) {
            let adopted = adoption(name, one.stamp, one.seed).of_recovered(one.name, one.database);
            adopted.await.map_err(|error| {
                let mut failure = failed(error);
                failure.message += ". The site is not restored; run the command again";
                failure
            })?;
        }
        Ok(())
    }
}

async fn load_all(targets: &[Target<'_>], stop: &Stop) -> Result<Vec<Missing>, Failure> {
    let mut missing = Vec::new();
    for (done, target) in targets.iter().enumerate() {
        let Some(program) = &target.loader else { continue };
        let load = async {
            match Product::of(&target.dumped.server.product) {
                Product::Postgres => postgres::load(target, program).await,
                _ => mysql::load(target, program).await,
            }
        };
        let interrupted = Failure::new(Exit::Unknown, "INTERRUPTED", "the restore was interrupted");
        let loaded = unless_stopped(stop.clone(), load)
            .await
            .unwrap_or(Err(interrupted));
        missing.extend(loaded.map_err(|failure| not_restored(failure, &targets[..done]))?);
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

fn audited(site: &Site, loaded: &[String], missing: &[Missing]) -> String {
    let mut text = format!("lineage {}, former {}", site.lineage, site.former);
    if !loaded.is_empty() {
        text += &format!("; loaded before: {}", loaded.join(", "));
    }
    let guards = missing.iter().filter(|one| one.weight == Weight::Guard);
    let accepted = Vec::from_iter(guards.map(Missing::title));
    if let count @ 1.. = accepted.len() {
        let named = accepted[..count.min(MAX_NAMED)].join(", ");
        text += &format!("; accepted without {count}: {named}");
    }
    text
}
