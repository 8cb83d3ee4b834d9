//! The commands for parts of a string. Those that write log the whole string.

use bytes::Bytes;
use switchboard_engine::{Expiry, ValueKind};

use crate::{
    RespError, RespReply,
    keyspace::Keyspace,
    replies::parse_number,
    results::{RespResult, check_value_len, expect_kind},
};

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
