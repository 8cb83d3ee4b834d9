//! The commands for hashes and sets. A set is a hash whose values are empty.

use bytes::Bytes;
use switchboard_engine::{
    Expiry, FieldAction, Fields, ValueKey, ValueKind, ValueOperation, ValueOutcome, ValueReply,
    WriteValue,
};
use switchboard_node::{DataSelection, ValueView};

use super::{
    numbers::{add_floats, parse_float},
    scan::ScanOptions,
};
use crate::{
    RespError, RespReply,
    execution::plan::{CommandPlan, RespStep},
    glob,
    replies::parse_number,
    results::{RespResult, check_value_len, expect_kind},
};

fn build_write(action: FieldAction, kind: ValueKind, key: ValueKey, fields: Fields) -> WriteValue {
    WriteValue::new(key, ValueOperation::Fields(kind, action, fields), Expiry::Never)
}

fn copy(bytes: &[u8]) -> RespReply {
    RespReply::text(Bytes::copy_from_slice(bytes))
}

/// Refuses a long command before its words are sorted.
fn check_len(words: &[Bytes]) -> RespResult<()> {
    check_value_len(words.iter().map(|word| 1 + word.len()).sum())
}

pub(super) fn count_changed(result: ValueReply) -> RespReply {
    RespReply::Integer(result.number)
}

/// `arguments` has the key, and then each name with its value.
pub(super) fn set(
    plan: &mut CommandPlan,
    command: &str,
    action: FieldAction,
    arguments: &[Bytes],
    reply: fn(ValueReply) -> RespReply,
) -> RespResult<()> {
    let (pairs, []) = arguments[1..].as_chunks() else {
        return Err(RespError::argument_count(command));
    };
    check_len(&arguments[1..])?;
    let fields = pairs.iter().map(|[name, value]| (name, value)).collect();
    plan.write(build_write(action, ValueKind::Hash, plan.key(&arguments[0])?, fields), reply)
}

/// Adds or removes the names that follow the key.
pub(super) fn change_names(
    plan: &mut CommandPlan,
    kind: ValueKind,
    action: FieldAction,
    arguments: &[Bytes],
) -> RespResult<()> {
    check_len(&arguments[1..])?;
    let fields = arguments[1..].iter().map(|name| (name, b"")).collect();
    plan.write(build_write(action, kind, plan.key(&arguments[0])?, fields), count_changed)
}

pub(super) fn add(plan: &mut CommandPlan, arguments: &[Bytes]) -> RespResult<()> {
    parse_number(&arguments[2])?;
    set(plan, "hincrby", FieldAction::Increment, arguments, |result| match result.outcome {
        ValueOutcome::NotAnInteger => {
            RespReply::Error(RespError::new("ERR hash value is not an integer"))
        }
        _ => RespReply::Integer(result.number),
    })
}

pub(super) fn add_float(plan: &mut CommandPlan, arguments: &[Bytes]) -> RespResult<()> {
    let (name, by) = (arguments[1].clone(), parse_float(&arguments[2])?);
    if by.is_infinite() {
        return Err(RespError::new("ERR value is NaN or Infinity"));
    }
    plan.update(&arguments[0], move |draft, key| {
        let selection = DataSelection::Fields(vec![name.clone()]);
        let old = decode(draft.read(&selection), ValueKind::Hash)?;
        let old = parse_float(old.get(&name).unwrap_or(b"0"))
            .map_err(|_| RespError::new("ERR hash value is not a float"))?;
        let sum = add_floats(old, by)?;
        let fields = Fields::from_iter([(&name, &sum)]);
        draft.write(&build_write(FieldAction::Set, ValueKind::Hash, key, fields))?;
        Ok(RespReply::text(sum))
    })
}

/// A missing value has no fields.
pub(super) fn decode(value: Option<ValueView>, kind: ValueKind) -> RespResult<Fields> {
    let data = expect_kind(value, kind)?.map(|it| it.data).unwrap_or_default();
    Fields::decode(&data).ok_or(RespError::new("ERR the fields of the value are damaged"))
}

