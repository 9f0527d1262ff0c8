//! Takes the values of a file's inputs from `--set`.

use std::collections::{BTreeMap, BTreeSet};

use covenant_saga::draft::{Declaration, Scope};
use serde::{Deserialize, Deserializer};

use super::payload::{Json, as_written};
use crate::parse::{near_miss, option};

/// The values of a file's inputs.
#[derive(clap::Args)]
pub(crate) struct SetArgs {
    /// The value of an input that the file declares under `inputs`; may be repeated. Give a list or an object as JSON.
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = assignment)]
    values: Vec<(String, String)>,
}

fn assignment(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or("give NAME=VALUE, such as amount=1000")?;
    Ok((name.into(), value.into()))
}

impl SetArgs {
    /// The values as a JSON object of texts. The coordinator converts each to its declared type.
    pub(super) fn to_json(&self) -> Result<String, String> {
        let mut object = serde_json::Map::new();
        for (name, value) in &self.values {
            if object.insert(name.clone(), value.as_str().into()).is_some() {
                return Err(format!("--set gives {name} twice; give one value"));
            }
        }
        Ok(serde_json::Value::Object(object).to_string())
    }

    /// Refuses `--set a=1,b=2` where the names of the inputs are not known.
    pub(super) fn refuse_lists(&self) -> Result<(), String> {
        let is_name =
            |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        for (name, value) in self
            .values
            .iter()
            .filter(|(_, value)| !value.starts_with(['[', '{']))
        {
            let mut others = value
                .split(',')
                .skip(1)
                .filter_map(|rest| Some(rest.split_once('=')?.0));
            if let Some(other) =
                others.find(|other| is_name(other) && self.values.iter().all(|(one, _)| one != other))
            {
                return Err(format!(
                    "--set gives {name} a value that has \",{other}=\" in it; give {other} a --set of its own. If that is \
                     really the value, start the saga from its file"
                ));
            }
        }
        Ok(())
    }

    /// The same values for a command line, each with a space before it.
    pub(crate) fn to_options(&self) -> String {
        let one =
            |(name, value): &(String, String)| format!(" {}", option("--set", &format!("{name}={value}")));
        self.values.iter().map(one).collect()
    }
}

/// The key `inputs`. `None` if the file has no such key.
pub(super) type Inputs = Option<BTreeMap<String, Declaration<Json>>>;

/// Reads `inputs`, which counts even if it is empty.
pub(super) fn declared<'de, D: Deserializer<'de>>(from: D) -> Result<Inputs, D::Error> {
    Inputs::deserialize(from).map(|inputs| Some(inputs.unwrap_or_default()))
}

/// What the placeholders of a file can name. `id` is the name of the id's placeholder, and the id.
pub(super) fn scope(
    inputs: &Inputs,
    source: &str,
    set: &SetArgs,
    id: (&'static str, &str),
    steps: BTreeSet<String>,
    has_http: bool,
) -> Result<Scope, String> {
    let names = || inputs.iter().flat_map(BTreeMap::keys).map(String::as_str);
    let mut given = BTreeMap::new();
    for (name, value) in &set.values {
        if !names().any(|one| one == name) {
            let way = near_miss(name, names()).map_or_else(
                || "declare it under `inputs`".to_owned(),
                |meant| format!("did you mean {meant}?"),
            );
            return Err(format!(
                "--set gives {name:?}, but the file has no such input; {way}"
            ));
        }
        if given.insert(name, value).is_some() {
            return Err(format!("--set gives {name} twice; give one value"));
        }
    }
    // A value may have commas, so `--set a=1,b=2` is taken for a list only if b has no value of its own.
    for other in names().filter(|other| !given.keys().any(|name| name == other)) {
        if let Some((name, _)) = given
            .iter()
            .find(|(_, value)| value.contains(&format!(",{other}=")))
        {
            return Err(format!(
                "--set gives {name} a value that has \",{other}=\" in it; give {other} a --set of its own"
            ));
        }
    }
    let (mut values, mut missing) = (BTreeMap::new(), Vec::new());
    for (name, declared) in inputs.iter().flatten() {
        let default = declared.default.as_ref();
        let default = default.map(|json| as_written(source, name, json)).transpose()?;
        let Some(text) = given.get(name).copied().or(default.as_ref()) else {
            missing.push(format!("--set {name}=VALUE"));
            continue;
        };
        let value = declared.shape.value(text);
        let value = value.map_err(|way| format!("the input {name} is {:?}; {way}", format!("{text:.64}")))?;
        values.insert(name.clone(), value);
    }
    if !missing.is_empty() {
        return Err(format!("an input has no value; give {}", missing.join(" ")));
    }
    // A file without inputs and HTTP steps has no placeholders, so a dollar sign in it stays as it is.
    match inputs.is_some() || has_http {
        true => Scope::new(values, id, steps, advice),
        false => Ok(Scope::default()),
    }
}

fn advice(name: &str, known: &[&str]) -> String {
    match near_miss(name, known.iter().copied()) {
        Some(meant) => format!("did you mean ${meant}?"),
        None => "declare it under `inputs`, or write $$ for a dollar sign".to_owned(),
    }
}
