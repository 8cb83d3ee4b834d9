//! The commands for hashes and sets. A set is a hash whose values are empty.

use bytes::Bytes;
use switchboard_engine::{
    Expiry, Fields, ValueKind,
    internal::{FieldAction, ValueOperation, ValueOutcome, ValueReply},
};
use switchboard_node::{DataSelection, ValueView};

use super::{
    numbers::{add_floats, parse_float},
    scan::ScanOptions,
};
use crate::{
    RespError, RespReply, glob,
    keyspace::{Keyspace, name_key},
    replies::parse_number,
    results::{RespResult, check_value_len, decode_fields, expect_kind},
};

/// Refuses a long command before its words are sorted.
pub(super) fn check_len(words: &[Bytes]) -> RespResult<()> {
    check_value_len(words.iter().map(|word| 1 + word.len()).sum())
}

pub(super) fn count_changed(result: ValueReply) -> RespReply {
    RespReply::Integer(result.number)
}

/// `arguments` has the key, and then each name with its value.
pub(super) fn set(
    keyspace: &mut Keyspace<'_>,
    command: &str,
    action: FieldAction,
    arguments: &[Bytes],
) -> RespResult<ValueReply> {
    let (pairs, []) = arguments[1..].as_chunks() else {
        return Err(RespError::argument_count(command));
    };
    check_len(&arguments[1..])?;
    let fields = pairs.iter().map(|[name, value]| (name, value)).collect();
    keyspace.change(
        &arguments[0],
        ValueOperation::Fields(ValueKind::Hash, action, fields),
        Expiry::Never,
    )
}

/// Adds or removes the names that follow the key.
pub(super) fn change_names(
    keyspace: &mut Keyspace<'_>,
    kind: ValueKind,
    action: FieldAction,
    arguments: &[Bytes],
) -> RespResult {
    check_len(&arguments[1..])?;
    let fields = arguments[1..].iter().map(|name| (name, b"")).collect();
    keyspace
        .change(&arguments[0], ValueOperation::Fields(kind, action, fields), Expiry::Never)
        .map(count_changed)
}

pub(super) fn add(keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
    parse_number(&arguments[2])?;
    let result = set(keyspace, "hincrby", FieldAction::Increment, arguments)?;
    match result.outcome {
        ValueOutcome::NotAnInteger => Err(RespError::new("ERR hash value is not an integer")),
        _ => Ok(RespReply::Integer(result.number)),
    }
}

pub(super) fn add_float(keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
    let [key, name, by] = arguments else { return Err(RespError::SYNTAX) };
    let by = parse_float(by)?;
    if by.is_infinite() {
        return Err(RespError::new("ERR value is NaN or Infinity"));
    }
    let old = read(keyspace, ValueKind::Hash, key, &arguments[1..2])?;
    let old = parse_float(old.get(name).unwrap_or(b"0"))
        .map_err(|_| RespError::new("ERR hash value is not a float"))?;
    let sum = add_floats(old, by)?;
    let fields = Fields::from_iter([(&name, &sum)]);
    keyspace.change(
        key,
        ValueOperation::Fields(ValueKind::Hash, FieldAction::Set, fields),
        Expiry::Never,
    )?;
    Ok(RespReply::text(sum))
}

/// Reads the fields with these names, or all.
fn read(
    keyspace: &mut Keyspace<'_>,
    kind: ValueKind,
    key: &[u8],
    field_names: &[Bytes],
) -> RespResult<Fields> {
    check_len(field_names)?;
    let selection = match field_names {
        [] => DataSelection::All,
        names => DataSelection::Fields(names.to_vec()),
    };
    decode_fields(keyspace.read(key, &selection)?, kind)
}

/// What a command says about a field, which may be missing.
type FieldReply = fn(Option<&[u8]>) -> RespReply;

pub(super) const VALUE: FieldReply = |value| value.map_or(RespReply::NULL, RespReply::copy);
pub(super) const EXISTS: FieldReply = |value| RespReply::Integer(value.is_some().into());
pub(super) const LENGTH: FieldReply =
    |value| RespReply::Integer(value.map_or(0, <[u8]>::len) as i64);

