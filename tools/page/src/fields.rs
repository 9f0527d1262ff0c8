//! Reads the fields of a URL's query or of a form.

use std::collections::BTreeMap;

use covenant_client::v1::{ListTransactionsRequest, StateFilter};
use covenant_kit::exit::Failure;
use covenant_kit::parse;

use crate::Result;

pub(crate) fn invalid(why: impl Into<String>) -> Failure {
    Failure::usage("INVALID_ARGUMENT", why)
}

/// The fields of a query or a form. A missing one is empty.
#[derive(Clone, Default)]
pub(crate) struct Fields(pub(crate) BTreeMap<String, String>);

impl Fields {
    pub(crate) fn read(encoded: &[u8]) -> Self {
        Self(url::form_urlencoded::parse(encoded).into_owned().collect())
    }

    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(crate) fn given(&self, name: &str) -> Option<&str> {
        Some(self.get(name).trim()).filter(|text| !text.is_empty())
    }

    pub(crate) fn parse<T, E: std::fmt::Display>(
        &self,
        name: &str,
        read: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>> {
        let read = |text| read(text).map_err(|why| invalid(format!("{name} is '{text}': {why}")));
        self.given(name).map(read).transpose()
    }
}

/// The search for transactions that a query describes.
pub(crate) fn filter(query: &Fields, state: StateFilter) -> Result<ListTransactionsRequest> {
    Ok(ListTransactionsRequest {
        state: state.into(),
        id_contains: query.get("q").trim().to_owned(),
        participant: query.get("participant").trim().to_owned(),
        reason: query.get("reason").trim().to_uppercase(),
        older_than: query
            .parse("age", parse::duration)?
            .and_then(|age| age.try_into().ok()),
        ..ListTransactionsRequest::default()
    })
}
