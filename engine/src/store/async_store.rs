//! The embedded store for async programs.

use std::sync::Arc;

use super::{Store, ValueError, Values};
use crate::{Expiry, Value};

/// A [`Store`] whose calls are futures, for any async runtime. Clones share the store.
///
/// A call that waits for the disk runs on a pool of threads, where concurrent writes share one sync. If
/// its future is dropped, the call takes effect completely or not at all.
///
/// ```
/// use switchboard_engine::{AsyncStore, ValueError};
///
/// async fn count_visit(store: &AsyncStore) -> Result<i64, ValueError> {
///     store.put("last visitor", "alice", None).await?;
///     store.run(|store| store.values().increment("visits", 1, None)).await
/// }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncStore {
    store: Arc<Store>,
    namespace: Arc<[u8]>,
    user: Option<Arc<[u8]>>,
}

impl From<Store> for AsyncStore {
    fn from(store: Store) -> Self {
        Self { store: Arc::new(store), namespace: Arc::default(), user: None }
    }
}

impl AsyncStore {
    /// Selects the namespace for all methods but [`Self::run`].
    #[must_use]
    pub fn in_namespace(&self, namespace: impl AsRef<[u8]>) -> Self {
        Self { namespace: namespace.as_ref().into(), ..self.clone() }
    }

    /// Selects the user for all methods but [`Self::run`].
    #[must_use]
    pub fn of_user(&self, user: impl AsRef<[u8]>) -> Self {
        Self { user: Some(user.as_ref().into()), ..self.clone() }
    }

    /// Makes any calls of [`Store`].
    pub async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> T {
        let store = Arc::clone(&self.store);
        blocking::unblock(move || call(&store)).await
    }

    /// Makes any calls of [`Values`].
    pub async fn with_values<T: Send + 'static>(
        &self,
        call: impl FnOnce(Values<'_>) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        blocking::unblock(move || call(this.values())).await
    }

    /// See [`Values::get`]. A small value is read at once, on the calling thread.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, ValueError> {
        let Some(info) = self.values().find(key.as_ref())? else { return Ok(None) };
        if !self.values().is_live(&info) {
            let key = key.as_ref().to_vec();
            return self.with_values(|values| values.get(key)).await;
        }
        match info.into_small_value() {
            Ok(value) => Ok(Some(value)),
            Err(info) => self.with_values(|values| values.load(info)).await,
        }
    }

    /// See [`Values::put`].
    pub async fn put(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        let (key, value, expiry) = (key.into(), value.into(), expiry.into());
        self.with_values(move |values| values.put(key, value, expiry)).await
    }

    /// See [`Values::touch`].
    pub async fn touch(
        &self,
        key: impl Into<Vec<u8>>,
        expiry: impl Into<Expiry>,
    ) -> Result<bool, ValueError> {
        let (key, expiry) = (key.into(), expiry.into());
        self.with_values(move |values| values.touch(key, expiry)).await
    }

    /// See [`Values::delete`].
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool, ValueError> {
        let key = key.into();
        self.with_values(|values| values.delete(key)).await
    }

    fn values(&self) -> Values<'_> {
        let values = self.store.values().in_namespace(&self.namespace);
        self.user.as_ref().map_or(values, |user| values.of_user(user))
    }
}
