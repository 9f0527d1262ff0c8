//! Refuses a request whose lists would take too much memory, before it is decoded.
//!
//! An empty item of a list has two bytes on the wire, and hundreds in memory. So the size of a message is no bound, and
//! the handlers count its lists too late.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};
use tonic::Status;

/// The most memory that the lists of one request may take, by estimate. No valid request comes near it.
const MAX_LIST_BYTES: usize = 16 * 1024 * 1024;
/// The estimate for each field of an item.
const FIELD_BYTES: usize = 24;
/// A message of this size cannot reach the bound, and is not looked at.
const SMALL_BYTES: usize = 16 * 1024;
/// prost refuses a deeper message.
const MAX_DEPTH: usize = 100;

/// All messages by their full names, such as `.covenant.v1.Event`.
static MESSAGES: LazyLock<HashMap<String, DescriptorProto>> = LazyLock::new(|| {
    let files = FileDescriptorSet::decode(crate::FILE_DESCRIPTOR_SET).unwrap_or_default();
    let mut left = Vec::new();
    for file in files.file {
        let scope = format!(".{}", file.package());
        left.extend(file.message_type.into_iter().map(|one| (scope.clone(), one)));
    }
    let mut all = HashMap::new();
    while let Some((scope, mut one)) = left.pop() {
        let name = format!("{scope}.{}", one.name());
        left.extend(one.nested_type.drain(..).map(|inner| (name.clone(), inner)));
        all.insert(name, one);
    }
    all
});

/// Checks an encoded `T`, if that is a request.
pub(crate) fn check<T>(encoded: &[u8]) -> Result<(), Status> {
    let name = std::any::type_name::<T>();
    if encoded.len() <= SMALL_BYTES || !name.ends_with("Request") {
        return Ok(());
    }
    let mut bytes = 0;
    if let Some(kind) = MESSAGES.get(&name.replace("covenant_proto", ".covenant").replace("::", ".")) {
        // Decoding stops at the same place if the message is malformed, and says why.
        let _ = estimate(kind, encoded, 0, &mut bytes);
    }
    match bytes {
        ..=MAX_LIST_BYTES => Ok(()),
        // tonic gives the same code for a message that is too long.
        _ => Err(Status::out_of_range(format!(
            "the request's lists would take more memory than MAX_LIST_BYTES, {MAX_LIST_BYTES}; send fewer items"
        ))),
    }
}

/// Adds the memory of the message's lists to `bytes`.
fn estimate(kind: &DescriptorProto, mut rest: &[u8], depth: usize, bytes: &mut usize) -> Option<()> {
    while !rest.is_empty() && *bytes <= MAX_LIST_BYTES && depth <= MAX_DEPTH {
        let (number, wire) = decode_key(&mut rest).ok()?;
        let length = match wire {
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
            WireType::Varint => decode_varint(&mut rest).map(|_| 0).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => 0,
        };
        let content = rest.split_off(..length)?;
        let Some(field) = kind.field.iter().find(|field| field.number() as u32 == number) else {
            continue;
        };
        let inner = field.type_name.as_ref().and_then(|name| MESSAGES.get(name));
        if field.label() == Label::Repeated {
            *bytes += match (inner, field.r#type()) {
                (Some(inner), _) => FIELD_BYTES * inner.field.len(),
                (None, Type::String | Type::Bytes) => FIELD_BYTES,
                // Numbers may be packed, with one byte for each.
                (None, _) => size_of::<u64>() * length.max(1),
            };
        }
        if let Some(inner) = inner {
            // An unknown group may hold anything, so a fault in here does not end the count.
            let _ = estimate(inner, content, depth + 1, bytes);
        }
    }
    Some(())
}
