//! What [`AsyncValues`](crate::AsyncValues) needs of a store: embedded, replicated or remote.

use std::{pin::Pin, time::Duration};

use bytes::Bytes;

use super::{AsyncValueWatch, ValueError};
use crate::{
    command::{Command, ValueReply},
    shard::TakeRequest,
    value::{ExpiredValue, ExpiryReceipt, Value, ValueKey},
};

/// What a call of a [`ValueBackend`] returns.
pub type BackendFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ValueError>> + Send + 'a>>;

/// The store behind [`AsyncValues`](crate::AsyncValues). It is for the crates of this project, and may
/// change.
pub trait ValueBackend: Send + Sync {
    /// Fails if the store is closed, or if this process must not use it or any of its locks.
    fn check_usable(&self) -> Result<(), ValueError> {
        Ok(())
    }
    /// Reads from memory. `None` if the read has to wait.
    fn get_now(&self, key: &ValueKey) -> Option<Option<Value>>;
    /// Called if [`Self::get_now`] has no answer.
    fn get(&self, key: ValueKey) -> BackendFuture<'_, Option<Value>>;
    /// Also returns the time that an expiring value has left by the store's clock, or zero if that is
    /// unknown.
    fn get_with_ttl(&self, key: ValueKey) -> BackendFuture<'_, Option<(Value, Duration)>>;
    /// Reads the current value for an update that has had `conflicts` so far. A cluster answers when
    /// it is the caller's turn.
    fn get_for_update(&self, key: ValueKey, conflicts: u32) -> BackendFuture<'_, Option<Value>>;
    /// Commits a `WriteValue` or a `WriteBatch` under the store's memory limit. A refusal is an error:
    /// see [`ValueReply::check_outcome`].
    fn write(&self, command: Command) -> BackendFuture<'_, ValueReply>;
    /// See [`Values::scan`](crate::Values::scan).
    fn scan(
        &self,
        prefix: ValueKey,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> BackendFuture<'_, Vec<Value>>;
    /// Counts the values with the user and the namespace of `scope`.
    fn count(&self, scope: ValueKey) -> BackendFuture<'_, u64>;
    /// Lists the namespaces of the user of `scope`, in any order.
    fn list_namespaces(&self, scope: ValueKey) -> BackendFuture<'_, Vec<Vec<u8>>>;
    /// Returns when the watch has started.
    fn watch(&self, prefix: ValueKey) -> BackendFuture<'_, AsyncValueWatch>;
    /// Makes all shards keep the expired values of a namespace, or with `None` discard them.
    fn set_expiry_rule(
        &self,
        namespace: Bytes,
        lifetime: Option<Duration>,
    ) -> BackendFuture<'_, ()>;
    /// The result is empty only at the end of the wait.
    fn take_expired(&self, request: TakeRequest) -> BackendFuture<'_, Vec<ExpiredValue>>;
    /// Takes 1 to [`ACKED_NOTICES_MAX`](crate::limits::ACKED_NOTICES_MAX) receipts of any shards.
    fn ack_expired(&self, namespace: Bytes, receipts: Vec<ExpiryReceipt>) -> BackendFuture<'_, ()>;
}