pub(super) fn get_one(
    keyspace: &mut Keyspace<'_>,
    kind: ValueKind,
    arguments: &[Bytes],
    reply: FieldReply,
) -> RespResult {
    let fields = read(keyspace, kind, &arguments[0], &arguments[1..])?;
    Ok(reply(fields.get(&arguments[1])))
}

pub(super) fn get_many(
    keyspace: &mut Keyspace<'_>,
    kind: ValueKind,
    arguments: &[Bytes],
    reply: FieldReply,
) -> RespResult {
    let names = &arguments[1..];
    let fields = read(keyspace, kind, &arguments[0], names)?;
    // A name may be repeated, and its reply then shares the bytes.
    let found = Vec::from_iter(fields.iter().map(|(name, value)| (name, reply(Some(value)))));
    let find = |name: &Bytes| found.binary_search_by_key(&&name[..], |(field, _)| *field);
    let reply = |name| find(name).map_or_else(|_| reply(None), |at| found[at].1.clone());
    Ok(RespReply::Array(names.iter().map(reply).collect()))
}

pub(super) fn get_all(keyspace: &mut Keyspace<'_>, key: &[u8]) -> RespResult {
    let fields = read(keyspace, ValueKind::Hash, key, &[])?;
    Ok(RespReply::Map(
        fields
            .iter()
            .map(|(name, value)| (RespReply::copy(name), RespReply::copy(value)))
            .collect(),
    ))
}

pub(super) fn list_names(keyspace: &mut Keyspace<'_>, kind: ValueKind, key: &[u8]) -> RespResult {
    let fields = read(keyspace, kind, key, &[])?;
    let names = fields.iter().map(|(name, _)| RespReply::copy(name)).collect();
    Ok(if kind == ValueKind::Set { RespReply::Set(names) } else { RespReply::Array(names) })
}

pub(super) fn list_values(keyspace: &mut Keyspace<'_>, key: &[u8]) -> RespResult {
    let fields = read(keyspace, ValueKind::Hash, key, &[])?;
    Ok(RespReply::Array(fields.iter().map(|(_, value)| RespReply::copy(value)).collect()))
}

pub(super) fn count(value: Option<ValueView>, kind: ValueKind) -> RespResult {
    Ok(RespReply::Integer(expect_kind(value, kind)?.map_or(0, |it| it.field_count.into())))
}

/// `SUNIONSTORE`: the first key gets the members of all others.
pub(super) fn store_union(keyspace: &mut Keyspace<'_>, keys: &[Bytes]) -> RespResult {
    let mut union = Fields::default();
    for key in &keys[1..] {
        let members = read(keyspace, ValueKind::Set, key, &[])?;
        union = union.iter().chain(members.iter()).collect();
        check_value_len(union.encoded_len())?;
    }
    let count = union.len();
    let operation = match count {
        0 => ValueOperation::Delete,
        _ => ValueOperation::Fields(ValueKind::Set, FieldAction::Put, union),
    };
    keyspace.change(&keys[0], operation, Expiry::Never)?;
    Ok(RespReply::Integer(count as i64))
}

/// Returns all fields at once, as Redis does for a small value.
pub(super) fn scan(
    keyspace: &mut Keyspace<'_>,
    kind: ValueKind,
    arguments: &[Bytes],
) -> RespResult {
    let options = ScanOptions::parse_for_value(kind, &arguments[1..])?;
    // The pattern has the limit of a key.
    let pattern = name_key(keyspace.database, &options.pattern)?;
    let words_per_field = if kind == ValueKind::Set || options.omits_values { 1 } else { 2 };
    let fields = read(keyspace, kind, &arguments[0], &[])?;
    let matching = fields.iter().filter(|(name, _)| glob::matches(pattern.key(), name));
    let words = matching.flat_map(|(name, value)| [name, value].into_iter().take(words_per_field));
    Ok(RespReply::Array(vec![
        RespReply::text("0"),
        RespReply::Array(words.map(RespReply::copy).collect()),
    ]))
}
