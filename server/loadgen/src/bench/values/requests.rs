//! The commands that each load sends.

use std::sync::{Arc, OnceLock};
use std::time::UNIX_EPOCH;

use clap::ValueEnum;
use serde::Serialize;
use switchboard_process::redis_protocol::{RedisReply, RedisTransport};

use super::connection::{MultiplexedConnection, VisitorError};
use crate::load::{LoadCallResult, LoadTarget};

pub(super) const SESSION_BYTES: usize = 1_024;
const LOGIN_BYTES: usize = 256;
const LOGINS_PER_USER: u32 = 4;
const SAVED_SESSION_SHARE: f64 = 0.1;
const WINDOW_MS: u128 = 1_000;
/// The user whose counter is the hot key.
const HOT_USER: u64 = 0;

/// What one request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ValuesLoad {
    /// A script counts the request; the session is read, and then renewed or saved
    Visit,
    /// A transaction writes a session as a hash, and adds it to the set of its user
    Login,
    /// A script counts every request in the same key
    Hot,
    /// A transaction adds the request to its user's sorted set, and counts those of the last second
    Window,
    /// GET of a session of 1 KiB
    Read,
    /// SET of a session of 1 KiB
    Write,
}

/// What all connections of a run share.
pub(super) struct WebTraffic {
    pub(super) load: ValuesLoad,
    pub(super) users: u64,
    /// The requests in flight on all connections.
    pub(super) visitors: u64,
    pub(super) key_prefix: String,
    pub(super) ttl_seconds: String,
    /// The content of every session.
    pub(super) session: String,
    pub(super) first_error: OnceLock<String>,
}

/// The visitors of one connection.
pub(super) struct VisitorGroup {
    connection: MultiplexedConnection,
    traffic: Arc<WebTraffic>,
    /// The name of the rate limiter's script at the server.
    script_hash: String,
}

impl VisitorGroup {
    pub(super) async fn start(
        transport: Box<dyn RedisTransport>,
        traffic: Arc<WebTraffic>,
    ) -> Result<Self, VisitorError> {
        let connection = MultiplexedConnection::start(transport);
        let script = format!(
            "local count = redis.call('INCR', KEYS[1]) \
             if count == 1 then redis.call('EXPIRE', KEYS[1], {}) end return count",
            traffic.ttl_seconds
        );
        let script_hash = into_text(connection.call("SCRIPT", &["LOAD", &script]).await?)?;
        Ok(Self { connection, traffic, script_hash })
    }

    /// Creates the keys that the load expects of a user.
    pub(super) async fn prepare_user(&self, user: u64) -> Result<(), VisitorError> {
        match self.traffic.load {
            ValuesLoad::Visit | ValuesLoad::Read => self.save_session(user).await,
            ValuesLoad::Login => {
                // The load never sets an expiry on a user's set. Without this one, the set would stay.
                let set = self.key("logins", user);
                let add = ["SADD", &set, "none"];
                let expire = ["EXPIRE", &set, &self.traffic.ttl_seconds];
                self.connection.transact(&[&add, &expire]).await
            }
            ValuesLoad::Hot | ValuesLoad::Window | ValuesLoad::Write => Ok(()),
        }
    }

    pub(super) async fn read_hot_count(&self) -> Result<u64, VisitorError> {
        let count = into_text(self.connection.call("GET", &[&self.key("rate", HOT_USER)]).await?)?;
        if count.is_empty() { Ok(0) } else { count.parse().map_err(|_| VisitorError::WrongValue) }
    }

    /// The user is the hash tag, so that a login is atomic on several shards too.
    fn key(&self, kind: &str, user: u64) -> String {
        format!("{}{kind}:{{{user}}}", self.traffic.key_prefix)
    }

    async fn visit(&self, user: u64, request: u64) -> Result<(), VisitorError> {
        // Visitors begin at different commands. Otherwise the commands would arrive sorted by kind.
        let skipped = if request < self.traffic.visitors { request % 3 } else { 0 };
        if skipped < 1 {
            self.count_request(user).await?;
        }
        if skipped < 2 {
            self.read_session(user).await?;
        }
        if rand::random_bool(SAVED_SESSION_SHARE) {
            self.save_session(user).await
        } else {
            self.renew_session(user).await
        }
    }

    async fn count_request(&self, user: u64) -> Result<(), VisitorError> {
        let key = self.key("rate", user);
        self.connection.call("EVALSHA", &[&self.script_hash, "1", &key]).await.map(drop)
    }

    async fn count_in_window(&self, user: u64) -> Result<(), VisitorError> {
        let key = self.key("window", user);
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let start_ms = now_ms.saturating_sub(WINDOW_MS).to_string();
        let request = rand::random::<u64>().to_string();
        let forget = ["ZREMRANGEBYSCORE", &key, "0", &start_ms];
        let add = ["ZADD", &key, &now_ms.to_string(), &request];
        let count = ["ZCARD", &key];
        let expire = ["EXPIRE", &key, &self.traffic.ttl_seconds];
        self.connection.transact(&[&forget, &add, &count, &expire]).await
    }

    async fn read_session(&self, user: u64) -> Result<(), VisitorError> {
        let key = self.key("session", user);
        let session = into_text(self.connection.call("GET", &[&key]).await?)?;
        if session == self.traffic.session { Ok(()) } else { Err(VisitorError::WrongValue) }
    }

    async fn renew_session(&self, user: u64) -> Result<(), VisitorError> {
        let key = self.key("session", user);
        self.connection.call("EXPIRE", &[&key, &self.traffic.ttl_seconds]).await.map(drop)
    }

    async fn save_session(&self, user: u64) -> Result<(), VisitorError> {
        let key = self.key("session", user);
        let WebTraffic { session, ttl_seconds, .. } = &*self.traffic;
        self.connection.call("SET", &[&key, session, "EX", ttl_seconds]).await.map(drop)
    }

    async fn log_in(&self, user: u64) -> Result<(), VisitorError> {
        let set = self.key("logins", user);
        let hash = format!("{set}:{}", rand::random_range(0..LOGINS_PER_USER));
        let write = ["HSET", &hash, "data", &self.traffic.session[..LOGIN_BYTES]];
        let expire = ["EXPIRE", &hash, &self.traffic.ttl_seconds];
        let add = ["SADD", &set, &hash];
        self.connection.transact(&[&write, &expire, &add]).await
    }
}

impl LoadTarget for VisitorGroup {
    async fn call(&self, number: u64) -> LoadCallResult {
        let user = rand::random_range(0..self.traffic.users);
        let outcome = match self.traffic.load {
            ValuesLoad::Visit => self.visit(user, number).await,
            ValuesLoad::Login => self.log_in(user).await,
            ValuesLoad::Hot => self.count_request(HOT_USER).await,
            ValuesLoad::Window => self.count_in_window(user).await,
            ValuesLoad::Read => self.read_session(user).await,
            ValuesLoad::Write => self.save_session(user).await,
        };
        let mut result = LoadCallResult::default();
        match outcome {
            Ok(()) => result.items_done = 1,
            Err(error) => {
                result.count_refused(error.status(), 1);
                self.traffic.first_error.get_or_init(|| error.to_string());
            }
        }
        result
    }
}

/// A null gives an empty text.
fn into_text(reply: RedisReply) -> Result<String, VisitorError> {
    let RedisReply::Strings(mut strings) = reply else { return Err(VisitorError::WrongValue) };
    String::from_utf8(strings.pop().unwrap_or_default()).map_err(|_| VisitorError::WrongValue)
}
