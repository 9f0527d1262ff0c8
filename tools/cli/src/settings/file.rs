//! Reads the configuration file. An error quotes no secret.

use std::path::Path;

use covenant_base::text_file;
use covenant_coordinator::Config;
use covenant_kit::secrets;
use serde::Deserialize;
use toml::de::{DeTable, Deserializer};

use super::process::Process;
use super::{HOST, Settings, group, leaves, refused, stored_name};
use crate::exit::Failure;

const MAX_FILE_BYTES: usize = 1 << 20;

/// The start of an invalid line, safe to quote. A line that sets no known key may be a pasted secret, so it is masked.
fn quotable(line: &str) -> String {
    let name = line.split('=').next().unwrap_or_default().trim();
    let keys = Settings::default().values().unwrap_or_default();
    let is_ours = name.starts_with('[') || keys.iter().any(|(key, _)| key.rsplit('.').next() == Some(name));
    secrets::hide(line);
    let shown = |c: char| {
        if is_ours || !(c.is_alphanumeric() || c.is_ascii_graphic()) {
            c
        } else {
            '*'
        }
    };
    secrets::mask(line).chars().map(shown).take(80).collect()
}

impl Settings {
    pub(super) fn read_file(&mut self, path: &Path) -> Result<(), Failure> {
        let file = format!("file {}", path.display());
        let text = text_file::read(path, MAX_FILE_BYTES)
            .map_err(|why| refused(format!("the configuration {file}: {why}")))?;
        let invalid = |error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let number = before.unwrap_or_default().matches('\n').count();
            // Escaped, so that an invisible character shows.
            let line = quotable(text.lines().nth(number).unwrap_or_default());
            refused(format!(
                "the configuration {file}, line {} ({line:?}): {}",
                number + 1,
                Process::explain(error.message())
            ))
        };
        for (key, value) in leaves(toml::from_str(&text).map_err(invalid)?, "") {
            secrets::hide(value.as_str().unwrap_or_default());
            self.origins
                .insert(group(&stored_name(&key)).to_owned(), file.clone());
        }
        // Both halves keep their positions in the text, for the messages.
        let mut halves = [
            DeTable::parse(&text).map_err(invalid)?,
            DeTable::parse(&text).map_err(invalid)?,
        ];
        for (half, is_process) in halves.iter_mut().zip([false, true]) {
            let all = std::mem::take(half.get_mut()).into_iter();
            *half.get_mut() = all
                .filter(|(key, _)| Process::has(key.get_ref()) == is_process)
                .collect();
        }
        let [config, process] = halves.map(Deserializer::from);
        self.config = Config::deserialize(config).map_err(invalid)?;
        self.process = Process::deserialize(process).map_err(invalid)?;
        if !text.contains(HOST) {
            return Ok(());
        }
        let host =
            whoami::hostname().map_err(|why| refused(format!("{HOST} in the {file} is not known: {why}")))?;
        self.change_texts(&|text| text.replace(HOST, &host))
    }
}
