//! Parses and formats the W3C Trace Context headers, `traceparent` and `tracestate`.
//!
//! Invalid values are ignored, as the recommendation says: a caller's broken trace is no reason to refuse its
//! transaction. A version above 00 is read and passed on as 00.

use std::sync::Arc;

use covenant_proto::v1;
use covenant_rules::{Noted, Trace, TraceContext};

/// The length of a `traceparent` of version 00.
pub(crate) const TRACE_PARENT_BYTES: usize = 55;

/// The longest `tracestate` that is passed on, in bytes.
pub(crate) const MAX_TRACE_STATE_BYTES: usize = 512;

/// The most bytes that a trace context adds to a message.
pub const MAX_TRACE_BYTES: usize = TRACE_PARENT_BYTES + MAX_TRACE_STATE_BYTES + TAGS_AND_LENGTHS;

/// Protobuf overhead of the message and its two strings, in bytes.
const TAGS_AND_LENGTHS: usize = 8;

/// The most members of a `tracestate`.
const MAX_STATE_MEMBERS: usize = 32;

/// Parses the two headers; `None` if `parent` is invalid.
#[must_use]
pub fn parse(parent: &str, state: &str) -> Option<TraceContext> {
    let bytes = parent.as_bytes();
    let version = hexadecimal(parent.get(..2)?)?;
    let is_whole = match bytes.get(TRACE_PARENT_BYTES) {
        None => bytes.len() == TRACE_PARENT_BYTES,
        // A later version may add fields after another dash.
        Some(next) => version > 0 && *next == b'-',
    };
    let dashes = [2, 35, 52].iter().all(|at| bytes.get(*at) == Some(&b'-'));
    if !is_whole || !dashes || version == 0xff {
        return None;
    }
    let trace_id = hexadecimal(parent.get(3..35)?)?;
    let span_id = u64::try_from(hexadecimal(parent.get(36..52)?)?).ok()?;
    let flags = hexadecimal(parent.get(53..55)?)?;
    (trace_id != 0 && span_id != 0).then(|| TraceContext {
        trace_id,
        span_id,
        sampled: flags & 1 == 1,
        state: self::state(state).into(),
    })
}

/// Formats a context's `traceparent`, in version 00.
#[must_use]
pub fn parent(context: &TraceContext) -> String {
    let TraceContext {
        trace_id, span_id, ..
    } = context;
    format!(
        "00-{trace_id:032x}-{span_id:016x}-{:02x}",
        u8::from(context.sampled)
    )
}

/// Converts the rules' trace context to the type that is sent and stored.
#[must_use]
pub fn context(trace: &Trace) -> Option<v1::TraceContext> {
    trace.0.as_ref().map(|context| v1::TraceContext {
        parent: parent(context),
        state: context.state.to_string(),
    })
}

/// The inverse of [`context`]. An invalid context becomes no context.
#[must_use]
pub fn from_context(given: Option<&v1::TraceContext>) -> Trace {
    Noted(given.and_then(|given| parse(&given.parent, &given.state).map(Arc::new)))
}

/// An upper bound of the bytes that this context adds to a message.
pub(crate) fn context_bytes(trace: &Trace) -> usize {
    let context = trace.0.as_ref();
    context.map_or(0, |context| {
        TRACE_PARENT_BYTES + context.state.len() + TAGS_AND_LENGTHS
    })
}

/// Lower-case digits only.
fn hexadecimal(text: &str) -> Option<u128> {
    let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    let digits = text.bytes().all(is_digit);
    digits.then(|| u128::from_str_radix(text, 16).ok()).flatten()
}

/// Normalises a `tracestate`: drops the last members if it is too long, and all if one is invalid or there are too
/// many.
fn state(text: &str) -> String {
    let members = text.split(',').map(|member| member.trim_matches([' ', '\t']));
    let members: Vec<&str> = members.filter(|member| !member.is_empty()).collect();
    if members.len() > MAX_STATE_MEMBERS || !members.iter().all(|member| is_member(member)) {
        return String::new();
    }
    let mut state = String::new();
    for member in members {
        let comma = usize::from(!state.is_empty());
        if state.len() + comma + member.len() > MAX_TRACE_STATE_BYTES {
            break;
        }
        if comma == 1 {
            state.push(',');
        }
        state += member;
    }
    state
}

fn is_member(member: &str) -> bool {
    let Some((key, value)) = member.split_once('=') else {
        return false;
    };
    let in_key = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'_' | b'-' | b'*' | b'/' | b'@')
    };
    let in_value = |byte: u8| (0x20..=0x7e).contains(&byte) && byte != b'=';
    (1..=256).contains(&key.len())
        && key.bytes().all(in_key)
        && (1..=256).contains(&value.len())
        && value.bytes().all(in_value)
}
