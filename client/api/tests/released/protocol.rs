//! Checks that the protocol still has every message, field, enum value and rpc of the released
//! version, with the same number and type.
//!
//! `tests/released/protocol.txt` lists the released items, one per line. New items are allowed.
//! After a release, run `UPDATE_RELEASED=1 cargo test -p switchboard-api --test released`
//! to add the new items to the list.

use std::collections::BTreeSet;

use prost::Message as _;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    ServiceDescriptorProto, field_descriptor_proto::Type, field_options::JsType,
};

const RELEASED: &str = include_str!("protocol.txt");

fn format_field_line(message: &str, field: &FieldDescriptorProto) -> String {
    let kind = match field.type_name() {
        "" => format!("{:?}", field.r#type()),
        name => name.trim_start_matches('.').to_owned(),
    };
    let oneof = if field.oneof_index.is_some() { " in a oneof" } else { "" };
    let label = format!("{:?}", field.label());
    format!("field {message}.{} = {}: {label} {kind}{oneof}", field.name(), field.number())
}

fn add_enum_lines(scope: &str, values: &EnumDescriptorProto, lines: &mut BTreeSet<String>) {
    for value in &values.value {
        lines.insert(format!(
            "value {scope}.{}.{} = {}",
            values.name(),
            value.name(),
            value.number()
        ));
    }
}

fn add_message_lines(scope: &str, descriptor: &DescriptorProto, lines: &mut BTreeSet<String>) {
    let name = format!("{scope}.{}", descriptor.name());
    lines.insert(format!("message {name}"));
    lines.extend(descriptor.field.iter().map(|described| format_field_line(&name, described)));
    descriptor.enum_type.iter().for_each(|values| add_enum_lines(&name, values, lines));
    descriptor.nested_type.iter().for_each(|nested| add_message_lines(&name, nested, lines));
}

fn add_service_lines(
    package: &str,
    descriptor: &ServiceDescriptorProto,
    lines: &mut BTreeSet<String>,
) {
    for method in &descriptor.method {
        let stream = |is_stream| if is_stream { "stream " } else { "" };
        lines.insert(format!(
            "rpc {package}.{}/{} ({}{}) returns ({}{})",
            descriptor.name(),
            method.name(),
            stream(method.client_streaming()),
            method.input_type().trim_start_matches('.'),
            stream(method.server_streaming()),
            method.output_type().trim_start_matches('.'),
        ));
    }
}

fn list_protocol_items() -> BTreeSet<String> {
    let set = FileDescriptorSet::decode(switchboard_api::FILE_DESCRIPTOR_SET).unwrap();
    let mut lines = BTreeSet::new();
    for file in &set.file {
        let package = file.package();
        file.message_type
            .iter()
            .for_each(|descriptor| add_message_lines(package, descriptor, &mut lines));
        file.enum_type.iter().for_each(|values| add_enum_lines(package, values, &mut lines));
        file.service
            .iter()
            .for_each(|descriptor| add_service_lines(package, descriptor, &mut lines));
    }
    lines
}

#[test]
fn the_protocol_has_all_released_items() {
    let protocol = list_protocol_items();
    if std::env::var_os("UPDATE_RELEASED").is_some() {
        let all: BTreeSet<_> = RELEASED.lines().map(str::to_owned).chain(protocol).collect();
        let text = all.into_iter().collect::<Vec<_>>().join("\n") + "\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/protocol.txt");
        std::fs::write(path, text).unwrap();
        return;
    }
    let missing: Vec<_> = RELEASED.lines().filter(|line| !protocol.contains(*line)).collect();
    assert!(missing.is_empty(), "released programs use these missing items: {missing:#?}");
    assert!(RELEASED.lines().count() > 500, "the list of the released protocol is cut off");
}

/// The last words in the names of 64-bit fields whose values stay below 2^53: times, sizes, counts,
/// log indexes, and ids that a client or an operator chooses.
const SMALL_VALUE_SUFFIXES: [&str; 23] = [
    "ms",
    "us",
    "requests",
    "bytes",
    "count",
    "connections",
    "left",
    "backlog",
    "messages",
    "sessions",
    "users",
    "values",
    "notices",
    "segments",
    "index",
    "term",
    "id",
    "ids",
    "seen",
    "failures",
    "number",
    "offset",
    "life",
];

/// Adds to `found` the names of 64-bit fields that generated JavaScript code reads as numbers.
fn collect_javascript_numbers(scope: &str, descriptor: &DescriptorProto, found: &mut Vec<String>) {
    let scope = format!("{scope}.{}", descriptor.name());
    for field in &descriptor.field {
        let is_string = field.options.as_ref().is_some_and(|o| o.jstype() == JsType::JsString);
        if matches!(field.r#type(), Type::Uint64 | Type::Int64 | Type::Sint64) && !is_string {
            found.push(format!("{scope}.{}", field.name()));
        }
    }
    descriptor
        .nested_type
        .iter()
        .for_each(|nested| collect_javascript_numbers(&scope, nested, found));
}

#[test]
fn javascript_reads_every_position_exactly() {
    let set = FileDescriptorSet::decode(switchboard_api::FILE_DESCRIPTOR_SET).unwrap();
    let mut numbers = Vec::new();
    // The messages between store nodes are not for clients.
    for file in set.file.iter().filter(|file| !file.name().ends_with("peer.proto")) {
        file.message_type
            .iter()
            .for_each(|m| collect_javascript_numbers(file.package(), m, &mut numbers));
    }
    let is_small = |name: &String| {
        SMALL_VALUE_SUFFIXES.contains(&name.rsplit(['.', '_']).next().unwrap_or(name))
    };
    numbers.retain(|name| !is_small(name));
    assert!(numbers.is_empty(), "JavaScript rounds these above 2^53; add jstype: {numbers:?}");
}
