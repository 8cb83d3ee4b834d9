//! The calls on values as futures, for an embedded and for a replicated store.

use std::{fmt, pin::Pin, sync::Arc, time::Duration};

use super::{
    AsyncValueWatch, Batch, ValueError,
    scope::{ValueScope, allow_conflict},
};
use crate::{
    Command, Expiry, Value, ValueKey, ValueOperation, ValueReply, WriteValue,
    limits::CLEARED_AT_ONCE,
};

/// What a call of a [`ValueBackend`] returns.
#[doc(hidden)]
pub type BackendFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ValueError>> + Send + 'a>>;

/// The store behind [`AsyncValues`]. It is for the crates of this project, and may change.
#[doc(hidden)]
pub trait ValueBackend: Send + Sync {
    /// Reads from memory. `None` if the read has to wait.
    fn get_now(&self, key: &ValueKey) -> Option<Option<Value>>;
    /// Called if [`Self::get_now`] has no answer.
    fn get(&self, key: ValueKey) -> BackendFuture<'_, Option<Value>>;
    /// Commits a `WriteValue` or a `WriteBatch` under the store's memory limit. A refusal is an error:
    /// see [`ValueError::check_outcome`].
    fn write(&self, command: Command) -> BackendFuture<'_, ValueReply>;
    /// See [`Values::scan`](crate::Values::scan).
    fn scan(
        &self,
        prefix: ValueKey,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> BackendFuture<'_, Vec<Value>>;
    /// Returns when the watch has started.
    fn watch(&self, prefix: ValueKey) -> BackendFuture<'_, AsyncValueWatch>;
    /// The current time for [`ValueInfo::expires_at_log_time_ms`](crate::ValueInfo) of this value, if
    /// it is known without waiting.
    fn log_time_ms(&self, key: &ValueKey, value: &Value) -> Option<u64>;
}

/// The values of one namespace, for async programs on any runtime. [`AsyncStore`](crate::AsyncStore)
/// and the replicated store dereference and convert to it, so code that takes it works with both.
///
/// The calls are those of [`Values`](crate::Values). A write waits for its commit and needs no thread.
/// If its future is dropped, it takes effect completely or not at all.
#[derive(Clone)]
pub struct AsyncValues {
    backend: Arc<dyn ValueBackend>,
    namespace: Arc<[u8]>,
    user: Option<Arc<[u8]>>,
}

impl fmt::Debug for AsyncValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AsyncValues(\"{}\")", self.namespace.escape_ascii())
    }
}

impl AsyncValues {
    #[doc(hidden)]
    pub fn new(backend: Arc<dyn ValueBackend>) -> Self {
        Self { backend, namespace: Arc::default(), user: None }
    }

    /// The same namespace and user on another backend.
    #[doc(hidden)]
    #[must_use]
    pub fn with_backend(&self, backend: Arc<dyn ValueBackend>) -> Self {
        Self { backend, ..self.clone() }
    }

    /// See [`Values::in_namespace`](crate::Values::in_namespace).
    #[must_use]
    pub fn in_namespace(&self, namespace: impl AsRef<[u8]>) -> Self {
        Self { namespace: namespace.as_ref().into(), ..self.clone() }
    }

    /// See [`Values::of_user`](crate::Values::of_user).
    #[must_use]
    pub fn of_user(&self, user: impl AsRef<[u8]>) -> Self {
        Self { user: Some(user.as_ref().into()), ..self.clone() }
    }