/// Reads the fields with these names, or all.
fn read(
    plan: &mut CommandPlan,
    kind: ValueKind,
    key: &Bytes,
    field_names: &[Bytes],
    reply: impl Fn(&Fields) -> RespReply + Send + 'static,
) -> RespResult<()> {
    check_len(field_names)?;
    let selection = match field_names {
        [] => DataSelection::All,
        names => DataSelection::Fields(names.to_vec()),
    };
    plan.push(RespStep::Read(
        plan.key(key)?,
        selection,
        Box::new(move |value| Ok(reply(&decode(value, kind)?))),
    ))
}

/// What a command says about a field, which may be missing.
type FieldReply = fn(Option<&[u8]>) -> RespReply;

pub(super) const VALUE: FieldReply = |value| value.map_or(RespReply::NULL, copy);
pub(super) const EXISTS: FieldReply = |value| RespReply::Integer(value.is_some().into());
pub(super) const LENGTH: FieldReply =
    |value| RespReply::Integer(value.map_or(0, <[u8]>::len) as i64);

pub(super) fn get_one(
    plan: &mut CommandPlan,
    kind: ValueKind,
    arguments: &[Bytes],
    reply: FieldReply,
) -> RespResult<()> {
    let name = arguments[1].clone();
    read(plan, kind, &arguments[0], &arguments[1..], move |fields| reply(fields.get(&name)))
}

pub(super) fn get_many(
    plan: &mut CommandPlan,
    kind: ValueKind,
    arguments: &[Bytes],
    reply: FieldReply,
) -> RespResult<()> {
    let names = arguments[1..].to_vec();
    read(plan, kind, &arguments[0], &arguments[1..], move |fields| {
        // A name may be repeated, and its reply then shares the bytes.
        let found = Vec::from_iter(fields.iter().map(|(name, value)| (name, reply(Some(value)))));
        let find = |name: &Bytes| found.binary_search_by_key(&&name[..], |it| it.0);
        let reply = |name| find(name).map_or_else(|_| reply(None), |at| found[at].1.clone());
        RespReply::Array(names.iter().map(reply).collect())
    })
}

pub(super) fn get_all(plan: &mut CommandPlan, key: &Bytes) -> RespResult<()> {
    read(plan, ValueKind::Hash, key, &[], |fields| {
        RespReply::Map(fields.iter().map(|(name, value)| (copy(name), copy(value))).collect())
    })
}

pub(super) fn list_names(plan: &mut CommandPlan, kind: ValueKind, key: &Bytes) -> RespResult<()> {
    read(plan, kind, key, &[], move |fields| {
        let names = fields.iter().map(|(name, _)| copy(name)).collect();
        if kind == ValueKind::Set { RespReply::Set(names) } else { RespReply::Array(names) }
    })
}

pub(super) fn list_values(plan: &mut CommandPlan, key: &Bytes) -> RespResult<()> {
    read(plan, ValueKind::Hash, key, &[], |fields| {
        RespReply::Array(fields.iter().map(|(_, value)| copy(value)).collect())
    })
}

pub(super) fn count(value: Option<ValueView>, kind: ValueKind) -> RespResult {
    Ok(RespReply::Integer(expect_kind(value, kind)?.map_or(0, |it| it.field_count.into())))
}

/// Returns all fields at once, as Redis does for a small value.
pub(super) fn scan(plan: &mut CommandPlan, kind: ValueKind, arguments: &[Bytes]) -> RespResult<()> {
    let options = ScanOptions::parse(&arguments[1], &arguments[2..])?;
    if options.kind.is_some() || (options.omits_values && kind == ValueKind::Set) {
        return Err(RespError::SYNTAX);
    }
    // The pattern has the limit of a key.
    let pattern = plan.key(&options.pattern)?;
    let words_per_field = if kind == ValueKind::Set || options.omits_values { 1 } else { 2 };
    read(plan, kind, &arguments[0], &[], move |fields| {
        let matching = fields.iter().filter(|(name, _)| glob::matches(pattern.key(), name));
        let words =
            matching.flat_map(|(name, value)| [name, value].into_iter().take(words_per_field));
        RespReply::Array(vec![RespReply::text("0"), RespReply::Array(words.map(copy).collect())])
    })
}
