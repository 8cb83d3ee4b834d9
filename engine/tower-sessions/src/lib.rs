//! Keeps the sessions of `tower-sessions` in an embedded Switchboard store, on one disk or replicated
//! by `switchboard-replicated`. They survive restarts, and expire without a task that deletes them.
//!
//! ```
//! use switchboard_engine::{Options, Store};
//! use switchboard_tower_sessions::EmbeddedSessions;
//!
//! # let dir = tempfile::tempdir()?;
//! let sessions = EmbeddedSessions::new(Store::open(&dir, Options::default())?);
//! // Pass it to `SessionManagerLayer::new`.
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

use async_trait::async_trait;
use switchboard_engine::{AsyncStore, AsyncValues, Expiry, ValueError};
use tower_sessions_core::{
    SessionStore,
    session::{Id, Record},
    session_store::{Error, Result},
};

/// Stores each session as JSON, in the namespace `tower-sessions`.
#[derive(Clone, Debug)]
pub struct EmbeddedSessions(AsyncValues);

impl EmbeddedSessions {
    /// Pass a clone of an [`AsyncStore`] to use the store for other things too.
    pub fn new(store: impl Into<AsyncStore>) -> Self {
        Self::from_values(store.into())
    }

    /// Like [`Self::new`], but also takes a `ReplicatedStore`. With a view that allows stale reads, a
    /// session would outlive its logout for a moment.
    pub fn from_values(store: impl Into<AsyncValues>) -> Self {
        Self(store.into().in_namespace("tower-sessions"))
    }

    /// Returns false if the stored session has another version.
    async fn put(&self, record: &Record, version: u64) -> Result<bool> {
        let json = serde_json::to_vec(record).map_err(|error| Error::Encode(error.to_string()))?;
        let at_ms = record.expiry_date.unix_timestamp_nanos() / 1_000_000;
        let (key, expiry) = (record.id.to_string(), Expiry::AtMs(at_ms.try_into().unwrap_or(0)));
        match self.0.put_if_version(key, version, json, expiry).await {
            Err(ValueError::Conflict { .. }) => Ok(false),
            written => from_store(written).map(|_| true),
        }
    }
}

fn from_store<T>(result: std::result::Result<T, ValueError>) -> Result<T> {
    result.map_err(|error| Error::Backend(error.to_string()))
}

#[async_trait]
impl SessionStore for EmbeddedSessions {
    async fn create(&self, record: &mut Record) -> Result<()> {
        while !self.put(record, 0).await? {
            record.id = Id::default();
        }
        Ok(())
    }

    /// Does nothing if the session has ended, so that a slow request cannot undo a logout.
    async fn save(&self, record: &Record) -> Result<()> {
        while let Some(stored) = from_store(self.0.get(record.id.to_string()).await)? {
            if self.put(record, stored.version()).await? {
                break;
            }
        }
        Ok(())
    }

    async fn load(&self, id: &Id) -> Result<Option<Record>> {
        let stored = from_store(self.0.get(id.to_string()).await)?;
        let record = stored.map(|json| serde_json::from_slice(&json)).transpose();
        record.map_err(|error| Error::Decode(error.to_string()))
    }

    async fn delete(&self, id: &Id) -> Result<()> {
        from_store(self.0.delete(id.to_string()).await).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use switchboard_engine::{Clock as _, ManualClock, Options, Store, SystemClock};
    use tower_sessions_core::Session;

    use super::*;

    #[tokio::test]
    async fn a_session_lasts_until_its_logout_or_its_expiry() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::at_unix_ms(SystemClock.unix_ms()));
        let mut options = Options { clock: clock.clone(), ..Options::default() };
        options.log.segment_bytes = 64 << 10;
        let store = Arc::new(EmbeddedSessions::new(Store::open(&dir, options).unwrap()));
        let session = |id| Session::new(id, store.clone(), None);
        let visits = async |id| session(id).get::<u32>("visits").await.unwrap();
        let (ann, bob) = (session(None), session(None));
        for (session, count) in [(&ann, 1), (&bob, 1), (&ann, 2)] {
            session.insert("visits", count).await.unwrap();
            session.save().await.unwrap();
        }
        assert_eq!((visits(ann.id()).await, visits(bob.id()).await), (Some(2), Some(1)));

        session(ann.id()).delete().await.unwrap();
        ann.save().await.unwrap();
        assert_eq!(visits(ann.id()).await, None, "a request from before the logout was slow");

        clock.advance(Duration::from_hours(15 * 24));
        assert_eq!(visits(bob.id()).await, None);
    }
}
