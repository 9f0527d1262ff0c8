//! Finds the password: in the address, in `PGPASSWORD`, in the file that `passfile` or `PGPASSFILE` names, or in `~/.pgpass`.
//!
//! The file is read for every new connection, so a changed password needs no restart. While the file has no password
//! for a login, the last one stays in use.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::os::unix::fs::PermissionsExt;
use std::sync::{Mutex, PoisonError};

use covenant_net::Secret;
use tokio_postgres::Config;
use tokio_postgres::config::Host;

/// Host, port, database and user.
type Login = [String; 4];

/// One entry for each file and login of the process's addresses.
static FROM_FILE: Mutex<BTreeMap<(String, Login), Secret<String>>> = Mutex::new(BTreeMap::new());

/// Puts the password into `config`, and returns advice to show if the server refuses the login.
pub(crate) fn fill_in(config: &mut Config, file: Option<&str>) -> String {
    const OR_FILE: &str = "or keep it in a file that PGPASSFILE names, which can change without a restart";
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    if config.get_password().is_some() {
        return format!("correct the password in the address (write % as %25, @ as %40), {OR_FILE}");
    }
    if let Some(password) = variable("PGPASSWORD") {
        config.password(password);
        return format!("correct the password in PGPASSWORD, {OR_FILE}");
    }
    let path = match file.map_or_else(default_file, |path| Ok(path.to_owned())) {
        Ok(path) => path,
        Err(why) => {
            return format!(
                "give a user that the server lets in; put its password in PGPASSWORD, {OR_FILE}{why}"
            );
        }
    };
    match from_file(&path, login(config)) {
        Ok(password) => {
            config.password(password);
            format!("correct the password in {path}; it is read again for every connection")
        }
        Err(why) if file.is_some() => format!("passfile or PGPASSFILE names {why}"),
        Err(why) => format!("put the password in PGPASSWORD, or in {why}"),
    }
}

/// Like libpq, it ignores a file that other users have any access to. The error is an addition to the advice.
fn default_file() -> Result<String, String> {
    let path = std::env::home_dir().ok_or_else(String::new)?.join(".pgpass");
    let mode = path.metadata().map_err(|_| String::new())?.permissions().mode();
    let path = path.display().to_string();
    match mode & 0o077 {
        0 => Ok(path),
        _ => Err(format!(". {path} is ignored until you run chmod 600 on it")),
    }
}

fn from_file(path: &str, login: Login) -> Result<String, String> {
    const NO_LINE: &str = "no line matches; add HOST:PORT:DATABASE:USER:PASSWORD (* matches all)";
    let mut known = FROM_FILE.lock().unwrap_or_else(PoisonError::into_inner);
    let secret = match known.entry((path.to_owned(), login.clone())) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => {
            let parse = move |text: &str| look_up(text, &login).ok_or_else(|| NO_LINE.to_owned());
            entry.insert(Secret::from_file(path.as_ref(), parse)?)
        }
    };
    Ok(secret.current().to_string())
}

fn login(config: &Config) -> Login {
    let host = match (config.get_hosts().first(), config.get_hostaddrs().first()) {
        (Some(Host::Tcp(name)), _) => name.clone(),
        (Some(Host::Unix(directory)), _) => directory.display().to_string(),
        (None, address) => address.map(ToString::to_string).unwrap_or_default(),
    };
    let port = config.get_ports().first().unwrap_or(&5432).to_string();
    let user = config.get_user().unwrap_or_default();
    [&host, &port, config.get_dbname().unwrap_or(user), user].map(str::to_owned)
}

/// The password of the first matching line, in the format of PostgreSQL's `.pgpass`.
fn look_up(text: &str, wanted: &Login) -> Option<String> {
    text.lines().map(fields).find_map(|fields| {
        // A socket's line may name its directory or `localhost`.
        let is_socket = wanted[0].starts_with('/') && fields[0] == "localhost";
        let mut pairs = fields.iter().zip(wanted).skip(is_socket.into());
        let matches = pairs.all(|(is, want)| is == "*" || is == want);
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
