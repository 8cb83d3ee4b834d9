//! Estimates the memory of a request before it is decoded.
//!
//! An empty item has two bytes on the wire, and hundreds once it is decoded. The descriptors of the
//! protocol say which fields are lists.

use std::{collections::HashMap, sync::LazyLock};

use prost::{
    Message as _,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};
use switchboard_api::{FILE_DESCRIPTOR_SET, limits::ITEMS_PER_BATCH_MAX, reasons};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The items of a request up to this size are not counted before they are decoded.
const GRPC_UNCOUNTED_BYTES_MAX: usize = 8 << 10;
/// A request whose decoded items would take more memory is refused.
const GRPC_DECODED_BYTES_MAX: usize = 64 << 20;

/// The size of a decoded `bytes` field, which is the largest kind.
const FIELD_BYTES: usize = 32;
/// A byte in a packed list may become a number of this size.
const NUMBER_BYTES: usize = 8;

static PROTOCOL: LazyLock<ProtocolShapes> = LazyLock::new(ProtocolShapes::load);

/// Returns the memory that the items of a request for the rpc at `path` take when they are decoded.
/// A short request counts as 0. Malformed bytes are left to the decoder.
///
/// # Errors
/// INVALID_ARGUMENT, if the items would take more than [`GRPC_DECODED_BYTES_MAX`].
pub(super) fn check_items(path: &str, encoded: &[u8]) -> Result<usize, Status> {
    if encoded.len() <= GRPC_UNCOUNTED_BYTES_MAX {
        return Ok(0);
    }
    let mut total = ItemTotal::default();
    if let Some(message) = PROTOCOL.requests.get(path) {
        PROTOCOL.count_items(*message, encoded, &mut total);
    }
    if total.bytes <= GRPC_DECODED_BYTES_MAX {
        return Ok(total.bytes);
    }
    let message = format!(
        "the request has {} entries in its lists: a batch has at most {ITEMS_PER_BATCH_MAX} items",
        total.items
    );
    let details =
        ErrorDetails::with_error_info(reasons::TOO_MANY_ITEMS, "switchboard", HashMap::new());
    Err(Status::with_error_details(Code::InvalidArgument, message, details))
}

#[derive(Default)]
struct ItemTotal {
    items: usize,
    bytes: usize,
}

/// A field that is a list, or may contain one.
struct FieldShape {
    number: u32,
    /// 0 unless the field is a list.
    item_bytes: usize,
    is_number: bool,
    /// The index of the field's message, if that has fields with a shape.
    message: Option<usize>,
}

#[derive(Default)]
struct ProtocolShapes {
    messages: Vec<Vec<FieldShape>>,
    /// The index of each rpc's request, by path. A request without lists is left out.
    requests: HashMap<String, usize>,
}

/// By full name, with a leading dot.
type MessageDescriptors<'a> = HashMap<String, &'a DescriptorProto>;

impl ProtocolShapes {
    fn load() -> Self {
        let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap_or_default().file;
        let mut descriptors = MessageDescriptors::new();
        for file in &files {
            list_messages(&format!(".{}", file.package()), &file.message_type, &mut descriptors);
        }
        let mut shapes = Self::default();
        for file in &files {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    if let Some(message) = shapes.add_message(method.input_type(), &descriptors) {
                        shapes.requests.insert(path, message);
                    }
                }
            }
        }
        shapes
    }

    /// Returns `None` for a message without lists. No request contains itself, so the recursion ends.
    fn add_message(&mut self, name: &str, descriptors: &MessageDescriptors<'_>) -> Option<usize> {
        let mut fields = Vec::new();
        for field in &descriptors.get(name)?.field {
            let shape = FieldShape {
                number: field.number().cast_unsigned(),
                item_bytes: estimate_item_bytes(field, descriptors),
                is_number: !matches!(field.r#type(), Type::Message | Type::Bytes | Type::String),
                message: self.add_message(field.type_name(), descriptors),
            };
            if shape.item_bytes > 0 || shape.message.is_some() {
                fields.push(shape);
            }
        }
        if fields.is_empty() {
            return None;
        }
        self.messages.push(fields);
        Some(self.messages.len() - 1)
    }

    /// Returns `None` at the first malformed byte.
    fn count_items(&self, message: usize, mut encoded: &[u8], total: &mut ItemTotal) -> Option<()> {
        while !encoded.is_empty() {
            let (number, wire_type) = decode_key(&mut encoded).ok()?;
            let content = take_content(number, wire_type, &mut encoded)?;
            let Some(field) = self.messages[message].iter().find(|it| it.number == number) else {
                continue;
            };
            if field.item_bytes > 0 {
                let items = if field.is_number { content.len().max(1) } else { 1 };
                total.items += items;
                total.bytes += items * field.item_bytes;
            }
            if let Some(nested) = field.message {
                self.count_items(nested, content, total)?;
            }
        }
        Some(())
    }
}

/// Moves past the value of a field. Returns its bytes if it has a length, and otherwise none.
fn take_content<'a>(number: u32, wire_type: WireType, encoded: &mut &'a [u8]) -> Option<&'a [u8]> {
    if wire_type != WireType::LengthDelimited {
        skip_field(wire_type, number, encoded, DecodeContext::default()).ok()?;
        return Some(&[]);
    }
    let length = usize::try_from(decode_varint(encoded).ok()?).ok()?;
    encoded.split_off(..length)
}

fn estimate_item_bytes(
    field: &FieldDescriptorProto,
    descriptors: &MessageDescriptors<'_>,
) -> usize {
    if field.label() != Label::Repeated {
        return 0;
    }
    match field.r#type() {
        Type::Message => {
            let message = descriptors.get(field.type_name());
            FIELD_BYTES * message.map_or(1, |message| message.field.len())
        }
        Type::Bytes | Type::String => FIELD_BYTES,
        _ => NUMBER_BYTES,
    }
}

fn list_messages<'a>(
    scope: &str,
    messages: &'a [DescriptorProto],
    descriptors: &mut MessageDescriptors<'a>,
) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        list_messages(&name, &message.nested_type, descriptors);
        descriptors.insert(name, message);
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::{
        rpc::Method as _,
        v1::{
            self,
            methods::{MailboxService, ValueService},
        },
    };

    use super::*;

    /// Field 1 with no content.
    const EMPTY_ITEM: [u8; 2] = [0x0a, 0];

    #[test]
    fn millions_of_empty_items_are_refused_also_inside_a_stream() {
        let items = EMPTY_ITEM.repeat(2_000_000);
        let refusal = check_items(ValueService::Write::PATH, &items).unwrap_err();
        assert!(refusal.message().contains("2000000 entries"), "{refusal}");

        let mut on_stream = Vec::new();
        prost::encoding::bytes::encode(2, &items, &mut on_stream);
        check_items(MailboxService::EnqueueStream::PATH, &on_stream).unwrap_err();
    }

    #[test]
    fn a_value_that_looks_like_items_counts_as_one() {
        let write =
            v1::ValueWrite { data: EMPTY_ITEM.repeat(700_000).into(), ..Default::default() };
        let request = v1::WriteValuesRequest { writes: vec![write] }.encode_to_vec();
        let bytes = check_items(ValueService::Write::PATH, &request).unwrap();
        assert!((size_of::<v1::ValueWrite>()..1_000).contains(&bytes), "{bytes}");
    }
}
