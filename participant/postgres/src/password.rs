//! Finds the password: in the address, in `PGPASSWORD`, or in the file that `PGPASSFILE` names.
//!
//! The file is read for every new connection, so a changed password needs no restart.

use tokio_postgres::Config;
use tokio_postgres::config::Host;

/// Puts the password into `config`, and returns advice to show if the server refuses the login.
pub(crate) fn fill_in(config: &mut Config) -> String {
    const OR_FILE: &str = "or keep it in a file that PGPASSFILE names, which can change without a restart";
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    if config.get_password().is_some() {
        return format!("correct the password in the address (write % as %25, @ as %40), {OR_FILE}");
    }
    if let Some(password) = variable("PGPASSWORD") {
        config.password(password);
        return format!("correct the password in PGPASSWORD, {OR_FILE}");
    }
    let Some(path) = variable("PGPASSFILE") else {
        return format!("give a user that the server lets in; put its password in PGPASSWORD, {OR_FILE}");
    };
    match std::fs::read_to_string(&path).map(|text| look_up(&text, config)) {
        Ok(Some(password)) => {
            config.password(password);
            format!("correct the password in {path}; it is read again for every connection")
        }
        Ok(None) => {
            format!("no line of {path} matches; add HOST:PORT:DATABASE:USER:PASSWORD (* matches all)")
        }
        Err(error) => format!("PGPASSFILE names {path}, which must be a readable file in UTF-8: {error}"),
    }
}

/// The password of the first matching line, in the format of PostgreSQL's `.pgpass`.
fn look_up(text: &str, config: &Config) -> Option<String> {
    let host = match config.get_hosts().first() {
        Some(Host::Tcp(name)) => name,
        Some(Host::Unix(_)) | None => "localhost",
    };
    let port = config.get_ports().first().unwrap_or(&5432).to_string();
    let user = config.get_user().unwrap_or_default();
    let wanted = [host, &port, config.get_dbname().unwrap_or(user), user];
    let lines = text.trim_start_matches('\u{feff}').lines();
    lines.map(fields).find_map(|fields| {
        let matches = fields
            .iter()
            .zip(wanted)
            .all(|(is, want)| is == "*" || is == want);
        (matches && fields.len() > wanted.len()).then(|| fields[wanted.len()..].join(":"))
    })
}

/// Splits a line at `:`; a backslash escapes the next character.
fn fields(line: &str) -> Vec<String> {
    let (mut fields, mut field, mut chars) = (Vec::new(), String::new(), line.chars());
    while let Some(next) = chars.next() {
        match next {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(chars.next().unwrap_or(next)),
            _ => field.push(next),
        }
    }
    fields.push(field);
    fields
}
