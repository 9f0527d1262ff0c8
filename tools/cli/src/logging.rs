//! Sets up a server's diagnostic messages on stderr, as text for people or one JSON object per line for programs.
//!
//! `COVENANT_LOG` holds a `tracing` filter (`info`, `debug`, `covenant_coordinator=debug,info`). Client commands have
//! no log.

use std::io::{self, IsTerminal, Write};

use clap::{Args, ValueEnum};
use covenant_kit::secrets;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

use crate::exit::Failure;
use crate::output::printable;

pub(crate) const FILTER_VARIABLE: &str = "COVENANT_LOG";

pub(crate) const DEFAULT_FILTER: &str = "info";

/// How the log is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Lines for people.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Options of the log.
#[derive(Args, Clone, Copy)]
pub(crate) struct LogArgs {
    /// The format of the log on stderr; text by default. COVENANT_LOG sets the level: error, warn, info (the default), debug, or
    /// MODULE=LEVEL,...
    #[arg(long, value_name = "FORMAT", value_enum, env = "COVENANT_LOG_FORMAT")]
    log_format: Option<LogFormat>,
}

/// Reads the variable or, without it, the key `log_level`.
pub(crate) fn filter(level: &str) -> Result<EnvFilter, Failure> {
    let (name, text) = match std::env::var(FILTER_VARIABLE) {
        Ok(text) => (FILTER_VARIABLE, text),
        Err(_) => ("log_level", level.to_owned()),
    };
    EnvFilter::try_new(&text).map_err(|error| {
        let way = "give error, warn, info, debug, or MODULE=LEVEL,...";
        Failure::usage("CONFIG", format!("{name} is '{text}': {error}; {way}"))
    })
}

impl LogArgs {
    pub(crate) fn start(self) -> Result<(), Failure> {
        self.start_over(LogFormat::Text, DEFAULT_FILTER)
    }

    /// The flag and the variables override this format and this level.
    pub(crate) fn start_over(self, format: LogFormat, level: &str) -> Result<(), Failure> {
        let filter = filter(level)?;
        let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(|| MaskedStderr);
        let started = match self.log_format.unwrap_or(format) {
            LogFormat::Text => subscriber
                .with_ansi(colours)
                .fmt_fields(PrintableFields)
                .try_init(),
            LogFormat::Json => subscriber.json().flatten_event(true).try_init(),
        };
        started.map_err(|error| Failure::internal("LOG", format!("the log did not start: {error}")))?;
        if let Some(warning) = secrets::warning() {
            tracing::warn!("{warning}");
        }
        Ok(())
    }
}

/// The message and the fields of a line. They may quote a database's error.
struct PrintableFields;

impl<'a> FormatFields<'a> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&printable(&text))
    }
}

/// Masks secrets, also in the messages of libraries. Each write is one whole message.
struct MaskedStderr;

impl Write for MaskedStderr {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        // Drop the line on a full disk or a closed pipe. The subscriber would report the error with `eprintln!`, which
        // panics then.
        let _ = io::stderr().write_all(secrets::mask(&String::from_utf8_lossy(message)).as_bytes());
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
