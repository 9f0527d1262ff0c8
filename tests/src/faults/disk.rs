//! Gives one data directory a small file system that a test can fill up.
//!
//! It is an ext4 image on a loop device: the journal refuses in-memory file systems, and a file size limit would kill
//! the process with a signal instead of failing its write. Mounting needs root. The mounts are in a private mount
//! namespace ([`super::private::enter`]), so they vanish however the process ends.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use crate::program;

/// The size of one file system, in bytes. The image is sparse.
pub const DISK_BYTES: u64 = 1 << 30;

/// The largest allocation used to fill a disk. The smallest is one block.
const LARGEST_PIECE_BYTES: u64 = 64 << 20;
const BLOCK_BYTES: u64 = 4_096;

/// One file system.
pub struct Disk {
    mounted: PathBuf,
}

impl Disk {
    /// Creates `NAME.img` in `directory` and mounts it on `NAME.disk` next to it.
    pub fn mount(directory: &Path, name: &str) -> Result<Self> {
        let [image, mounted] = ["img", "disk"].map(|end| directory.join(format!("{name}.{end}")));
        File::create(&image)?.set_len(DISK_BYTES)?;
        std::fs::create_dir(&mounted)?;
        program("mkfs.ext4 -q -F -m 0").arg(&image).output()?;
        let mount = program("mount -o loop").args([&image, &mounted]);
        mount.output().context("a full disk needs loop devices")?;
        Ok(Self { mounted })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mounted
    }

    /// Fills it up: no file on it can grow by a block.
    pub fn fill(&self) -> Result<()> {
        let ballast = File::create(self.ballast())?;
        let (mut at, mut piece) = (0, LARGEST_PIECE_BYTES);
        while piece >= BLOCK_BYTES {
            match rustix::fs::fallocate(&ballast, FallocateFlags::empty(), at, piece) {
                Ok(()) => at += piece,
                Err(Errno::NOSPC) => piece /= 2,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error).context("filling a disk"),
            }
        }
        Ok(())
    }

    /// Fills the disk until only `bytes` are free.
    pub fn fill_but(&self, bytes: u64) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.mounted)?;
        let taken = (disk.f_bavail * disk.f_frsize).saturating_sub(bytes);
        let ballast = File::create(self.ballast())?;
        rustix::fs::fallocate(&ballast, FallocateFlags::empty(), 0, taken).context("filling a disk")
    }

    /// Makes room again.
    pub fn free(&self) -> Result<()> {
        match std::fs::remove_file(self.ballast()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context("freeing a disk"),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn ballast(&self) -> PathBuf {
        self.mounted.join("ballast")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // If this fails, the mount vanishes with the mount namespace.
        let _ = program("umount --lazy").arg(&self.mounted).output();
    }
}
