//! The commands for keys of any kind.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_api::{
    limits::VALUE_BYTES_MAX,
    v1::{
        GetValuesRequest, StoredValue, ValueKind, ValueRef, ValueWrite,
        value_write::{Expiry, Operation},
    },
};
use switchboard_engine::Fields;
use switchboard_redis::{DumpedValue, RespError, RespReply};
use tokio::time::Instant;

use super::{
    fields,
    plan::{CommandPlan, KeyStep, RespStep},
    replies::parse_number,
    results::{
        RespResult, check_value_len, check_write, count_applied, from_status, is_applied, name_kind,
    },
    server::namespace_of_database,
};
use crate::{
    limits::{RESP_DATABASES, VALUE_HOLD_MAX},
    store_node::StoreNode,
};

pub(super) fn delete(plan: &mut CommandPlan, keys: &[Bytes]) -> RespResult<()> {
    count(plan, keys, |key, _| {
        RespStep::Write(ValueWrite::new(Operation::Delete, key), count_applied)
    })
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
    plan.inspect(key, |value| {
        Ok(RespReply::status(value.map_or("none", |it| name_kind(it.kind()))))
    })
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
        store.values.flush(&namespaces).await.map(|()| RespReply::OK).map_err(from_status)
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
    from: ValueRef,
    to: ValueRef,
    replaces: bool,
) -> RespResult<bool> {
    let write =
        async |write| check_write(store.values.write_value(write).await.map_err(from_status)?);
    let delete = |key: &ValueRef| ValueWrite::new(Operation::DeleteRenamed, key.clone());
    store
        .values
        .check_format_supports_fields(&[&from, &to].map(delete))
        .await
        .map_err(from_status)?;
    let deadline = Instant::now() + VALUE_HOLD_MAX;
    // The version of the call's own copy, 0 before it has one, or `None` once it has replaced a value.
    let mut own_version = Some(0);
    let error = loop {
        let value = match store.values.get_value(from.clone()).await.map_err(from_status)? {
            Some(_) if from == to => return Ok(false),
            Some(value) => value,
            None if own_version.is_none() => return Ok(true),
            None => break RespError::new("ERR no such key"),
        };
        if let Err(error) = check_value_len(value.data.len()) {
            break error;
        }
        let expiry = match (value.expires_at_ms, store.replicas.is_cell()) {
            (0, _) => None,
            (at_ms, false) => Some(Expiry::ExpiresAtMs(at_ms)),
            // The clock of another cell may be wrong.
            (_, true) => Some(Expiry::TtlMs(value.ttl_ms)),
        };
        let put =
            ValueWrite { kind: value.kind, expiry, ..ValueWrite::put(to.clone(), value.data) };
        let copied = write(ValueWrite { if_version: own_version, ..put.clone() }).await?;
        own_version = own_version.and(is_applied(copied).then_some(copied.version));
        if !is_applied(copied) && (!replaces || !is_applied(write(put).await?)) {
            return Ok(false);
        }
        if is_applied(write(delete(&from).expecting_version(value.version)).await?) {
            return Ok(true);
        }
        if Instant::now() >= deadline {
            break RespError::new("TRYAGAIN other clients keep changing this value");
        }
    };
    if let Some(version @ 1..) = own_version {
        write(delete(&to).expecting_version(version)).await?;
    }
    Err(error)
}

pub(super) fn dump(plan: &mut CommandPlan, key: &Bytes) -> RespResult<()> {
    let request = GetValuesRequest { keys: vec![plan.key(key)?], ..Default::default() };
    plan.push(RespStep::Read(
        request,
        Box::new(|value| Ok(RespReply::Bulk(value.map(encode_dump).transpose()?))),
    ))
}

fn encode_dump(value: StoredValue) -> RespResult<Bytes> {
    let (kind, copy) = (value.kind(), Bytes::copy_from_slice);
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
        Ok(0) => None,
        Ok(ms) => Some(if is_date { Expiry::ExpiresAtMs(ms) } else { Expiry::TtlMs(ms) }),
        Err(_) => return Err(RespError::new("ERR Invalid TTL value, must be >= 0")),
    };
    let (kind, data) = match DumpedValue::decode(payload, VALUE_BYTES_MAX)? {
        DumpedValue::String(data) => (ValueKind::String, data),
        DumpedValue::Hash(fields) => (ValueKind::Hash, Fields::from_iter(fields).encode()),
        DumpedValue::Set(names) => {
            (ValueKind::Set, Fields::from_iter(names.iter().map(|name| (name, b""))).encode())
        }
    };
    let put = ValueWrite::put(plan.key(key)?, data);
    plan.write(ValueWrite { kind: kind.into(), expiry, if_version, ..put }, |result| {
        let busy = RespReply::Error(RespError::new("BUSYKEY Target key name already exists."));
        if is_applied(result) { RespReply::OK } else { busy }
    })
}
