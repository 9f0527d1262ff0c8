//! The rules of sagas as a pure state machine (protocol.md, section 13).
//!
//! [`Machine`] takes events and returns effects. It has no clock, disk or socket, and durability is an event. It is a client of
//! transactions: it asks for a [`Call`] by a derived id and is given an [`Answer`].
//!
//! | module | what it does |
//! |---|---|
//! | `event` | the machine's interface; begin here |
//! | `definition`, `key` | checks a definition; derives and reads the ids of steps |
//! | [`draft`] | builds a definition from the keys of a file or of an HTTP request |
//! | `saga` | one saga: its state, its history and its record |
//! | `advance` | decides what a saga does next |
//! | `answers`, `admin` | take answers and completions; cancellations and admin commands |
//! | `recall` | takes what participants remember into a saga whose history is lost |
//! | [`http`], `response` | define the request of an HTTP step; read its response |
//! | `repeats` | writes into a new definition which requests are not repeated |
//! | `sent_key` | gives the key of an HTTP step the form that its service gets |
//! | `grace`, `questions` | keep a saga safe with services that have no barrier; poll them and look outcomes up |
//! | [`template`], `results`, `json` | fill placeholders; with the results of earlier steps; find a result's fields |
//! | `call`, `view`, `waiting` | build what is sent for a step; what people see; why a step waits |
//! | `machine`, `requests` | keep all open sagas, their timers and what waits for the disk; serve requests |
//! | `budget` | paces retries for each participant |
//! | `replay` | replays the log's records after a start |
//!
//! The state consists of the stored protobuf messages. So nothing is converted, and a waiting saga costs only its
//! bytes.

mod admin;
mod advance;
mod answers;
mod budget;
mod call;
mod definition;
pub mod draft;
mod event;
mod grace;
pub mod http;
mod json;
mod key;
mod machine;
mod placeholders;
mod questions;
mod recall;
mod repeats;
mod replay;
mod requests;
mod response;
mod results;
mod saga;
mod sent_key;
pub mod template;
mod view;
mod waiting;

pub use covenant_proto::log::v1::SagaRecord;
pub use covenant_proto::v1::SagaState;
pub use definition::{MAX_RESULT_BYTES, MAX_STEPS, MAX_TEXT_BYTES, check};
pub use event::{Answer, Ask, Call, Counts, Effect, Event, Limits, Memory, Order, Refusal, Work};
pub use key::{Key, MAX_SAGA_ID_BYTES, SagaId, saga_id};
pub use machine::Machine;
pub use recall::{check_record, recipients};
pub use repeats::{is_repeat, json_with_safe_repeats, with_safe_repeats};
pub use replay::Replay;
pub use response::Response;
pub(crate) use results::check_filled_text;
pub use results::{TEMPLATE_PREFIX, http_services, request};
pub use saga::{Saga, has_ended};
pub use sent_key::{KeyLengths, check_reported_keys};
pub use view::word;
