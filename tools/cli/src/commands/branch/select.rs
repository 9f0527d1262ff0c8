//! Selects a participant's branches by a list of names or by a filter.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use covenant_base::text_file;
use covenant_client::{from_timestamp, unix_now};
use covenant_operator::databases::manual;
use covenant_proto::v1::LocalBranch;
use prost_types::Timestamp;

use crate::exit::{Exit, Failure};
use crate::{parse, view};

/// Enough for the longest id of every branch that a participant can keep.
const MAX_LIST_BYTES: usize = 16 * 1024 * 1024;

const FILTERS: [&str; 3] = ["all", "id_prefix", "older_than"];

#[derive(clap::Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Selection {
    /// Transaction ids. If an id has more than one attempt, give the attempt's XID instead. For one branch in a
    /// database, give its XA id.
    #[arg(value_name = "ID|XID", conflicts_with_all = FILTERS, value_parser = name)]
    names: Vec<String>,
    /// Read ids or XIDs from this file, one per line; `-` is stdin.
    #[arg(long, value_name = "FILE", conflicts_with_all = FILTERS)]
    from_file: Option<PathBuf>,
    /// Select every branch that this command applies to.
    #[arg(long)]
    all: bool,
    /// Select branches whose transaction id begins with this.
    #[arg(long, value_name = "TEXT", value_parser = parse::transaction_id)]
    id_prefix: Option<String>,
    /// Select branches that have waited at least this long since the participant started or, in a database,
    /// since their transaction began.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    older_than: Option<Duration>,
}

/// Reads an id. PostgreSQL's spelling of an XA id is longer than any other, and becomes the one that lists show.
fn name(text: &str) -> Result<String, String> {
    manual::from_postgres(text).map_or_else(|| parse::transaction_id(text), Ok)
}

impl Selection {
    /// The name, if exactly one was given and no file.
    pub(super) fn single(&self) -> Option<&str> {
        (self.names.len() == 1 && self.from_file.is_none()).then(|| &*self.names[0])
    }

    /// The listed names, or `None` for a filter. An empty list selects nothing.
    pub(super) fn names(&self) -> Result<Option<Vec<String>>, Failure> {
        let Some(path) = &self.from_file else {
            return Ok(Some(self.names.clone()).filter(|names| !names.is_empty()));
        };
        let listed = text_file::read_or_stdin(path, MAX_LIST_BYTES).and_then(|text| parse::id_lines(&text));
        let refused = |why| Failure::usage("LIST", format!("--from-file {}: {why}", path.display()));
        Ok(Some([self.names.clone(), listed.map_err(refused)?].concat()))
    }

    /// Whether the filters let a branch through.
    pub(super) fn fits(&self, transaction_id: &str, since: Option<Timestamp>) -> bool {
        let since = since.as_ref().and_then(from_timestamp);
        let age = Duration::from_millis(since.map_or(0, |since| unix_now().saturating_sub(since)));
        let prefix = self.id_prefix.as_deref().unwrap_or_default();
        transaction_id.starts_with(prefix) && age >= self.older_than.unwrap_or_default()
    }
}

/// Branches by transaction id and by XID.
pub(super) struct Index<'a>(HashMap<String, Vec<&'a LocalBranch>>);

impl<'a> Index<'a> {
    pub(super) fn of(branches: &'a [LocalBranch]) -> Self {
        let mut index = HashMap::<_, Vec<_>>::new();
        for branch in branches {
            for name in view::xid(branch.xid)
                .into_iter()
                .chain([branch.transaction_id.clone()])
            {
                index.entry(name).or_default().push(branch);
            }
        }
        Self(index)
    }

    pub(super) fn find(&self, name: &str) -> Result<LocalBranch, Failure> {
        match self.0.get(name).map(Vec::as_slice) {
            Some([branch]) => Ok((*branch).clone()),
            Some(all) => {
                let why = format!("{} attempts of {name} wait here; name one by its XID", all.len());
                Err(Failure::usage("ATTEMPT", why))
            }
            None => {
                let why = format!("this participant has no open branch of {name}");
                Err(Failure::new(Exit::NotFound, "BRANCH_UNKNOWN", why))
            }
        }
    }
}
