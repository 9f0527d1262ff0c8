//! Opens the databases that a command is given.

use std::path::PathBuf;
use std::time::Duration;

use covenant_database::Database;
use covenant_rules::Name;
use covenant_site::databases::Databases;

use crate::exit::Failure;
use crate::settings::{Address, Agents, Process, Settings, addresses, refused};

// The third place in which a command looks for its databases.
#[derive(clap::Args)]
pub(crate) struct FileArgs {
    /// The coordinator's configuration file. Its databases are used if no argument or variable names any. Also
    /// COVENANT_CONFIG.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl FileArgs {
    /// The addresses in the arguments, the variable or the file, and the file's settings for their agents.
    pub(super) fn addresses(
        &self,
        arguments: &[String],
    ) -> Result<(Vec<(String, Address)>, Agents), Failure> {
        let given = addresses(arguments)?;
        // clap would refuse an empty variable, even where no database is needed.
        let variable = std::env::var_os("COVENANT_CONFIG").filter(|path| !path.is_empty());
        match &self.config.clone().or(variable.map(PathBuf::from)) {
            Some(path) if given.is_empty() => {
                let Process {
                    databases, agents, ..
                } = Settings::of_file(path)?.process;
                Ok((databases.into_iter().collect(), agents))
            }
            _ => Ok((given, Agents::default())),
        }
    }

    pub(crate) fn databases(&self, arguments: &[String]) -> Result<Databases, Failure> {
        let all = self.addresses(arguments)?.0.into_iter();
        Ok(Databases(
            all.map(|(name, address)| address.open(&name))
                .collect::<Result<_, _>>()?,
        ))
    }
}

/// Opens a database with these settings for its agent.
pub(super) fn open(name: &str, address: &Address, agents: &Agents) -> Result<(Name, Database), Failure> {
    let (name, database) = address.open(name)?;
    let database = database
        .detecting_deadlocks(agents.deadlock_detection)
        .accepting_attestations(Duration::from_millis(agents.max_attestation_age_ms))
        .checked_while_idle(Duration::from_millis(agents.idle_check_period_ms));
    Ok((name, database.shared_with(agents.shared_with().map_err(refused)?)))
}

/// Opens the databases of a coordinator.
pub(crate) fn open_all(process: &Process) -> Result<Databases, Failure> {
    let all = process.databases.iter();
    let opened = all.map(|(name, address)| open(name, address, &process.agents));
    Ok(Databases(opened.collect::<Result<_, _>>()?))
}