    pub(super) fn scope(&self) -> ValueScope<'_> {
        ValueScope { user: self.user.as_deref(), namespace: &self.namespace }
    }

    fn write(&self, write: WriteValue) -> BackendFuture<'_, ValueReply> {
        self.backend.write(Command::WriteValue(write))
    }

    /// Reads a value that has not expired. A small one in this process is read at once.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, ValueError> {
        let key = self.scope().key(key.as_ref())?;
        match self.backend.get_now(&key) {
            Some(found) => Ok(found),
            None => self.backend.get(key).await,
        }
    }

    /// See [`Values::get_sliding`](crate::Values::get_sliding).
    pub async fn get_sliding(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Value>, ValueError> {
        let Some(value) = self.get(key.as_ref()).await? else { return Ok(None) };
        let now_ms = self.backend.log_time_ms(&self.scope().key(key.as_ref())?, &value);
        let Some(renewal) = self.scope().renew(value.info(), ttl, now_ms)? else {
            return Ok(Some(value));
        };
        allow_conflict(self.write(renewal).await)?;
        self.get(key).await
    }

    /// Creates or replaces a value, and returns its version.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        let put = self.scope().put(key.as_ref(), value.as_ref(), expiry.into(), None)?;
        Ok(self.write(put).await?.version)
    }

    /// See [`Values::put_if_absent`](crate::Values::put_if_absent).
    pub async fn put_if_absent(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        self.put_if_version(key, 0, value, expiry).await
    }

    /// See [`Values::put_if_version`](crate::Values::put_if_version).
    pub async fn put_if_version(
        &self,
        key: impl AsRef<[u8]>,
        version: u64,
        value: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        let put = self.scope().put(key.as_ref(), value.as_ref(), expiry.into(), Some(version))?;
        Ok(self.write(put).await?.version)
    }

    /// See [`Values::update`](crate::Values::update).
    pub async fn update<V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<V>,
    ) -> Result<Option<V>, ValueError> {
        let change = |old: Option<&Value>| Ok(change(old.map(|it| &**it)));
        self.try_update(key.as_ref(), expiry.into(), change).await
    }

    pub(super) async fn try_update<V: AsRef<[u8]>>(
        &self,
        key: &[u8],
        expiry: Expiry,
        mut change: impl FnMut(Option<&Value>) -> Result<Option<V>, ValueError>,
    ) -> Result<Option<V>, ValueError> {
        loop {
            let old = self.get(key).await?;
            let (version, new) = (old.as_ref().map_or(0, Value::version), change(old.as_ref())?);
            let write = self.scope().replace(key, version, new.as_ref().map(V::as_ref), expiry)?;
            if allow_conflict(self.write(write).await)?.is_some() {
                return Ok(new);
            }
        }
    }

    /// See [`Values::apply`](crate::Values::apply). In a replicated store, all writes must have one key
    /// or one user.
    pub async fn apply(&self, batch: &Batch) -> Result<u64, ValueError> {
        let Some(batch) = batch.build(self.scope())? else { return Ok(0) };
        Ok(self.backend.write(Command::WriteBatch(batch)).await?.version)
    }

    /// Removes a value. Returns whether there was one.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, ValueError> {
        Ok(self.write(self.scope().delete(key.as_ref(), None)?).await?.is_applied())
    }

    /// See [`Values::delete_if_version`](crate::Values::delete_if_version).
    pub async fn delete_if_version(
        &self,
        key: impl AsRef<[u8]>,
        version: u64,
    ) -> Result<(), ValueError> {
        self.write(self.scope().delete(key.as_ref(), Some(version))?).await.map(drop)
    }

    /// See [`Values::delete_all`](crate::Values::delete_all).
    pub async fn delete_all(&self) -> Result<u64, ValueError> {
        Ok(self.write(self.scope().delete_all()?).await?.number.unsigned_abs())
    }

    /// See [`Values::clear`](crate::Values::clear).
    pub async fn clear(&self) -> Result<u64, ValueError> {
        if self.user.is_some() {
            return self.delete_all().await;
        }
        let (mut count, mut after) = (0, None::<Value>);
        loop {
            let page = self.scan("", after.as_ref().map(Value::key), CLEARED_AT_ONCE).await?;
            if page.is_empty() {
                return Ok(count);
            }
            // Single deletes, because the keys may lie in several shards. They share their syncs.
            let delete = |it: &Value| Ok(self.write(self.scope().delete(it.key(), None)?));
            let deletes: Result<Vec<_>, ValueError> = page.iter().map(delete).collect();
            let replies = futures_util::future::try_join_all(deletes?).await?;
            count += replies.into_iter().filter(|reply| reply.is_applied()).count() as u64;
            after = page.into_iter().next_back();
        }
    }

    /// See [`Values::touch`](crate::Values::touch).
    pub async fn touch(
        &self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<bool, ValueError> {
        let touch = self.scope().write(key.as_ref(), ValueOperation::Touch, expiry.into(), None)?;
        Ok(self.write(touch).await?.is_applied())
    }

    /// See [`Values::increment`](crate::Values::increment).
    pub async fn increment(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        expiry: impl Into<Expiry>,
    ) -> Result<i64, ValueError> {
        let add =
            self.scope().write(key.as_ref(), ValueOperation::Increment(by), expiry.into(), None)?;
        Ok(self.write(add).await?.number)
    }

    /// See [`Values::scan`](crate::Values::scan).
    pub async fn scan(
        &self,
        prefix: impl AsRef<[u8]>,
        after: Option<&[u8]>,
        max: usize,
    ) -> Result<Vec<Value>, ValueError> {
        after.map(|key| self.scope().key(key)).transpose()?;
        self.backend.scan(self.scope().key(prefix.as_ref())?, after.map(<[u8]>::to_vec), max).await
    }

    /// Follows all later changes of the values whose keys have `prefix`.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<AsyncValueWatch, ValueError> {
        self.backend.watch(self.scope().key(prefix.as_ref())?).await
    }
}
