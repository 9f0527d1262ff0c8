//! Checks a database before a restore: that an empty one can take its dump, or that a loaded one is a whole copy.

use std::collections::BTreeSet;
use std::path::Path;

use covenant_database::Database;
use covenant_database::snapshot::{self, Need, Reader, Server, unmet};
use covenant_kit::exit::Failure;
use covenant_kit::output::say;

use crate::databases::failed;
use crate::manifest::{Dumped, damaged};
use crate::missing::{Missing, compare};
use crate::outline::Outline;
use crate::programs::{Job, Label, Product, Program, connect};
use crate::target::{Target, unsuitable};
use crate::{mysql, postgres};

impl<'a> Target<'a> {
    /// Changes nothing. `loaded_after_ms` is the backup's time, if the operator says that the database has its dump already.
    pub(crate) async fn check(
        directory: &Path,
        dumped: &'a Dumped,
        database: &'a Database,
        loaded_after_ms: Option<u64>,
    ) -> Result<Self, Failure> {
        let (name, path) = (&dumped.name, directory.join(&dumped.stored.file));
        let seed = uuid::Uuid::new_v4().as_u128();
        let mut reader = connect(name, database).await?;
        let mut target = Self {
            identity: reader.identity_for(seed).await.map_err(failed)?,
            place: reader.place().await.map_err(failed)?,
            server: reader.server().await.map_err(failed)?,
            moves_row_ends: reader.has_long_timestamps().await.map_err(failed)?,
            stamp: (dumped.stamp.parse())
                .map_err(|_| damaged(&path, "its stamp in the manifest is no number"))?,
            outline: Outline::default(),
            loader: None,
            missing: Vec::new(),
            dumped,
            database,
            path,
            seed,
        };
        let granted = BTreeSet::from_iter(reader.grants().await.map_err(failed)?);
        let needs = match loaded_after_ms {
            None => target.check_empty(reader).await?,
            Some(at) => target.check_loaded(reader, at).await?,
        };
        for why in unmet(name, database, &needs).await.map_err(failed)? {
            target.missing.push(Missing::prerequisite(name, &why));
        }
        let lacking = dumped.grants.iter().filter(|one| !granted.contains(*one));
        target.outline.settings.extend(lacking.cloned());
        // The same collation may have another name on another system.
        let (now, then) = (&target.server.collation, &dumped.server.collation);
        if now != then {
            say(&format!(
                "warning: {name}: the database has the collation {now}, and the original had {then}"
            ));
        }
        let problems = database.check().await.into_iter().flat_map(|one| one.problems);
        for problem in problems.filter(|problem| problem.refused) {
            say(&format!(
                "warning: {name}: an agent would refuse this database: {problem}"
            ));
        }
        Ok(target)
    }

    /// Returns what the load will need.
    async fn check_empty(&mut self, mut reader: Reader) -> Result<BTreeSet<Need>, Failure> {
        let (dumped, name) = (self.dumped, &self.dumped.name);
        if let Some(found) = reader.any_content().await.map_err(failed)? {
            let why = format!(
                "the database has {found:?}, and a restore never overwrites; give the URL of a new, empty database, or \
                 --loaded {name} if it was loaded from this backup. A coordinator creates tables in its databases, so \
                 start none on them before the restore"
            );
            return Err(unsuitable(name, &why));
        }
        let program = Program::find(Job::Load, Product::of(&dumped.server.product), &dumped.program)?;
        check_server(&dumped.server, &self.server, &program).map_err(|why| unsuitable(name, &why))?;
        let known = reader.known_roles().await.map_err(failed)?;
        let roles = Vec::from_iter(dumped.contents.roles.iter().filter(|role| !known.contains(role)));
        if !roles.is_empty() {
            let why = format!("the server lacks the roles {roles:?}; create them");
            self.missing.push(Missing::prerequisite(name, &why));
        }
        let max_statement = reader.max_statement().await.map_err(failed)?;
        reader.close().await;
        if let Some(max_bytes) = max_statement {
            mysql::read_for_load(self, max_bytes)?;
        } else {
            let (code, options) = ("RESTORE_FAILED", ["--file=-", "--create", "--schema-only"]);
            let running = program.start_on(Label { code, name }, self.open()?, &options)?;
            self.outline = postgres::outline(self, running).await?;
        }
        self.loader = Some(program);
        Ok(self.outline.needs.clone())
    }

    /// Dumps the database, and compares that with the backup. Returns what its objects need to run.
    async fn check_loaded(&mut self, mut reader: Reader, after_ms: u64) -> Result<BTreeSet<Need>, Failure> {
        let (dumped, name) = (self.dumped, &*self.dumped.name);
        let (then, now) = (&dumped.server.product, &self.server.product);
        if then != now {
            let why = format!("the dump needs {then}, and the server is {now}");
            return Err(unsuitable(name, &why));
        }
        let product = Product::of(then);
        let is_signed = product != Product::Postgres && mysql::read_for_comparison(self)?;
        let doubt = match reader.is_copy(self.stamp, (!is_signed).then_some(after_ms)).await {
            Err(snapshot::Error::Database(_, covenant_database::Error::Statement(why))) => Some(why),
            found => (!found.map_err(failed)?).then(|| {
                "it is the original, is part of a site already, or did not get the whole dump".into()
            }),
        };
        if let Some(why) = doubt {
            let why = format!("the database is not a new copy from this backup: {why}");
            return Err(unsuitable(name, &why));
        }
        reader.check_sees_all().await.map_err(failed)?;
        let options = match product {
            Product::Postgres => postgres::dump_options(&mut reader).await?,
            _ => mysql::dump_options(product, dumped.contents.without_history.is_empty()),
        };
        reader.close().await;
        say(&format!("comparing {name} with its dump"));
        let code = "RESTORE_TARGET";
        let dumper = Program::find(Job::Dump, product, &self.server.version)?;
        let running = dumper.start(Label { code, name }, self.database, &options)?;
        let mut copy = if product == Product::Postgres {
            let program = Program::find(Job::Load, product, &dumped.program)?;
            let copy = postgres::outline(self, running).await?;
            let running = program.start_on(Label { code, name }, self.open()?, &["--file=-", "--create"])?;
            self.outline = postgres::outline(self, running).await?;
            copy
        } else {
            mysql::outline_of_copy(self, running).await?
        };
        self.missing.extend(compare(&self.outline, &copy, name));
        copy.needs
            .retain(|need| matches!(need, Need::Definer(_) | Need::RunTriggers(_)));
        copy.needs.insert(Need::ConstraintsEnabled);
        Ok(copy.needs)
    }
}

fn check_server(then: &Server, now: &Server, program: &Program) -> Result<(), String> {
    let product = Product::of(&now.product);
    if then.product != now.product || product.release(&now.version) < product.release(&then.version) {
        return Err(format!(
            "the dump needs {} {} or later, and the server is {} {}",
            then.product, then.version, now.product, now.version
        ));
    }
    if product == Product::Postgres
        && let Some(why) = postgres::obstacle(program, now)
    {
        return Err(why);
    }
    match then.encoding == now.encoding {
        true => Ok(()),
        false => Err(format!(
            "the database has the encoding {}; create it with {}",
            now.encoding, then.encoding
        )),
    }
}
