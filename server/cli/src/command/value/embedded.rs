//! `value get|list --data DIR`

use std::path::Path;

use bytes::Bytes;
use switchboard_api::v1::{StoredValue, ValueRef};
use switchboard_engine::{Store, StoreError, ValueError, ValueInfo, Values, internal::list_infos};
use switchboard_output::CommandError;

use crate::command::store_snapshot::{SnapshotReadError, read_snapshot};

pub(super) fn get(dir: &Path, name: &ValueRef) -> Result<Option<StoredValue>, CommandError> {
    let read = |store: &Store| select_scope(store, name).get(&name.key).map_err(classify_error);
    let value = read_snapshot(dir, read)?;
    Ok(value.map(|it| StoredValue { data: Bytes::copy_from_slice(&it), ..describe(it.info()) }))
}

pub(super) fn list(dir: &Path, prefix: &ValueRef) -> Result<Vec<StoredValue>, CommandError> {
    let read = |store: &Store| {
        list_infos(select_scope(store, prefix).prefix(&prefix.key)).map_err(classify_error)
    };
    Ok(read_snapshot(dir, read)?.iter().map(describe).collect())
}

fn select_scope<'a>(store: &'a Store, name: &'a ValueRef) -> Values<'a> {
    let values = store.values().in_namespace(&name.namespace);
    if name.user.is_empty() { values } else { values.of_user(&name.user) }
}

/// An embedded store has only strings, which is the default kind.
fn describe(info: &ValueInfo) -> StoredValue {
    StoredValue {
        key: Bytes::copy_from_slice(info.key()),
        version: info.version(),
        expires_at_ms: info.expires_at_ms().unwrap_or(0),
        size: info.size() as u32,
        ..Default::default()
    }
}

fn classify_error(error: ValueError) -> SnapshotReadError {
    match error {
        ValueError::Store(StoreError::Fetch(error)) => SnapshotReadError::Fetch(error),
        error => SnapshotReadError::Other(CommandError::new(error)),
    }
}
