//! The defaults of the exporter's settings, and the check of a collector's address.

use std::time::Duration;

use http::Uri;

/// The default maximum of queued spans, which take a few MiB.
pub const MAX_QUEUED: usize = 8_192;

/// The default maximum of spans in one batch.
pub const MAX_BATCH: usize = 512;

/// The default maximum time that a span waits for its batch to fill.
pub const PERIOD: Duration = Duration::from_millis(500);

/// The value that turns exporting off, given in place of a collector's address.
pub const OFF: &str = "off";

/// Whether the text is a valid `http://` or `https://` URL for a collector.
#[must_use]
pub fn is_endpoint(text: &str) -> bool {
    matches!(text.split_once("://"), Some(("http" | "https", _))) && text.parse::<Uri>().is_ok()
}
