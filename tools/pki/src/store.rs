//! Keeps the authority's record on disk, and writes all other files from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use covenant_base::text_file;
use covenant_net::Role;
use serde::{Deserialize, Serialize};

use crate::signing::{Secret, Signer};
use crate::{DAY, Error, Issued, invalid, now};

const AUTHORITY: &str = "authority";
const RECORD: &str = "record.json";

const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// Marks the lines of `access` that come from the record.
const COMMENT: &str = "# pki:";

const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) signer: Signer,
    /// The previous authority, during a rotation.
    pub(crate) old: Option<Signer>,
    /// Oldest first. Nothing is removed, so a wrong clock cannot lose a revocation.
    pub(crate) issued: Vec<Issued>,
    /// Secrets by serial number, kept until they have been written to their directories.
    undelivered: BTreeMap<String, Secret>,
}

impl Record {
    pub(crate) fn signers(&self) -> impl Iterator<Item = &Signer> {
        std::iter::once(&self.signer).chain(&self.old)
    }

    pub(crate) fn issue(&mut self, mut new: Issued) -> Result<Issued, Error> {
        let secret = self.signer.sign(&mut new)?;
        for old in &mut self.issued {
            old.replaced |= old.dir == new.dir && (old.token == new.token || old.revoked || old.is_expired());
        }
        self.undelivered.insert(new.serial.clone(), secret);
        self.issued.push(new.clone());
        Ok(new)
    }

    /// Every certificate and token of this identity; an error if there is none.
    pub(crate) fn of(&mut self, role: Role, name: &str) -> Result<impl Iterator<Item = &mut Issued>, Error> {
        if !self.issued.iter().any(|one| one.is_for(role, name)) {
            let why = format!("nothing was issued to {role} {name}: see `covenant pki list`");
            return Err(Error::NotFound(why));
        }
        Ok(self.issued.iter_mut().filter(move |one| one.is_for(role, name)))
    }

    fn save(&self, root: &Path) -> Result<(), Error> {
        let text = serde_json::to_string_pretty(self).map_err(invalid)?;
        write(&root.join(AUTHORITY), &[(RECORD, &text, PRIVATE)])
    }

    /// The file `access`, with the lines that were added to `before` by hand.
    fn access(&self, before: &str) -> Result<String, Error> {
        let mut text =
            format!("{COMMENT} add your own lines only to the original, beside the directory `authority`\n");
        // Keep entries for a day after their expiry, for servers whose clocks are behind.
        for one in self
            .issued
            .iter()
            .filter(|one| one.not_after > now() - DAY as i64)
        {
            let Issued {
                serial, role, name, ..
            } = one;
            let expires = jiff::Timestamp::from_second(one.not_after).map_err(invalid)?;
            let admit = |(role, name)| format!("token {serial} {role} {name} {expires} {COMMENT} issued\n");
            match (one.token, one.revoked) {
                (true, false) => text.extend(one.identities().map(admit)),
                (false, true) => text += &format!("revoked {serial} {COMMENT} {role} {name}\n"),
                (true, true) | (false, false) => {}
            }
        }
        let kept = before.lines().filter(|line| !line.contains(COMMENT));
        text.extend(kept.flat_map(|line| [line, "\n"]));
        Ok(text)
    }

    /// Writes all files. Errors in identities' directories are only collected, so that none blocks a revocation.
    fn publish(&mut self, root: &Path) -> Result<Vec<Error>, Error> {
        let path = root.join("access");
        let access = match fs::read(&path).and_then(|bytes| {
            Ok(text_file::decode(&bytes)
                .map_err(std::io::Error::other)?
                .into_owned())
        }) {
            Err(error) if error.kind() == ErrorKind::NotFound => self.access("")?,
            before => self.access(&before.map_err(at(&path))?)?,
        };
        let trusted: String = self.signers().map(|one| one.certificate.as_str()).collect();
        let shared = [("ca.crt", &*trusted, PUBLIC), ("access", &*access, PUBLIC)];
        write(root, &shared)?;
        // Update `access` everywhere before delivering a token. Skip directories that were moved away.
        let directories: BTreeSet<_> = self.issued.iter().map(|one| &one.dir).collect();
        let present = directories.into_iter().filter(|dir| dir.is_dir());
        let mut failed = Vec::from_iter(present.filter_map(|dir| write(dir, &shared).err()));
        let current = || self.issued.iter().filter(|one| one.is_current());
        let deliver = |dir: &PathBuf, secret: &Secret| {
            make_private(dir).map_err(at(dir))?;
            // A revoked token must not stay beside a new certificate, nor the other way round.
            for (file, token) in [("token", true), ("tls.crt", false), ("tls.key", false)] {
                if !current().any(|one| one.dir == *dir && one.token == token) {
                    remove(&dir.join(file)).map_err(at(dir))?;
                }
            }
            let own: &[(&str, &str, u32)] = match secret {
                Secret::Token(token) => &[("token", token, PRIVATE)],
                Secret::Key { key, certificate } => {
                    &[("tls.key", key, PRIVATE), ("tls.crt", certificate, PUBLIC)]
                }
            };
            write(dir, &[&shared, own].concat())
        };
        self.undelivered.retain(|serial, secret| {
            let holder = current().find(|one| one.serial == *serial);
            let delivered = holder.map_or(Ok(()), |one| deliver(&one.dir, secret));
            delivered.map_err(|error| failed.push(error)).is_err()
        });
        self.save(root).map(|()| failed)
    }
}

