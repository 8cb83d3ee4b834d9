//! The calls on values as futures, for an embedded, a replicated and a remote store.

use std::{
    fmt,
    ops::RangeBounds,
    sync::{Arc, Weak},
    time::Duration,
};

use super::{
    AsyncValueWatch, BackendFuture, Batch, UpdateTurns, ValueBackend, ValueError,
    fences::WriteFences,
    scope::{SlidingRead, ValueScope, allow_conflict},
};
use crate::{
    command::{Command, ValueOperation, ValueReply, WriteValue},
    limits::{CLEARED_AT_ONCE, VALUE_PAGE_MAX},
    value::{Expiry, UpdateAction, UpdateExpiry, Value, ValueKey},
};

/// An async read of a range begins with a page of this many values, because the range may end early.
const RANGE_FIRST_PAGE: usize = 16;

/// The values of one namespace, for async programs. [`AsyncStore`](crate::AsyncStore), the replicated
/// store and a client of the SDK convert to it, so code that takes it works with all three.
///
/// The calls are those of [`Values`](crate::Values). A write waits for its commit and needs no thread.
/// If its future is dropped, it takes effect completely or not at all, and never after a later call on
/// the same store or client.
#[derive(Clone)]
pub struct AsyncValues {
    backend: Arc<dyn ValueBackend>,
    turns: UpdateTurns,
    /// `None` for an embedded store, which keeps dropped writes in order by itself.
    fences: Option<Arc<WriteFences>>,
    /// True if `get` may miss the latest writes.
    allows_stale: bool,
    namespace: Arc<[u8]>,
    user: Option<Arc<[u8]>>,
}

impl fmt::Debug for AsyncValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AsyncValues(\"{}\")", self.namespace.escape_ascii())
    }
}

impl AsyncValues {
    pub(super) fn embedded(backend: Arc<dyn ValueBackend>, turns: UpdateTurns) -> Self {
        let namespace = Arc::default();
        Self { backend, turns, fences: None, allows_stale: false, namespace, user: None }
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

    /// A reference that counts the handles of the store.
    pub(super) fn downgrade_backend(&self) -> Weak<dyn ValueBackend> {
        Arc::downgrade(&self.backend)
    }

    pub(super) fn backend(&self) -> &dyn ValueBackend {
        &*self.backend
    }

    pub(super) fn scope(&self) -> ValueScope<'_> {
        ValueScope { user: self.user.as_deref(), namespace: &self.namespace }
    }

