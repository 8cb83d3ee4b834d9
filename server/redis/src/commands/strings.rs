//! The commands that read and write strings. A write to a part of a string logs the whole string.

use bytes::Bytes;
use smallvec::SmallVec;
use switchboard_engine::{
    Expiry, ValueKind,
    internal::{ValueCondition, ValueOperation, ValueOutcome},
};

use super::{
    expiries::TimeUnit,
    numbers::{add_floats, parse_float},
};
use crate::{
    RespError, RespReply,
    keyspace::{Keyspace, STRING_DATA},
    replies::parse_number,
    results::{RespResult, check_value_len, count_applied, expect_kind, is_applied},
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum SetCondition {
    Absent,
    Present,
    Equal,
    NotEqual,
}

/// The options of `SET` and `GETEX`, each with its argument. An option may be repeated, but not
/// combined with another of its kind.
#[derive(Default)]
struct StringOptions {
    condition: Option<(SetCondition, Bytes)>,
    /// Without a unit: `KEEPTTL` or `PERSIST`.
    expiry: Option<(Option<TimeUnit>, Bytes)>,
    returns_old: bool,
}

impl StringOptions {
    fn parse(words: &[Bytes], is_set: bool) -> Option<Self> {
        fn choose<T: PartialEq + Copy>(
            slot: &mut Option<(T, Bytes)>,
            option: T,
            argument: &Bytes,
        ) -> Option<()> {
            slot.replace((option, argument.clone())).is_none_or(|old| old.0 == option).then_some(())
        }
        let mut options = Self::default();
        let mut words = words.iter();
        let Self { condition, expiry, returns_old } = &mut options;
        while let Some(word) = words.next() {
            let mut name = SmallVec::<[u8; 8]>::from_slice(word);
            name.make_ascii_lowercase();
            match (&name[..], is_set) {
                (b"nx", true) => choose(condition, SetCondition::Absent, word)?,
                (b"xx", true) => choose(condition, SetCondition::Present, word)?,
                (b"ifeq", true) => choose(condition, SetCondition::Equal, words.next()?)?,
                (b"ifne", true) => choose(condition, SetCondition::NotEqual, words.next()?)?,
                (b"get", true) => *returns_old = true,
                (b"keepttl", true) | (b"persist", false) => choose(expiry, None, word)?,
                (b"ex", _) => choose(expiry, Some(TimeUnit::Seconds), words.next()?)?,
                (b"px", _) => choose(expiry, Some(TimeUnit::Millis), words.next()?)?,
                (b"exat", _) => choose(expiry, Some(TimeUnit::UnixSeconds), words.next()?)?,
                (b"pxat", _) => choose(expiry, Some(TimeUnit::UnixMillis), words.next()?)?,
                _ => return None,
            }
        }
        Some(options)
    }

    fn allows(&self, old: Option<&Bytes>) -> bool {
        self.condition.as_ref().is_none_or(|(condition, compared)| match condition {
            SetCondition::Absent => old.is_none(),
            SetCondition::Present => old.is_some(),
            SetCondition::Equal => old == Some(compared),
            SetCondition::NotEqual => old != Some(compared),
        })
    }
}

fn ok_or_null(is_ok: bool) -> RespReply {
    if is_ok { RespReply::OK } else { RespReply::NULL }
}

pub(super) fn set(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    data: &Bytes,
    options: &[Bytes],
) -> RespResult {
    if options.is_empty() {
        return keyspace.put(key, data.clone(), Expiry::Never).map(|()| RespReply::OK);
    }
    let options = StringOptions::parse(options, true).ok_or(RespError::SYNTAX)?;
    let expiry = match &options.expiry {
        Some((Some(unit), time)) => unit.parse_positive(keyspace, time, "set")?,
        Some((None, _)) => Expiry::Keep,
        None => Expiry::Never,
    };
    let mut put = keyspace.prepare(key, ValueOperation::Put(data.clone()), expiry)?;
    match (&options.condition, options.returns_old) {
        (None, false) => {}
        (Some((SetCondition::Absent, _)), false) => put.if_version = Some(0),
        (Some((SetCondition::Present, _)), false) => put.condition = ValueCondition::Exists,
        _ => {
            let old = keyspace.string(key)?;
            let is_due = options.allows(old.as_ref());
            if is_due {
                keyspace.write(&mut put)?;
            }
            return Ok(if options.returns_old { RespReply::Bulk(old) } else { ok_or_null(is_due) });
        }
    }
    Ok(ok_or_null(is_applied(keyspace.write(&mut put)?)))
}

pub(super) fn set_with_ttl(
    keyspace: &mut Keyspace<'_>,
    arguments: &[Bytes],
    unit: TimeUnit,
    command: &str,
) -> RespResult {
    let [key, time, data] = arguments else { return Err(RespError::SYNTAX) };
    let expiry = unit.parse_positive(keyspace, time, command)?;
    keyspace.put(key, data.clone(), expiry)?;
    Ok(RespReply::OK)
}

pub(super) fn set_if_absent(keyspace: &mut Keyspace<'_>, key: &[u8], data: &Bytes) -> RespResult {
    let mut put = keyspace.prepare(key, ValueOperation::Put(data.clone()), Expiry::Never)?;
    put.if_version = Some(0);
    keyspace.write(&mut put).map(count_applied)
}

pub(super) fn set_many(keyspace: &mut Keyspace<'_>, pairs: &[Bytes]) -> RespResult {
    for [key, data] in pairs.as_chunks().0 {
        keyspace.put(key, data.clone(), Expiry::Never)?;
    }
    Ok(RespReply::OK)
}

pub(super) fn set_many_if_absent(keyspace: &mut Keyspace<'_>, pairs: &[Bytes]) -> RespResult {
    let mut has_found = false;
    // All keys are read, so that a refusal of them does not depend on their values.
    for [key, _] in pairs.as_chunks().0 {
        has_found |= keyspace.inspect(key)?.is_some();
    }
    if !has_found {
        set_many(keyspace, pairs)?;
    }
    Ok(RespReply::Integer((!has_found).into()))
}

pub(super) fn get(keyspace: &mut Keyspace<'_>, key: &[u8]) -> RespResult {
    keyspace.string(key).map(RespReply::Bulk)
}

pub(super) fn get_many(keyspace: &mut Keyspace<'_>, keys: &[Bytes]) -> RespResult {
    let mut items = Vec::with_capacity(keys.len());
    for key in keys {
        let string =
            keyspace.read(key, &STRING_DATA)?.filter(|value| value.kind == ValueKind::String);
        items.push(RespReply::Bulk(string.map(|value| value.data)));
    }
    Ok(RespReply::Array(items))
}

pub(super) fn get_and_touch(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    options: &[Bytes],
) -> RespResult {
    let options = StringOptions::parse(options, false).ok_or(RespError::SYNTAX)?;
    let old = keyspace.string(key)?;
    // Redis reports an invalid time only if there is a value.
    if old.is_some()
        && let Some((unit, time)) = options.expiry
    {
        let expiry =
            unit.map_or(Ok(Expiry::Never), |unit| unit.parse_positive(keyspace, &time, "getex"))?;
        keyspace.change(key, ValueOperation::Touch, expiry)?;
    }
    Ok(RespReply::Bulk(old))
}

pub(super) fn get_and_delete(keyspace: &mut Keyspace<'_>, key: &[u8]) -> RespResult {
    let old = keyspace.string(key)?;
    keyspace.delete(key)?;
    Ok(RespReply::Bulk(old))
}

pub(super) fn delete_with_option(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    option: &[Bytes],
) -> RespResult {
    match option {
        [] => Ok(RespReply::Integer(keyspace.delete(key)?.into())),
        [name, data] if name.eq_ignore_ascii_case(b"ifeq") => delete_if(keyspace, key, data, true),
        [name, data] if name.eq_ignore_ascii_case(b"ifne") => delete_if(keyspace, key, data, false),
        _ => Err(RespError::new("ERR Invalid condition. Use IFEQ or IFNE")),
    }
}

pub(super) fn delete_if(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    data: &[u8],
    is_equal: bool,
) -> RespResult {
    let is_due = keyspace.string(key)?.is_some_and(|old| (old == data) == is_equal);
    if is_due {
        keyspace.delete(key)?;
    }
    Ok(RespReply::Integer(is_due.into()))
}

pub(super) fn add(keyspace: &mut Keyspace<'_>, key: &[u8], by: i64) -> RespResult {
    let result = keyspace.change(key, ValueOperation::Increment(by), Expiry::Never)?;
    match result.outcome {
        ValueOutcome::NotAnInteger => Err(RespError::NOT_AN_INTEGER),
        _ => Ok(RespReply::Integer(result.number)),
    }
}

pub(super) fn subtract(keyspace: &mut Keyspace<'_>, key: &[u8], by: i64) -> RespResult {
    add(keyspace, key, by.checked_neg().ok_or(RespError::new("ERR decrement would overflow"))?)
}

pub(super) fn add_float(keyspace: &mut Keyspace<'_>, key: &[u8], by: &[u8]) -> RespResult {
    let old = keyspace.string(key)?.map_or(Ok(0.0), |old| parse_float(&old))?;
    let sum = Bytes::from(add_floats(old, parse_float(by)?)?);
    keyspace.put(key, sum.clone(), Expiry::Keep)?;
    Ok(RespReply::text(sum))
}

pub(super) fn length(keyspace: &mut Keyspace<'_>, key: &[u8]) -> RespResult {
    let value = expect_kind(keyspace.inspect(key)?, ValueKind::String)?;
    Ok(RespReply::Integer(value.map_or(0, |value| value.size.into())))
}

pub(super) fn append(keyspace: &mut Keyspace<'_>, key: &[u8], end: &[u8]) -> RespResult {
    let data = [&keyspace.string(key)?.unwrap_or_default()[..], end].concat();
    let len = data.len();
    keyspace.put(key, data.into(), Expiry::Keep)?;
    Ok(RespReply::Integer(len as i64))
}

pub(super) fn get_range(keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
    let first = parse_number(&arguments[1])?;
    let last = parse_number(&arguments[2])?;
    let data = keyspace.string(&arguments[0])?.unwrap_or_default();
    // A negative place counts from the end.
    let find = |at: i64| (if at < 0 { at + data.len() as i64 } else { at }).max(0) as usize;
    let range = find(first)..find(last).saturating_add(1).min(data.len());
    let is_empty = range.is_empty() || (first < 0 && last < first);
    Ok(RespReply::text(if is_empty { Bytes::new() } else { data.slice(range) }))
}

pub(super) fn set_range(keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
    let [key, start, part] = arguments else { return Err(RespError::SYNTAX) };
    let start = usize::try_from(parse_number(start)?)
        .map_err(|_| RespError::new("ERR offset is out of range"))?;
    let mut data = keyspace.string(key)?.unwrap_or_default().to_vec();
    let len = if part.is_empty() { data.len() } else { data.len().max(start + part.len()) };
    check_value_len(len)?;
    if !part.is_empty() {
        data.resize(len, 0);
        data[start..][..part.len()].copy_from_slice(part);
        keyspace.put(key, data.into(), Expiry::Keep)?;
    }
    Ok(RespReply::Integer(len as i64))
}
