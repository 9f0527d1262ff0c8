//! Names sled's files, and lists, syncs and removes files with errors that name the path.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::error::Error;

pub(crate) const LOG_FILE: &str = "db";
pub(crate) const BLOBS: &str = "blobs";

pub(crate) fn sync_directory(path: &Path) -> Result<(), Error> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(Error::io("sync directory", path))
}

pub(crate) fn names(path: &Path) -> Result<Vec<String>, Error> {
    fs::read_dir(path)
        .and_then(|entries| {
            entries
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect()
        })
        .map_err(Error::io("list directory", path))
}

pub(crate) fn remove_if_there(
    path: &Path,
    remove: impl FnOnce(&Path) -> io::Result<()>,
) -> Result<(), Error> {
    match remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io("remove", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}
