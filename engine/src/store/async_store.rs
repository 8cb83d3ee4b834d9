//! The embedded store for async programs.

use std::{ops::Deref, sync::Arc, time::Duration};

use bytes::Bytes;

use super::{
    AsyncValueWatch, AsyncValues, BackendFuture, Store, StoreError, ValueBackend, ValueError,
    Values,
    directory::{Directory, backend::keep_store_alive},
    process::{CallStyle, unblock},
    scope::ValueScope,
    values::check_reply,
};
use crate::{
    command::{Command, ValueReply},
    shard::TakeRequest,
    storage::body_files::measure_read_buffer,
    value::{ExpiredValue, Expiry, ExpiryReceipt, Value, ValueKey},
};

/// A [`Store`] whose calls are futures, for any async runtime. Clones share the store. It has all calls
/// of [`AsyncValues`].
///
/// ```
/// use switchboard_engine::{AsyncStore, ValueError};
///
/// async fn count_visit(store: &AsyncStore) -> Result<i64, ValueError> {
///     store.put("last visitor", "alice", None).await?;
///     store.increment("visits", 1, None).await
/// }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncStore {
    store: Arc<Store>,
    values: AsyncValues,
}

impl From<Store> for AsyncStore {
    fn from(store: Store) -> Self {
        let store = Arc::new(store);
        let backend = Arc::new(EmbeddedBackend { store: store.clone() });
        Self { values: AsyncValues::embedded(backend, store.update_turns.clone()), store }
    }
}

impl From<AsyncStore> for AsyncValues {
    fn from(store: AsyncStore) -> Self {
        store.values
    }
}

impl From<Store> for AsyncValues {
    fn from(store: Store) -> Self {
        AsyncStore::from(store).into()
    }
}

impl From<AsyncStore> for Directory {
    fn from(store: AsyncStore) -> Self {
        store.directory()
    }
}

impl From<Store> for Directory {
    fn from(store: Store) -> Self {
        AsyncStore::from(store).into()
    }
}

impl Deref for AsyncStore {
    type Target = AsyncValues;

    fn deref(&self) -> &AsyncValues {
        &self.values
    }
}

impl AsyncStore {
    /// The session directory and the offline queue. Like a clone, it keeps the store open.
    #[must_use]
    pub fn directory(&self) -> Directory {
        let directory = self.store.directory.to_directory(CallStyle::Async);
        keep_store_alive(directory, self.store.clone())
    }

    /// Selects the namespace for all methods but [`Self::run`].
    #[must_use]
    pub fn in_namespace(&self, namespace: impl AsRef<[u8]>) -> Self {
        Self { store: self.store.clone(), values: self.values.in_namespace(namespace) }
    }

    /// Selects the user for all methods but [`Self::run`].
    #[must_use]
    pub fn of_user(&self, user: impl AsRef<[u8]>) -> Self {
        Self { store: self.store.clone(), values: self.values.of_user(user) }
    }

    /// Makes any calls of [`Store`], on a pool of threads. Each running `call` takes one thread, and
    /// goes on if the future is dropped.
    pub async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> T {
        // In a forked child, `call` gets the refusals of the store.
        if !self.store.is_forked() {
            self.store.committer.dropped_writes.wait(None).await;
        }
        let store = Arc::clone(&self.store);
        unblock(move || call(&store)).await
    }

    /// See [`AsyncValues::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, ValueError> {
        self.values.get(key).await
    }

    /// See [`AsyncValues::put`].
    pub async fn put(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        self.values.put(key.into(), value.into(), expiry.into()).await
    }

    /// See [`AsyncValues::touch`].
    pub async fn touch(
        &self,
        key: impl Into<Vec<u8>>,
        expiry: impl Into<Expiry>,
    ) -> Result<bool, ValueError> {
        self.values.touch(key.into(), expiry.into()).await
    }

    /// See [`AsyncValues::delete`].
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool, ValueError> {
        self.values.delete(key.into()).await
    }

    /// See [`Store::close`]. While other clones exist, it only syncs, and the last of them closes the
    /// store. From now on, a [take](AsyncValues::take_expired) of any clone fails instead of waiting.
    pub async fn close(self) -> Result<(), StoreError> {
        let Self { store, values } = self;
        store.committer.check_usable()?;
        store.expiries.end_waits();
        let backend = values.downgrade_backend();
        drop(values);
        store.committer.dropped_writes.wait(None).await;
        let pooled_reads = store.pooled_reads.clone();
        let close = move || {
            // Only the last handle waits for reads, because that wait holds up all further reads.
            if backend.strong_count() > 0 {
                let synced = store.sync();
                return Arc::into_inner(store).map_or(synced, Store::close);
            }
            let _no_read_runs = pooled_reads.write();
            match Arc::try_unwrap(store) {
                Ok(store) => store.close(),
                Err(shared) => shared.sync(),
            }
        };
        unblock(close).await
    }
}

struct EmbeddedBackend {
    store: Arc<Store>,
}