pub(crate) fn directory(root: &Path, role: impl Display, name: &str) -> PathBuf {
    root.join(format!("{role}-{name}"))
}

pub(crate) fn exists(root: &Path) -> Result<bool, Error> {
    let path = root.join(AUTHORITY).join(RECORD);
    path.try_exists().map_err(at(&path))
}

/// Writes the first record, unless there is one.
pub(crate) fn create(root: &Path) -> Result<(), Error> {
    if root.join("ca.crt").exists() && !exists(root)? {
        return Err(Error::WrongState(format!(
            "{} has a ca.crt but no {AUTHORITY}/{RECORD}: restore that from a backup, or give an empty --dir",
            root.display()
        )));
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(root)
        .map_err(at(root))?;
    make_private(&root.join(AUTHORITY)).map_err(at(root))?;
    let _lock = lock(root)?;
    if exists(root)? {
        return Ok(());
    }
    // Ignore an error: this user may not be allowed to read the parent.
    let _ = sync(&root.join(".."));
    let record = Record {
        signer: Signer::new()?,
        old: None,
        issued: Vec::new(),
        undelivered: BTreeMap::new(),
    };
    record.save(root)
}

/// Changes the record under the lock, commits it, and brings all files up to date.
pub(crate) fn change<T>(
    root: &Path,
    change: impl FnOnce(&mut Record) -> Result<T, Error>,
) -> Result<T, Error> {
    let _lock = lock(root)?;
    let path = root.join(AUTHORITY).join(RECORD);
    let bytes = fs::read(&path).map_err(at(&path))?;
    let mut record: Record = serde_json::from_slice(&bytes).map_err(|error| {
        // The error's own text might quote a key.
        let (path, line) = (path.display(), error.line());
        Error::WrongState(format!(
            "{path} is corrupt at line {line}: restore it from a backup"
        ))
    })?;
    for one in &mut record.issued {
        one.dir = directory(root, &one.role, &one.name);
    }
    // Completes a command that was killed.
    record.publish(root)?;
    let result = change(&mut record)?;
    record.save(root)?;
    let failed = record.publish(root)?;
    if failed.is_empty() {
        Ok(result)
    } else {
        Err(Error::Incomplete(failed))
    }
}

fn lock(root: &Path) -> Result<File, Error> {
    let (path, began) = (root.join(AUTHORITY), Instant::now());
    let file = File::open(&path).map_err(at(&path))?;
    while began.elapsed() < LOCK_TIMEOUT {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(10)),
            Err(TryLockError::Error(error)) => return Err(Error::File(path, error)),
        }
    }
    let why = format!("another command has held the lock for {LOCK_TIMEOUT:?}");
    Err(Error::File(path, std::io::Error::other(why)))
}

/// Replaces those of the files (name, text, mode) that differ. The renames come last, so a key and its certificate change
/// almost at once.
fn write(dir: &Path, files: &[(&str, &str, u32)]) -> Result<(), Error> {
    let mut staged = Vec::new();
    for &(name, text, mode) in files {
        let (path, new) = (dir.join(name), dir.join(format!(".{name}.new")));
        if fs::read(&path).is_ok_and(|old| old == text.as_bytes()) {
            continue;
        }
        let stage = || {
            remove(&new)?;
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&new)?;
            // If root renews a service's directory, the service must still read it. For other users chown may fail.
            let owner = fs::metadata(dir)?;
            let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        stage().map_err(at(&path))?;
        staged.push((new, path));
    }
    for (new, path) in &staged {
        fs::rename(new, path).map_err(at(path))?;
    }
    if staged.is_empty() {
        Ok(())
    } else {
        sync(dir).map_err(at(dir))
    }
}

fn make_private(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o700))?;
    sync(&dir.join(".."))
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::File(path.to_owned(), error)
}
