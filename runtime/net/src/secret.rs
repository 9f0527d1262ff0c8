//! Holds a password or a key from a file, and follows the file's changes without a restart.
//!
//! The file is read at each use, so there is no task and no delay. While it is missing, empty or invalid, as it is during
//! a rewrite, the last good value stays in use. Certificates and tokens are followed by [`Credentials`](crate::Credentials),
//! because a change in those must also cut connections.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::limits::MAX_FILE_BYTES;
use crate::lock;

type Parse<T> = Box<dyn Fn(&str) -> Result<T, String> + Send + Sync>;

/// A value that is fixed, or parsed from a file that may change.
pub struct Secret<T> {
    file: Option<(PathBuf, Parse<T>)>,
    /// The result of the last read, and the last good value.
    last: Mutex<(Result<String, String>, Arc<T>)>,
}

impl<T> Secret<T> {
    /// A value that never changes.
    pub fn fixed(value: T) -> Self {
        Self {
            file: None,
            last: Mutex::new((Ok(String::new()), Arc::new(value))),
        }
    }

    /// Reads a file. `parse` gets its text without a byte order mark; its error is logged, so it must not quote the text.
    ///
    /// # Errors
    /// The path, and why the file cannot be used now.
    pub fn from_file(
        path: &Path,
        parse: impl Fn(&str) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        let bad = |why| format!("{}: {why}", path.display());
        if may_be_the_secret(path) {
            let directory = path.parent().filter(|directory| directory.is_dir());
            return Err(format!(
                "{}: there is no such file; give the path of a file with the secret, not the secret itself",
                directory.unwrap_or(Path::new("")).join("***").display()
            ));
        }
        let text = read(path).map_err(bad)?;
        let value = parse(&text).map_err(bad)?;
        Ok(Self {
            // A pipe gives its text only once, and opening it again may block.
            file: path.is_file().then(|| (path.to_owned(), Box::new(parse) as _)),
            last: Mutex::new((Ok(text), Arc::new(value))),
        })
    }

    /// The newest good value. Each change of the file is logged once.
    pub fn current(&self) -> Arc<T> {
        let (seen, value) = &mut *lock(&self.last);
        if let Some((path, parse)) = &self.file
            && let text = read(path)
            && text != *seen
        {
            *seen = text.clone();
            let parsed = text.and_then(|text| match text.trim() {
                "" => Err("it is empty".to_owned()),
                _ => parse(&text),
            });
            match parsed {
                Ok(new) => {
                    tracing::info!("read {} again", path.display());
                    *value = Arc::new(new);
                }
                Err(why) => tracing::warn!("{}: {why}. The last valid version stays in use", path.display()),
            }
        }
        Arc::clone(value)
    }
}

impl Secret<String> {
    /// Reads a password from the first line of a file.
    ///
    /// # Errors
    /// As [`Secret::from_file`].
    pub fn from_first_line(path: &Path) -> Result<Self, String> {
        Self::from_file(path, |text| {
            Ok(text.lines().next().unwrap_or_default().to_owned())
        })
    }
}

/// Whether a path must not be shown, because people paste the secret itself in the place of its file.
#[must_use]
pub fn may_be_the_secret(path: &Path) -> bool {
    const OF_FILES: [&str; 7] = ["key", "pass", "password", "properties", "secret", "token", "txt"];
    let is_of_file = path
        .extension()
        .is_some_and(|end| OF_FILES.iter().any(|known| end == *known));
    // A typed secret may have been put behind a directory, but then that one exists.
    let lacks_directory = path.is_absolute() && !path.parent().is_some_and(Path::is_dir);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    !path.exists() && (looks_random(&name) || !(is_of_file || lacks_directory))
}

/// Whether a name has a longer run of letters and digits than words have, with a digit or a capital in it.
fn looks_random(name: &str) -> bool {
    let mut runs = name.split(|c: char| !c.is_ascii_alphanumeric());
    runs.any(|run| run.len() >= 12 && run.bytes().any(|c| !c.is_ascii_lowercase()))
}

fn read(path: &Path) -> Result<String, String> {
    covenant_base::text_file::read(path, MAX_FILE_BYTES)
}
