//! Splits an address into its settings as libpq does. It is a URL, or a list such as `host=a dbname=b`.

use percent_encoding::percent_decode_str;

use crate::Error;

/// The settings in the order in which they are written. A later one replaces an earlier one with the same name.
pub(crate) fn settings(address: &str) -> Result<Vec<(String, String)>, Error> {
    match address.split_once("://") {
        Some(("postgres" | "postgresql", rest)) => of_url(rest),
        _ => of_list(address),
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into()
}

/// The driver's own error, which quotes nothing. The text may be part of a password.
fn malformed() -> Error {
    let parsed = "?".parse::<tokio_postgres::Config>();
    parsed.err().map_or(Error::UnescapedPassword, Error::Address)
}

fn of_url(text: &str) -> Result<Vec<(String, String)>, Error> {
    let (login, rest) = split_login(text)?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, database) = rest.split_once('/').unwrap_or((rest, ""));
    // The password ends at the first '@'. The rest of it must reach neither DNS nor a message.
    let is_rest = |text: &str| text.contains(['/', ':']);
    let is_in_database = database.split_once('@').is_some_and(|(_, rest)| is_rest(rest));
    let is_in_name = |one: &str| one.split('=').next().is_some_and(|name| name.contains('@'));
    if servers.contains('@') || is_in_database || query.split('&').any(is_in_name) {
        return Err(Error::UnescapedPassword);
    }
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) = servers.split(',').map(host_and_port).unzip();
    let parts = [
        ("user", user),
        ("password", password),
        ("host", &hosts.join(",")),
        ("port", &ports.join(",")),
        ("dbname", database),
    ];
    let given = parts.into_iter().filter(|(_, value)| !value.is_empty());
    let mut all = Vec::from_iter(given.map(|(name, value)| (name.to_owned(), decode(value))));
    for parameter in query.split_terminator('&') {
        let (name, value) = parameter.split_once('=').ok_or_else(malformed)?;
        all.push((decode(name), decode(value)));
    }
    Ok(all)
}

/// libpq looks for the '@' only before the first '/'. A password with a '/' is accepted too, if libpq would refuse its
/// beginning as a port.
fn split_login(text: &str) -> Result<(&str, &str), Error> {
    let Some((login, rest)) = text.split_once('@') else {
        return Ok(("", text));
    };
    let Some((servers, path)) = login.split_once('/') else {
        return Ok((login, rest));
    };
    let servers = servers.split('?').next().unwrap_or_default();
    let ports = String::from_iter(servers.split(',').map(|one| host_and_port(one).1));
    match (
        ports.bytes().all(|byte| byte.is_ascii_digit()),
        path.contains('?'),
    ) {
        (false, _) => Ok((login, rest)),
        // This is either a database with an '@' or a password with a '/', and the two name different servers.
        (true, false) if servers.contains(':') && !login.contains('?') => Err(Error::Unsupported(
            "an '@' follows a '/'; write / in a password as %2F, and @ in a database's name as %40".into(),
        )),
        (true, _) => Ok(("", text)),
    }
}

fn host_and_port(server: &str) -> (&str, &str) {
    match server.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((ipv6, port)) => (ipv6, port.strip_prefix(':').unwrap_or(port)),
        None => server.split_once(':').unwrap_or((server, "")),
    }
}

fn of_list(mut rest: &str) -> Result<Vec<(String, String)>, Error> {
    let mut all = Vec::new();
    while !rest.trim().is_empty() {
        let (name, text) = rest.split_once('=').ok_or_else(malformed)?;
        let (value, after) = first_value(text).ok_or_else(malformed)?;
        all.push((name.trim().to_owned(), value));
        rest = after;
    }
    Ok(all)
}

/// The value at the start of `text`, and what follows it. `None` if a quote is left open.
fn first_value(text: &str) -> Option<(String, &str)> {
    let quoted = text.trim_start().strip_prefix('\'');
    let (mut value, mut chars) = (String::new(), quoted.unwrap_or(text.trim_start()).chars());
    loop {
        match (chars.next(), quoted) {
            (Some('\\'), _) => value.extend(chars.next()),
            (Some('\''), Some(_)) => break,
            (next, None) if next.is_none_or(char::is_whitespace) => break,
            (next, _) => value.push(next?),
        }
    }
    Some((value, chars.as_str()))
}

/// Writes settings as a list for the driver, which refuses an unknown one by its name.
pub(crate) fn for_driver<'a>(settings: impl Iterator<Item = (&'a str, &'a str)>) -> Result<String, Error> {
    let write = |(name, value): (&str, &str)| {
        let is_name = !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        let value = value.replace('\\', r"\\").replace('\'', r"\'");
        is_name
            .then(|| format!("{name}='{value}' "))
            .ok_or_else(malformed)
    };
    settings.map(write).collect()
}
