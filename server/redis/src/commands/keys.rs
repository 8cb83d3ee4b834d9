//! The commands for keys of any kind.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_api::limits::VALUE_BYTES_MAX;
use switchboard_engine::{
    Expiry, FieldAction, Fields, ValueKey, ValueKind, ValueOperation, WriteValue,
};
use switchboard_node::{DataSelection, StoreNode, ValueView};
use tokio::time::Instant;

use super::fields;
use crate::{
    DumpedValue, RespError, RespReply,
    execution::plan::{CommandPlan, KeyStep, RespStep},
    limits::{RESP_DATABASES, VALUE_HOLD_MAX},
    replies::parse_number,
    results::{RespResult, check_value_len, check_write, count_applied, is_applied, name_kind},
    server::namespace_of_database,
    writes::{build_delete, expect_version},
};

pub(super) fn delete(plan: &mut CommandPlan, keys: &[Bytes]) -> RespResult<()> {
    count(plan, keys, |key, _| RespStep::Write(build_delete(key), count_applied))
}

pub(super) fn count_existing(plan: &mut CommandPlan, keys: &[Bytes]) -> RespResult<()> {
    count(plan, keys, |key, _| {
        RespStep::Inspect(key, |it| Ok(RespReply::Integer(it.is_some().into())))
    })
}

fn count(plan: &mut CommandPlan, keys: &[Bytes], step: KeyStep) -> RespResult<()> {
    // Without a sum, the step can share a batch with those of other commands.
    if keys.len() > 1 {
        plan.push(RespStep::Sum(keys.len(), RespReply::Integer))?;
    }
    plan.for_each_key(keys, 1, step)
}

pub(super) fn type_of(plan: &mut CommandPlan, key: &Bytes) -> RespResult<()> {
    plan.inspect(key, |value| Ok(RespReply::status(value.map_or("none", |it| name_kind(it.kind)))))
}

pub(super) fn flush(plan: &mut CommandPlan, is_all: bool, options: &[Bytes]) -> RespResult<()> {
    let is_mode = |it: &Bytes| matches!(&it.to_ascii_lowercase()[..], b"sync" | b"async");
    if options.len() > 1 || !options.iter().all(is_mode) {
        return Err(RespError::SYNTAX);
    }
    let namespaces = match is_all {
        true => (0..RESP_DATABASES).map(namespace_of_database).collect(),
        false => vec![plan.namespace.clone()],
    };
    let store = plan.server.store.clone();
    plan.push(RespStep::RunOnKeys(Box::pin(async move {
        store.values.flush(&namespaces).await?;
        Ok(RespReply::OK)
    })))
}

pub(super) fn rename(plan: &mut CommandPlan, keys: &[Bytes], replaces: bool) -> RespResult<()> {
    let (store, from, to) = (plan.server.store.clone(), plan.key(&keys[0])?, plan.key(&keys[1])?);
    plan.push(RespStep::RunOnKeys(Box::pin(async move {
        let is_moved = move_value(&store, from, to, replaces).await?;
        Ok(if replaces { RespReply::OK } else { RespReply::Integer(is_moved.into()) })
    })))
}

/// Writes the new key, and then deletes the old one if it is unchanged. So a value is never lost.
///
/// If another client has removed the old key in between, a copy that only this call has written is taken
/// back. Any other copy stays, and the call succeeds: it may be that client's result too.
async fn move_value(
    store: &Arc<StoreNode>,
    from: ValueKey,
    to: ValueKey,
    replaces: bool,
) -> RespResult<bool> {
    let write = async |write| check_write(store.values.write_value(write).await);
    let delete =
        |key: &ValueKey| WriteValue::new(key.clone(), ValueOperation::DeleteRenamed, Expiry::Never);
    store.values.check_format_supports_fields(&[&from, &to].map(delete)).await?;
    let deadline = Instant::now() + VALUE_HOLD_MAX;
    // The version of the call's own copy, 0 before it has one, or `None` once it has replaced a value.
    let mut own_version = Some(0);
    let error = loop {
        let value = match store.values.get_value(&from).await? {
            Some(_) if from == to => return Ok(false),
            Some(value) => value,
            None if own_version.is_none() => return Ok(true),
            None => break RespError::new("ERR no such key"),
        };
        if let Err(error) = check_value_len(value.data.len()) {
            break error;
        }
        let expiry = match (value.expires_at_ms, store.replicas.is_cell()) {
            (None, _) => Expiry::Never,
            (Some(at_ms), false) => Expiry::AtMs(at_ms),
            // The clock of another cell may be wrong.
            (_, true) => Expiry::AfterMs(value.ttl_ms),
        };
        let version = value.version;
        let operation = match value.kind {
            ValueKind::String => ValueOperation::Put(value.data),
            kind => {
                ValueOperation::Fields(kind, FieldAction::Put, fields::decode(Some(value), kind)?)
            }
        };
        let put = WriteValue::new(to.clone(), operation, expiry);
        let copied = write(expect_version(put.clone(), own_version)).await?;
        own_version = own_version.and(is_applied(copied).then_some(copied.version));
        if !is_applied(copied) && (!replaces || !is_applied(write(put).await?)) {
            return Ok(false);
        }
        if is_applied(write(expect_version(delete(&from), Some(version))).await?) {
            return Ok(true);
        }
        if Instant::now() >= deadline {
            break RespError::new("TRYAGAIN other clients keep changing this value");
        }
    };
    if let Some(version @ 1..) = own_version {
        write(expect_version(delete(&to), Some(version))).await?;
    }
    Err(error)
}

pub(super) fn dump(plan: &mut CommandPlan, key: &Bytes) -> RespResult<()> {
    plan.push(RespStep::Read(
        plan.key(key)?,
        DataSelection::All,
        Box::new(|value| Ok(RespReply::Bulk(value.map(encode_dump).transpose()?))),
    ))
}

fn encode_dump(value: ValueView) -> RespResult<Bytes> {
    let (kind, copy) = (value.kind, Bytes::copy_from_slice);
    if kind == ValueKind::String {
        return Ok(DumpedValue::String(value.data).encode());
    }
    let fields = fields::decode(Some(value), kind)?;
    let dumped = match kind {
        ValueKind::Set => DumpedValue::Set(fields.iter().map(|(name, _)| copy(name)).collect()),
        _ => DumpedValue::Hash(
            fields.iter().map(|(name, value)| (copy(name), copy(value))).collect(),
        ),
    };
    Ok(dumped.encode())
}

pub(super) fn restore(plan: &mut CommandPlan, arguments: &[Bytes]) -> RespResult<()> {
    let [key, time, payload, options @ ..] = arguments else { return Err(RespError::SYNTAX) };
    let (mut if_version, mut is_date, mut options) = (Some(0), false, options.iter());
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
    };
    let put = WriteValue::new(plan.key(key)?, operation, expiry);
    plan.write(expect_version(put, if_version), |result| {
        let busy = RespReply::Error(RespError::new("BUSYKEY Target key name already exists."));
        if is_applied(result) { RespReply::OK } else { busy }
    })
}
