//! `covenant saga store` and `definitions`: store a definition at the coordinator, and show the stored ones.

use std::num::NonZeroU32;

use covenant_client::v1::{ListDefinitionsRequest, StoreDefinitionRequest, StoredDefinition};
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};

use super::{SetArgs, file};
use crate::admin::{COMMAND_TIMEOUT, answered, default_actor};
use crate::args::{EndpointArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table, say};
use crate::parse::time_text;
use crate::view::text;

const COLUMNS: &[Column] = &[
    column("NAME", "name"),
    column("VERSION", "version"),
    column("STORED", "stored"),
    column("JSON", "json").wide(),
];

/// A definition's name, and its version or 0.
pub(super) type Label = (String, u32);

pub(super) fn label(text: &str) -> Result<Label, String> {
    let (name, version) = match text.split_once('@') {
        Some((name, version)) => (name, version.parse().ok().map(NonZeroU32::get)),
        None => (text, Some(0)),
    };
    let version = version.filter(|_| !name.is_empty());
    Ok((
        name.into(),
        version.ok_or("give a name, and after @ a version of 1 or more, such as order@3")?,
    ))
}

fn versioned(text: &str) -> Result<Label, String> {
    match label(text)? {
        (_, 0) => Err("give a version too, such as order@1".into()),
        label => Ok(label),
    }
}

#[derive(clap::Args)]
#[command(after_help = "\
The file is checked as by `covenant saga check`, so give an example of each input with --set. The examples are not
stored. A start that names no version takes the highest. It is safe to run the command again.

Exit codes:
  0   it is stored, or was stored already
  1   this version is stored with other content
  2   the file or an argument is wrong
  4   the request was never sent
  6   there is no room for it
  7   UNKNOWN

Example:
  covenant saga store ticket@1 ticket.yaml --set seat=12A --reason 'first version'")]
pub(crate) struct StoreArgs {
    /// The name and the version. A stored version never changes.
    #[arg(value_name = "NAME@VERSION", value_parser = versioned)]
    label: Label,
    /// The definition, in YAML or JSON; - reads stdin.
    file: String,
    #[command(flatten)]
    set: SetArgs,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// The operator's name, which is recorded. Default: USER@HOST.
    #[arg(long, value_name = "NAME", env = "COVENANT_ACTOR")]
    actor: Option<String>,
    /// Has no effect. It is accepted because scripts pass it to every admin command.
    #[arg(long, short = 'y', hide = true)]
    yes: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn store(args: StoreArgs) -> Result<Exit, Failure> {
    let (id, (name, version)) = ("saga-1", args.label);
    let read = file::read(&args.file, &args.set, id)?;
    let wrong = |why: String| Failure::usage("SAGA_FILE", format!("{}: {why}", args.file));
    let (json, example_inputs_json) = (read.to_json().map_err(wrong)?, args.set.to_json().map_err(wrong)?);
    // The coordinator reads JSON, in which a text is never written as a number.
    let way = "put texts that look like numbers in quotation marks, and give every key a value";
    match covenant_http::build_saga(&json, id, &example_inputs_json) {
        Ok(built) if built == read.definition => {}
        Ok(_) => return Err(wrong(format!("it would mean something else as JSON; {way}"))),
        Err(why) => return Err(wrong(format!("as JSON, {why}; {way}"))),
    }
    let request = StoreDefinitionRequest {
        definition: Some(StoredDefinition {
            name,
            version,
            json,
            stored_unix_ms: 0,
        }),
        example_inputs_json,
        actor: args.actor.unwrap_or_else(default_actor),
        reason: args.reason,
    };
    let sagas = args.endpoint.client()?.sagas();
    let look = format!("covenant saga definitions{}", args.endpoint.to_option());
    let stored = answered(&look, sagas.store_definition(&request, COMMAND_TIMEOUT)).await?;
    if stored.known {
        say("this version was stored already");
    }
    let shown = object(&stored.definition.unwrap_or_default()).with("known", stored.known);
    args.output
        .one(&shown, |wide| vec![Table::of(COLUMNS, [&shown], wide)])?;
    Ok(Exit::Done)
}

#[derive(clap::Args)]
pub(crate) struct DefinitionsArgs {
    /// Show only this version, or the highest one. With -o json or -o wide, its content is shown too.
    #[arg(value_name = "NAME[@VERSION]", value_parser = label)]
    label: Option<Label>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn list(args: DefinitionsArgs) -> Result<Exit, Failure> {
    let ((name, version), sagas) = (args.label.unwrap_or_default(), args.endpoint.client()?.sagas());
    let found = sagas
        .definitions(&ListDefinitionsRequest { name, version }, READ_TIMEOUT)
        .await?;
    args.output
        .rows("definitions", COLUMNS, found.iter().map(object), "")
}

fn object(one: &StoredDefinition) -> Object {
    Object::default()
        .with("name", &one.name)
        .with("version", one.version)
        .with("stored", time_text(one.stored_unix_ms))
        .with("json", text(&one.json))
}
