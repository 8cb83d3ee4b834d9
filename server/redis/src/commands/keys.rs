//! The commands for keys of any kind.

use bytes::Bytes;
use switchboard_api::limits::VALUE_BYTES_MAX;
use switchboard_engine::{
    Expiry, Fields, SortedSet, ValueKind,
    internal::{FieldAction, ValueOperation},
};
use switchboard_node::{DataSelection, ValueView};

use crate::{
    DumpedValue, RespError, RespReply,
    keyspace::Keyspace,
    replies::parse_number,
    results::{RespResult, build_copy, decode_fields, is_applied, name_kind},
};

pub(super) fn delete(keyspace: &mut Keyspace<'_>, keys: &[Bytes]) -> RespResult {
    let mut count = 0;
    for key in keys {
        count += i64::from(keyspace.delete(key)?);
    }
    Ok(RespReply::Integer(count))
}

pub(super) fn count_existing(keyspace: &mut Keyspace<'_>, keys: &[Bytes]) -> RespResult {
    let mut count = 0;
    for key in keys {
        count += i64::from(keyspace.inspect(key)?.is_some());
    }
    Ok(RespReply::Integer(count))
}

pub(super) fn type_of(keyspace: &mut Keyspace<'_>, key: &[u8]) -> RespResult {
    Ok(RespReply::status(keyspace.inspect(key)?.map_or("none", |value| name_kind(value.kind))))
}

pub(super) fn rename(keyspace: &mut Keyspace<'_>, keys: &[Bytes], replaces: bool) -> RespResult {
    let [from, to] = keys else { return Err(RespError::SYNTAX) };
    let value =
        keyspace.read(from, &DataSelection::All)?.ok_or(RespError::new("ERR no such key"))?;
    let is_due = from != to && (replaces || keyspace.inspect(to)?.is_none());
    if is_due {
        let expiry = value.expires_at_ms.map_or(Expiry::Never, Expiry::AtMs);
        keyspace.change(to, build_copy(value)?, expiry)?;
        keyspace.change(from, ValueOperation::DeleteRenamed, Expiry::Never)?;
    }
    Ok(if replaces { RespReply::OK } else { RespReply::Integer(is_due.into()) })
}

pub(super) fn dump(keyspace: &mut Keyspace<'_>, key: &[u8]) -> RespResult {
    let value = keyspace.read(key, &DataSelection::All)?;
    Ok(RespReply::Bulk(value.map(encode_dump).transpose()?))
}

fn encode_dump(value: ValueView) -> RespResult<Bytes> {
    let kind = value.kind;
    let copy = Bytes::copy_from_slice;
    if kind == ValueKind::String {
        return Ok(DumpedValue::String(value.data).encode());
    }
    let fields = decode_fields(Some(value), kind)?;
    let dumped = match kind {
        ValueKind::Set => DumpedValue::Set(fields.iter().map(|(name, _)| copy(name)).collect()),
        ValueKind::SortedSet => {
            let decode = |(name, score)| Some((copy(name), SortedSet::decode_score(score)?));
            DumpedValue::SortedSet(fields.iter().filter_map(decode).collect())
        }
        _ => DumpedValue::Hash(
            fields.iter().map(|(name, value)| (copy(name), copy(value))).collect(),
        ),
    };
    Ok(dumped.encode())
}

pub(super) fn restore(keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
    let [key, time, payload, options @ ..] = arguments else { return Err(RespError::SYNTAX) };
    let mut if_version = Some(0);
    let mut is_date = false;
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match &option.to_ascii_lowercase()[..] {
            b"replace" => if_version = None,
            b"absttl" => is_date = true,
            // These two only tell Redis what to evict.
            b"idletime" | b"freq" => {
                if parse_number(options.next().ok_or(RespError::SYNTAX)?)? < 0 {
                    let name = String::from_utf8_lossy(option).to_uppercase();
                    return Err(RespError::new(format!("ERR Invalid {name} value, must be >= 0")));
                }
            }
            _ => return Err(RespError::SYNTAX),
        }
    }
    let expiry = match u64::try_from(parse_number(time)?) {
        Ok(0) => Expiry::Never,
        Ok(ms) if is_date => Expiry::AtMs(ms),
        Ok(ms) => Expiry::AfterMs(ms),
        Err(_) => return Err(RespError::new("ERR Invalid TTL value, must be >= 0")),
    };
    let put_fields = |kind, fields| ValueOperation::Fields(kind, FieldAction::Put, fields);
    let operation = match DumpedValue::decode(payload, VALUE_BYTES_MAX)? {
        DumpedValue::String(data) => ValueOperation::Put(data),
        DumpedValue::Hash(fields) => put_fields(ValueKind::Hash, Fields::from_iter(fields)),
        DumpedValue::Set(names) => {
            put_fields(ValueKind::Set, names.iter().map(|name| (name, b"")).collect())
        }
        DumpedValue::SortedSet(members) => {
            let fields =
                members.iter().map(|(name, score)| (name, SortedSet::encode_score(*score)));
            put_fields(ValueKind::SortedSet, fields.collect())
        }
    };
    let mut put = keyspace.prepare(key, operation, expiry)?;
    put.if_version = if_version;
    let busy = RespError::new("BUSYKEY Target key name already exists.");
    if is_applied(keyspace.write(&mut put)?) { Ok(RespReply::OK) } else { Err(busy) }
}