impl EmbeddedBackend {
    /// Runs a read that may wait for the disk, on the store's pool. `read` gets the values in the scope
    /// of `name`, and its key. Until it starts, it does not keep the store open.
    async fn read_on_pool<T: Send + 'static>(
        &self,
        name: ValueKey,
        buffer_bytes: usize,
        read: impl FnOnce(Values<'_>, &[u8]) -> Result<T, ValueError> + Send + 'static,
    ) -> Result<T, ValueError> {
        let store = Arc::downgrade(&self.store);
        let pooled_reads = self.store.pooled_reads.clone();
        let job = move || {
            let _running = pooled_reads.read();
            let store = store.upgrade().ok_or(StoreError::Closed)?;
            let (user, namespace, key) = name.parts();
            let user = if user.is_empty() { None } else { Some(user) };
            let scope = ValueScope { user, namespace };
            read(Values { store: &store, scope }, key)
        };
        self.store.shard.read_pool().spawn(buffer_bytes, job).await
    }

    /// Reads a value that [`Self::get_now`] has not returned: it is large, or has just expired.
    async fn load(&self, key: ValueKey) -> Result<Option<Value>, ValueError> {
        let shard = &self.store.shard;
        let get = |values: Values<'_>, key: &[u8]| values.get(key);
        match shard.peek_value(&key).filter(|info| self.store.is_live(info)) {
            Some(info) if shard.is_value_in_memory(&info) => {
                Ok(shard.load_value(info).map_err(StoreError::from)?)
            }
            Some(info) => self.read_on_pool(key, measure_read_buffer(info.size()), get).await,
            None => self.read_on_pool(key, 0, get).await,
        }
    }

    /// Like [`Self::read_on_pool`], for a call that reads many values.
    fn read_many<T: Send + 'static>(
        &self,
        name: ValueKey,
        call: impl FnOnce(Values<'_>, &[u8]) -> Result<T, ValueError> + Send + 'static,
    ) -> BackendFuture<'_, T> {
        Box::pin(async move {
            self.store.check_usable()?;
            self.store.committer.dropped_writes.wait(None).await;
            self.read_on_pool(name, 0, call).await
        })
    }
}

impl ValueBackend for EmbeddedBackend {
    fn check_usable(&self) -> Result<(), ValueError> {
        self.store.check_usable()
    }

    fn get_now(&self, key: &ValueKey) -> Option<Option<Value>> {
        let committer = &self.store.committer;
        if committer.check_usable().is_err() || committer.dropped_writes.may_change(key) {
            return None;
        }
        let Some(info) = self.store.shard.find_value(key) else { return Some(None) };
        if !self.store.is_live(&info) {
            return None;
        }
        let value = info.into_small_value().ok()?;
        Some(Some(value))
    }

    fn get(&self, key: ValueKey) -> BackendFuture<'_, Option<Value>> {
        Box::pin(async move {
            self.store.check_usable()?;
            self.store.committer.dropped_writes.wait(Some(&key)).await;
            match self.get_now(&key) {
                Some(found) => Ok(found),
                None => self.load(key).await,
            }
        })
    }

    fn get_with_ttl(&self, key: ValueKey) -> BackendFuture<'_, Option<(Value, Duration)>> {
        Box::pin(async move {
            let Some(value) = self.get(key).await? else { return Ok(None) };
            let left = self.store.time_left(&value);
            Ok(Some((value, left)))
        })
    }

    fn get_for_update(&self, key: ValueKey, _: u32) -> BackendFuture<'_, Option<Value>> {
        self.get(key)
    }

    fn write(&self, command: Command) -> BackendFuture<'_, ValueReply> {
        Box::pin(async move {
            let (command, memory_bytes_max) = self.store.prepare_write(command)?;
            let namespace = command.copy_value_namespace();
            let reply = self.store.committer.write_async(command).await?;
            check_reply(&reply, &namespace, memory_bytes_max)
        })
    }

    fn scan(
        &self,
        prefix: ValueKey,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> BackendFuture<'_, Vec<Value>> {
        self.read_many(prefix, move |values, prefix| values.scan(prefix, after.as_deref(), max))
    }

    fn count(&self, scope: ValueKey) -> BackendFuture<'_, u64> {
        Box::pin(async move {
            self.store.check_usable()?;
            self.store.committer.dropped_writes.wait(None).await;
            Ok(self.store.shard.count_values(&scope))
        })
    }

    fn list_namespaces(&self, scope: ValueKey) -> BackendFuture<'_, Vec<Vec<u8>>> {
        self.read_many(scope, |values, _| values.namespaces())
    }

    fn watch(&self, prefix: ValueKey) -> BackendFuture<'_, AsyncValueWatch> {
        Box::pin(async move {
            self.store.check_usable()?;
            self.store.committer.dropped_writes.wait(None).await;
            Ok(AsyncValueWatch::of_store(&self.store, prefix))
        })
    }

    fn set_expiry_rule(
        &self,
        namespace: Bytes,
        lifetime: Option<Duration>,
    ) -> BackendFuture<'_, ()> {
        Box::pin(self.store.expiries.set_rule(namespace, lifetime, CallStyle::Async))
    }

    fn take_expired(&self, request: TakeRequest) -> BackendFuture<'_, Vec<ExpiredValue>> {
        Box::pin(self.store.expiries.take(request, CallStyle::Async))
    }

    fn ack_expired(&self, namespace: Bytes, receipts: Vec<ExpiryReceipt>) -> BackendFuture<'_, ()> {
        Box::pin(self.store.expiries.ack(namespace, receipts, CallStyle::Async))
    }
}
