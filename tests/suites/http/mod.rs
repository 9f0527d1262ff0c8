//! The HTTP API, with curl and Node against real processes. `tests/scripts/openapi/run` tests its OpenAPI document.

mod access;
mod curl;
mod outcomes;
mod requests;
mod sagas;
mod steps;
mod stored;
mod tour;
mod typescript;
