//! Reads the file that names the HTTP services of sagas.

use std::collections::BTreeMap;
use std::path::Path;

use covenant_base::text_file;
use covenant_coordinator::HttpServices;

use crate::exit::Failure;
use crate::parse::visible;
use crate::settings::refused;

const MAX_FILE_BYTES: usize = 1 << 20;

/// The services in the file; none without a file.
pub(crate) fn read(path: Option<&Path>) -> Result<HttpServices, Failure> {
    let Some(path) = path else {
        return Ok(HttpServices::default());
    };
    let services = text_file::read(path, MAX_FILE_BYTES).and_then(|text| {
        let services: BTreeMap<_, _> = toml::from_str(&text).map_err(|error| explain(&error, &text))?;
        HttpServices::open(services, path.parent().unwrap_or(path))
    });
    services.map_err(|why| refused(format!("--http-services {}: {why}", path.display())))
}

/// Neither the line nor its value is quoted, because it may have a pasted secret.
fn explain(error: &toml::de::Error, text: &str) -> String {
    let before = error.span().and_then(|span| text.get(..span.start));
    let index = before.unwrap_or_default().matches('\n').count();
    let line = text.lines().nth(index).unwrap_or_default().replace('\t', " ");
    let why = match (error.message(), visible(&line)) {
        _ if line.contains('\r') => "the lines end with CR alone; save the file with LF or CRLF".into(),
        _ if line.starts_with("```") => "``` belongs to Markdown; remove this line".into(),
        (_, Err(invisible)) => invisible,
        (why, _) if why.ends_with("expected struct HttpService") => {
            "a key is outside of a service's table".into()
        }
        (why, _) if why.starts_with("invalid type") => {
            let expected = match why.rsplit_once(", expected ").unwrap_or_default().1 {
                "usize" => "a number without quotation marks",
                "a boolean" => "true or false without quotation marks",
                "a sequence" => "a list in [ ]",
                "a map" => "a table in { }",
                _ => "a text in quotation marks",
            };
            format!("the value has the wrong type; give {expected}")
        }
        (why, _) => why.to_owned(),
    };
    format!(
        "line {}: {why}. Each service is a table, such as [payments] with url = \"https://pay.example.com\"",
        index + 1
    )
}
