//! Compiles the library that records file operations, and preloads it into servers.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use tempfile::TempDir;

use super::events::{self, Event};
use crate::chaos::orders::ESCROW;
use covenant_tests::binary::{repository, scratch};
use covenant_tests::cluster::Plan;
use covenant_tests::program;
use covenant_tests::server::Server;
use covenant_tests::wait::wait_until;

/// The longest wait for a file change in progress to finish.
const GATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether fdatasync has any effect in the recording.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fdatasync {
    /// Every fdatasync is recorded.
    Works,
    /// No fdatasync is recorded, as if it reported success and did nothing.
    Lies,
}

/// The compiled shim, and the directory of what it records.
pub struct Shim {
    library: PathBuf,
    directory: TempDir,
}

impl Shim {
    /// Compiles the shim into a new temporary directory.
    pub fn compile() -> Result<Self> {
        let directory = scratch()?;
        let library = directory.path().join("shim.so");
        let gcc = program("gcc -Wall -Wextra -Werror -fPIC -shared -pthread tests/soak/src/power/shim.c -o");
        gcc.arg(&library).dir(repository()).output()?;
        fs::create_dir(directory.path().join("traces"))?;
        Ok(Self { library, directory })
    }

    /// The directory of the traces.
    pub fn traces(&self) -> PathBuf {
        self.directory.path().join("traces")
    }

    /// The directory with the library and everything recorded.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Keeps the directory instead of deleting it, and returns its path.
    pub fn keep(self) -> PathBuf {
        self.directory.keep()
    }

    fn gate(&self, data_dir: &Path) -> PathBuf {
        let name = data_dir.file_name().unwrap_or_default().to_string_lossy();
        self.directory.path().join(format!("gate-{name}"))
    }

    /// The environment of a process whose data directory is below `root`.
    pub fn variables(
        &self,
        root: &Path,
        data_dir: &Path,
        fdatasync: Fdatasync,
    ) -> Result<Vec<(&str, String)>> {
        let gate = self.gate(data_dir);
        fs::write(&gate, [0, 0])?;
        let text = |path: &Path| path.display().to_string();
        let mut variables = vec![
            ("LD_PRELOAD", text(&self.library)),
            ("POWER_ROOT", text(root)),
            ("POWER_TRACE", text(&self.traces())),
            ("POWER_GATE", text(&gate)),
        ];
        if fdatasync == Fdatasync::Lies {
            variables.push(("POWER_LIE", "1".to_owned()));
        }
        Ok(variables)
    }

    /// A cluster under the shim, and its root. It writes checkpoints so often that many fall into a short run.
    pub fn cluster(&self, fdatasync: Fdatasync) -> Result<(Plan, PathBuf)> {
        let mut plan = Plan::new()?;
        plan.ledger_b = plan.ledger_b.open(&format!("{ESCROW}=0:THB"));
        let root = plan.directory().canonicalize()?;
        for launch in [&mut plan.coordinator, &mut plan.ledger_a, &mut plan.ledger_b] {
            *launch = launch.clone().checkpoint_after(200);
            for (name, value) in self.variables(&root, launch.data_dir(), fdatasync)? {
                *launch = launch.clone().variable(name, value);
            }
        }
        Ok((plan, root))
    }

    /// Kills a server between two changes of its files, so that its trace says exactly what was done.
    pub async fn kill(&self, server: &mut Server) -> Result<()> {
        let path = self.gate(server.launch().data_dir());
        let gate = fs::OpenOptions::new().read(true).write(true).open(&path)?;
        gate.write_all_at(&[1], 0)?;
        wait_until("a change of a file to end", GATE_TIMEOUT, async || {
            let mut under_way = [0];
            gate.read_exact_at(&mut under_way, 1)?;
            ensure!(under_way == [0], "it is under way");
            Ok(())
        })
        .await?;
        server.kill()?;
        gate.write_all_at(&[0, 0], 0)?;
        Ok(())
    }

    /// Everything that was recorded so far.
    pub fn events(&self, root: &Path) -> Result<Vec<Event>> {
        events::read(&self.traces(), root)
    }
}
