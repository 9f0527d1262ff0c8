//! Reads where the databases are: from `NAME=URL` arguments, from their variable, or from tables of the configuration.

use covenant_base::text_file;
use covenant_database::{Database, MAX_DATABASES};
use covenant_kit::secrets;
use covenant_rules::Name;
use serde::{Deserialize, Serialize};

use crate::exit::Failure;

/// The variable with the databases, as `NAME=URL` with white space between them. It keeps passwords off the command line.
pub(crate) const VARIABLE: &str = "COVENANT_DATABASES";

const MAX_URL_BYTES: usize = 64 << 10;

/// A table `[databases.NAME]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a table such as [databases.orders], with the key url"
)]
pub(crate) struct Address {
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    url_file: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password_file: Option<String>,
}

fn wrong(why: String) -> Failure {
    Failure::usage("DATABASE_URL", why)
}

fn checked_name(name: &str) -> Result<Name, String> {
    Name::new(name).map_err(|why| format!("the database name {name:?} cannot be used: {why}"))
}

impl Address {
    pub(super) fn validate(&self, name: &str) -> Result<Name, String> {
        match self.url.is_some() == self.url_file.is_some() {
            true => Err(format!("databases.{name} needs either url or url_file")),
            false => checked_name(name),
        }
    }

    /// Hides a text that is no URL, because its password cannot be found.
    pub(super) fn mask(&mut self) {
        if let Some(url) = self.url.as_mut().filter(|url| !url.contains("://")) {
            secrets::MASK.clone_into(url);
        }
        self.password_file.iter_mut().for_each(super::mask_if_typed);
    }

    /// What is unusual about its password's file. A server would only say that the login is wrong.
    pub(crate) fn oddity(&self) -> Option<String> {
        let path = self.password_file.as_ref()?;
        let text = text_file::read(path.as_ref(), MAX_URL_BYTES).ok()?;
        match text.lines().next().unwrap_or_default() {
            "" => Some(format!("the first line of {path} is empty")),
            line if line != line.trim() => {
                Some(format!("the password in {path} begins or ends with a space"))
            }
            _ => None,
        }
    }

    /// Reads its files, and does not connect.
    pub(crate) fn open(&self, name: &str) -> Result<(Name, Database), Failure> {
        let (checked, unusable) = (self.validate(name).map_err(wrong)?, |why| {
            wrong(format!("database {name}: {why}"))
        });
        let url = match &self.url_file {
            Some(path) => text_file::read(path.as_ref(), MAX_URL_BYTES)
                .map(|text| text.trim().to_owned())
                .map_err(|why| unusable(format!("url_file {path}: {why}")))?,
            None => self.url.clone().unwrap_or_default(),
        };
        secrets::hide(&url);
        let database = match &self.password_file {
            Some(path) => Database::with_password_file(&url, path),
            None => Database::new(&url),
        };
        Ok((checked, database.map_err(|why| unusable(why.to_string()))?))
    }
}

pub(crate) fn check_count(count: usize) -> Result<(), String> {
    (count <= MAX_DATABASES).ok_or_else(|| {
        format!("{count} databases are named, and a coordinator takes at most {MAX_DATABASES}; give the others a coordinator of their own")
    })
}

/// Reads the arguments or, without any, the variable.
pub(crate) fn addresses(arguments: &[String]) -> Result<Vec<(String, Address)>, Failure> {
    given(arguments, &std::env::var(VARIABLE).unwrap_or_default())
}

pub(super) fn given(arguments: &[String], variable: &str) -> Result<Vec<(String, Address)>, Failure> {
    let pairs = match arguments {
        [] => Vec::from_iter(variable.split_whitespace()),
        _ => arguments.iter().map(String::as_str).collect(),
    };
    pairs.iter().for_each(|pair| secrets::hide(pair));
    let mut all = Vec::<(String, Address)>::new();
    for (at, pair) in pairs.into_iter().enumerate() {
        // The pair is not quoted, because a password in a malformed one could not be masked.
        let Some((name, url)) = pair
            .split_once('=')
            .filter(|(name, _)| !name.contains(['/', ':', '@']))
        else {
            let form = "give NAME=URL, such as orders=postgres://USER@HOST/DATABASE";
            return Err(wrong(format!("database number {} has no name; {form}", at + 1)));
        };
        checked_name(name).map_err(wrong)?;
        if all.iter().any(|(other, _)| other == name) {
            return Err(wrong(format!(
                "two databases have the name {name}; give each its own"
            )));
        }
        // A URL may have commas, but none that another NAME=URL follows.
        let is_pair = |rest: &str| rest.split_once('=').is_some_and(|(_, url)| url.contains("://"));
        if url.split([',', ';']).skip(1).any(is_pair) {
            return Err(wrong(format!(
                "another database follows the URL of {name}; give each as an argument of its own, or put white space between them in {VARIABLE}"
            )));
        }
        let url = Some(url.to_owned());
        let address = Address {
            url,
            ..Address::default()
        };
        all.push((name.to_owned(), address));
    }
    Ok(all)
}
