//! `RENAME` and `RENAMENX` for keys that cannot be atomic together.

use std::sync::Arc;

use switchboard_engine::{Expiry, ValueKey, ValueOperation, WriteValue};
use switchboard_node::StoreNode;
use tokio::time::Instant;

use crate::{
    RespError, RespReply,
    limits::HOLD_MAX,
    results::{CONTENDED, RespResult, build_copy, check_value_len, check_write, is_applied},
};

pub(super) async fn rename(
    store: &Arc<StoreNode>,
    keys: Vec<ValueKey>,
    command: &str,
) -> RespResult {
    let [from, to] = keys.try_into().map_err(|_| RespError::SYNTAX)?;
    let replaces = command == "rename";
    let is_moved = move_value(store, from, to, replaces).await?;
    Ok(if replaces { RespReply::OK } else { RespReply::Integer(is_moved.into()) })
}

/// With `Some(0)`, the value must not exist.
fn expect_version(mut write: WriteValue, version: Option<u64>) -> WriteValue {
    write.if_version = version;
    write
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
    store.values.check_format_supports_writes(&[&from, &to].map(delete)).await?;
    let deadline = Instant::now() + HOLD_MAX;
    // The version of the call's own copy, 0 before it has one, or `None` once it has replaced a value.
    let mut own_version = Some(0);
    let error = loop {
        let value = match store.values.get_value(&from).await? {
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
        let put = WriteValue::new(to.clone(), build_copy(value)?, expiry);
        let copied = write(expect_version(put.clone(), own_version)).await?;
        own_version = own_version.and(is_applied(copied).then_some(copied.version));
        if !is_applied(copied) && (!replaces || !is_applied(write(put).await?)) {
            return Ok(false);
        }
        if is_applied(write(expect_version(delete(&from), Some(version))).await?) {
            return Ok(true);
        }
        if Instant::now() >= deadline {
            break CONTENDED;
        }
    };
    if let Some(version @ 1..) = own_version {
        write(expect_version(delete(&to), Some(version))).await?;
    }
    Err(error)
}