    fn write(&self, write: WriteValue) -> BackendFuture<'_, ValueReply> {
        self.commit(Command::WriteValue(write))
    }

    /// Waits for the updates that have reserved a key of `command`, and then commits it.
    fn commit(&self, command: Command) -> BackendFuture<'_, ValueReply> {
        if !self.turns.has_reservations() {
            return self.commit_now(command);
        }
        Box::pin(async move {
            self.backend.check_usable()?;
            for end in self.turns.list_reservations(&command) {
                let _closed = end.recv().await;
            }
            self.commit_now(command).await
        })
    }

    fn commit_now(&self, command: Command) -> BackendFuture<'_, ValueReply> {
        match &self.fences {
            Some(fences) => Box::pin(fences.write(&*self.backend, command)),
            None => self.backend.write(command),
        }
    }

    /// What a read of `key` has to wait for, if a write to it was abandoned.
    #[inline]
    fn fence_key(&self, key: &ValueKey) -> Option<BackendFuture<'_, ()>> {
        let fences = self.fences.as_ref()?;
        let is_due = !self.allows_stale && fences.is_due(key);
        is_due.then(|| fences.commit_for_key(&*self.backend, key))
    }

    /// Returns the name for a read of many values, once no abandoned write can change them.
    async fn fence_prefix(&self, prefix: &[u8]) -> Result<ValueKey, ValueError> {
        let prefix = self.scope().key(prefix)?;
        if let Some(fences) = &self.fences {
            fences.commit_for_scope(&*self.backend, &prefix).await?;
        }
        Ok(prefix)
    }

    /// Reads a value that has not expired. A small one in this process is read at once.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, ValueError> {
        let key = self.scope().key(key.as_ref())?;
        if let Some(fence) = self.fence_key(&key) {
            fence.await?;
        }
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
        let key = self.scope().key(key.as_ref())?;
        if let Some(fence) = self.fence_key(&key) {
            fence.await?;
        }
        let mut sliding = SlidingRead::new(ttl);
        while let Some((value, left)) = self.backend.get_with_ttl(key.clone()).await? {
            match sliding.plan_renewal(&value, left) {
                Some(renewal) => sliding.note_renewal(self.write(renewal).await)?,
                None => return Ok(Some(value)),
            }
        }
        Ok(None)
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
        expiry: impl Into<UpdateExpiry>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<V>,
    ) -> Result<Option<V>, ValueError> {
        let change = |old: Option<&[u8]>| UpdateAction::put_or_delete(change(old));
        Ok(self.modify(key, expiry, change).await?.into_value())
    }

    /// See [`Values::modify`](crate::Values::modify).
    pub async fn modify<V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<UpdateExpiry>,
        mut change: impl FnMut(Option<&[u8]>) -> UpdateAction<V>,
    ) -> Result<UpdateAction<V>, ValueError> {
        let change = |old: Option<&Value>| Ok(change(old.map(|it| &**it)));
        self.try_update(key.as_ref(), expiry.into(), change).await
    }

    pub(super) async fn try_update<V: AsRef<[u8]>>(
        &self,
        key: &[u8],
        expiry: UpdateExpiry,
        mut change: impl FnMut(Option<&Value>) -> Result<UpdateAction<V>, ValueError>,
    ) -> Result<UpdateAction<V>, ValueError> {
        self.backend.check_usable()?;
        let name = self.scope().key(key)?;
        // An abandoned write must not take effect after a decision to keep the value.
        if let Some(fences) = &self.fences
            && fences.is_due(&name)
        {
            fences.commit_for_key(&*self.backend, &name).await?;
        }
        let mut turn = self.turns.take(&name).await;
        let mut conflicts = 0_u32;
        loop {
            turn.reserve_if_starved(conflicts);
            let old = self.backend.get_for_update(name.clone(), conflicts).await?;
            let action = change(old.as_ref())?;
            let Some(write) = self.scope().replace(key, old.as_ref(), &action, expiry)? else {
                return Ok(action);
            };
            if allow_conflict(self.commit_now(Command::WriteValue(write)).await)?.is_some() {
                return Ok(action);
            }
            conflicts = conflicts.saturating_add(1);
            if turn.is_revoked() {
                turn = self.turns.take(&name).await;
            }
        }
    }

    /// See [`Values::apply`](crate::Values::apply). In a cluster, all writes must have one key or
    /// one user.
    pub async fn apply(&self, batch: &Batch) -> Result<u64, ValueError> {
        let Some(batch) = batch.build(self.scope())? else { return Ok(0) };
        Ok(self.commit(Command::WriteBatch(batch)).await?.version)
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
        let mut count = 0;
        let mut after = None::<Value>;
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
        if let Some(key) = after {
            // Refuses a key that is too long.
            self.scope().key(key)?;
        }
        let prefix = self.fence_prefix(prefix.as_ref()).await?;
        self.backend.scan(prefix, after.map(<[u8]>::to_vec), max).await
    }

    /// Returns the first `max` values whose keys are in a range, such as `"a".."c"` or `"k7"..`, in byte
    /// order. For the next page, start the range after the last key.
    pub async fn range<K: AsRef<[u8]>>(
        &self,
        keys: impl RangeBounds<K>,
        max: usize,
    ) -> Result<Vec<Value>, ValueError> {
        let start = keys.start_bound().map(K::as_ref);
        let end = keys.end_bound().map(K::as_ref);
        let range = self.scope().range(start, end)?;
        let mut after = range.key_before_start();
        let mut values = Vec::new();
        while values.len() < max && !range.is_empty() {
            let page_max = (values.len() * 4).clamp(RANGE_FIRST_PAGE, VALUE_PAGE_MAX);
            let wanted = page_max.min(max - values.len());
            let mut page = self.scan(range.common_key_prefix(), after.as_deref(), wanted).await?;
            let last = page.get(wanted - 1);
            let is_last = last.is_none_or(|last| range.ends_before(last.info().0.name()));
            after = last.map(|last| last.key().to_vec());
            page.retain(|value| range.contains(value.info().0.name()));
            values.append(&mut page);
            if is_last {
                break;
            }
        }
        Ok(values)
    }

    /// See [`Values::count`](crate::Values::count).
    pub async fn count(&self) -> Result<u64, ValueError> {
        self.backend.count(self.fence_prefix(&[]).await?).await
    }

    /// See [`Values::namespaces`](crate::Values::namespaces).
    pub async fn namespaces(&self) -> Result<Vec<Vec<u8>>, ValueError> {
        let mut namespaces = self.backend.list_namespaces(self.fence_prefix(&[]).await?).await?;
        namespaces.sort_unstable();
        Ok(namespaces)
    }

    /// Follows all later changes of the values whose keys have `prefix`. In a cluster, the first
    /// events can be of writes shortly before the call.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<AsyncValueWatch, ValueError> {
        let prefix = self.fence_prefix(prefix.as_ref()).await?;
        self.backend.watch(prefix).await
    }
}

/// The values of a cluster. The backend must keep the request id of each write.
pub fn cluster_values(backend: Arc<dyn ValueBackend>) -> AsyncValues {
    AsyncValues {
        fences: Some(Arc::default()),
        ..AsyncValues::embedded(backend, UpdateTurns::default())
    }
}

/// The same values through a backend whose `get` may be stale.
#[must_use]
pub fn with_stale_backend(values: &AsyncValues, backend: Arc<dyn ValueBackend>) -> AsyncValues {
    AsyncValues { backend, allows_stale: true, ..values.clone() }
}
