//! Shifts the wall clock of one process from outside.
//!
//! The preloaded library `clock.c` adds an offset to the server's wall clock, so the product runs unchanged. The
//! library counts the shifted readings, so that a step which the server never saw does not count as a fault. The
//! monotonic clock is not affected. It needs a C compiler and a dynamically linked server.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::{Cmd, Launch, program};

/// Builds the library into this directory.
pub fn build(directory: &Path) -> Result<PathBuf> {
    std::fs::write(directory.join("clock.c"), include_str!("clock.c"))?;
    let compiler = program("cc -shared -fPIC -O2 -o clock.so clock.c -ldl");
    compiler.dir(directory).output()?;
    Ok(directory.join("clock.so"))
}

/// The time on the monotonic clock, which all processes of this machine share.
pub fn now_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
}

/// The clock of one process.
pub struct Clock {
    library: PathBuf,
    path: PathBuf,
    shared: File,
}

impl Clock {
    /// Creates a clock with no offset, shared through the file at `path`.
    pub fn new(library: &Path, path: &Path) -> Result<Self> {
        std::fs::write(path, [0; 16])?;
        Ok(Self {
            library: library.to_path_buf(),
            path: path.to_path_buf(),
            shared: File::options().read(true).write(true).open(path)?,
        })
    }

    /// Makes a server use this clock.
    pub fn governs(&self, launch: Launch) -> Launch {
        launch
            .variable("LD_PRELOAD", self.library.display())
            .variable("CHAOS_CLOCK", self.path.display())
    }

    /// Makes a command use this clock.
    pub fn governs_command(&self, command: Cmd) -> Cmd {
        command
            .env("LD_PRELOAD", &self.library)
            .env("CHAOS_CLOCK", &self.path)
    }

    /// Sets the offset from the true time, in milliseconds.
    pub fn step(&self, offset_ms: i64) -> Result<()> {
        Ok(self.shared.write_all_at(&offset_ms.to_ne_bytes(), 0)?)
    }

    /// How often the process has read a shifted time.
    pub fn told(&self) -> Result<i64> {
        let mut bytes = [0; 8];
        self.shared.read_exact_at(&mut bytes, 8)?;
        Ok(i64::from_ne_bytes(bytes))
    }
}
