//! Keeps the sessions of `tower-sessions` in a Switchboard store: embedded, replicated or remote. They
//! survive restarts, and expire without a task that deletes them.
//!
//! Log a user out with `Session::flush` or `Session::delete`. The id of that session is then never
//! valid again, whatever a slower request saves. `clear` and `remove` only change the data of a session,
//! and of two requests that change it, the later one wins.
//!
//! Call `cycle_id` only in a request that authenticates the user, such as a login. `cycle_id` saves the
//! request's copy of the session under a new id, even if the user has logged out meanwhile.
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

    /// Like [`Self::new`], but also takes a `ReplicatedStore`, or a `Client` of the SDK. With a view
    /// that allows stale reads, a session would outlive its logout for a moment.
    pub fn from_values(store: impl Into<AsyncValues>) -> Self {
        Self(store.into().in_namespace("tower-sessions"))
    }
}

/// Refuses a session that `load` could not read, such as one that is nested too deeply.
fn encode(record: &Record) -> Result<Vec<u8>> {
    let to_error = |error: serde_json::Error| Error::Encode(error.to_string());
    let json = serde_json::to_vec(record).map_err(to_error)?;
    serde_json::from_slice::<Record>(&json).map_err(to_error)?;
    Ok(json)
}

fn expiry_of(record: &Record) -> Expiry {
    let at_ms = record.expiry_date.unix_timestamp_nanos() / 1_000_000;
    Expiry::AtMs(at_ms.try_into().unwrap_or(0))
}

fn from_store<T>(result: std::result::Result<T, ValueError>) -> Result<T> {
    result.map_err(|error| Error::Backend(error.to_string()))
}

#[async_trait]
impl SessionStore for EmbeddedSessions {
    /// Always draws a new id. After a logout, `record` still has the old one, under which a slow request
    /// could save the login again.
    async fn create(&self, record: &mut Record) -> Result<()> {
        loop {
            record.id = Id::default();
            let json = encode(record)?;
            match self.0.put_if_absent(record.id.to_string(), json, expiry_of(record)).await {
                Err(ValueError::Conflict { .. }) => {}
                written => return from_store(written).map(drop),
            }
        }
    }

    /// Does nothing if the session has ended, so that a slow request cannot undo a logout.
    async fn save(&self, record: &Record) -> Result<()> {
        let json = encode(record)?;
        let replace = |stored: Option<&[u8]>| stored.map(|_| &json);
        from_store(self.0.update(record.id.to_string(), expiry_of(record), replace).await).map(drop)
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

    use serde_json::json;
    use switchboard_engine::{Clock as _, ManualClock, Options, Store, SystemClock};
    use tempfile::TempDir;
    use tower_sessions_core::Session;

    use super::*;

    /// Returns a store, and the cookie of a user who is logged in.
    async fn log_in(dir: &TempDir) -> (Arc<EmbeddedSessions>, Option<Id>) {
        let store = Arc::new(EmbeddedSessions::new(Store::open(dir, Options::default()).unwrap()));
        let login = Session::new(None, store.clone(), None);
        login.insert("user", "ann").await.unwrap();
        login.save().await.unwrap();
        (store, login.id())
    }

    #[tokio::test]
    async fn a_slow_request_does_not_undo_a_logout_with_a_farewell() {
        let dir = tempfile::tempdir().unwrap();
        let (store, cookie) = log_in(&dir).await;
        let request = |cookie| Session::new(cookie, store.clone(), None);
        let slow = request(cookie);
        slow.insert("last page", "/report").await.unwrap();
        let logout = request(cookie);
        logout.flush().await.unwrap();
        logout.insert("notice", "Goodbye").await.unwrap();
        logout.save().await.unwrap();
        slow.save().await.unwrap();

        assert_eq!(store.load(&cookie.unwrap()).await.unwrap(), None);
        let next = request(logout.id());
        assert_eq!(next.get_value("user").await.unwrap(), None);
        assert_eq!(next.get_value("notice").await.unwrap(), Some(json!("Goodbye")));
    }

    #[tokio::test]
    async fn a_slow_request_does_not_bring_back_a_cycled_id() {
        let dir = tempfile::tempdir().unwrap();
        let (store, cookie) = log_in(&dir).await;
        let slow = Session::new(cookie, store.clone(), None);
        slow.insert("last page", "/report").await.unwrap();
        let rotation = Session::new(cookie, store.clone(), None);
        rotation.cycle_id().await.unwrap();
        tokio::try_join!(slow.save(), rotation.save()).unwrap();

        assert_eq!(store.load(&cookie.unwrap()).await.unwrap(), None);
        let record = store.load(&rotation.id().unwrap()).await.unwrap().unwrap();
        assert_eq!(record.data["user"], "ann");
    }

    #[tokio::test]
    async fn a_session_keeps_its_floats_and_refuses_what_it_could_not_load() {
        let dir = tempfile::tempdir().unwrap();
        let (store, cookie) = log_in(&dir).await;
        let session = Session::new(cookie, store.clone(), None);
        let floats: Vec<_> = (1..200).map(|n| f64::from(n).sqrt() / 7.0).collect();
        session.insert("floats", &floats).await.unwrap();
        session.save().await.unwrap();
        session.insert("deep", (0..130).fold(json!(1), |inner, _| json!([inner]))).await.unwrap();
        session.save().await.unwrap_err();

        assert_eq!(Session::new(cookie, store, None).get("floats").await.unwrap(), Some(floats));
    }

    #[tokio::test]
    async fn a_session_lasts_until_its_logout_or_its_expiry() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::at_unix_ms(SystemClock.unix_ms()));
        let mut options = Options { clock: clock.clone(), ..Options::default() };
        options.log.segment_bytes = 64 << 10;
        let store = Arc::new(EmbeddedSessions::new(Store::open(&dir, options).unwrap()));
        let session = |id| Session::new(id, store.clone(), None);
        let visits = async |id| session(id).get::<u32>("visits").await.unwrap();
        let ann = session(None);
        let bob = session(None);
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
