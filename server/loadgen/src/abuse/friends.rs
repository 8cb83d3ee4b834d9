//! The victims and their friends. They repeat no message and never reconnect, so each fault shows.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use switchboard_api::device::v1::{Hello, KeyRequest, Send, client_frame, server_frame::Frame};
use tokio::time::{sleep, timeout};

use super::FrameConnection;
use super::activity::{build_key_upload, filler};
use super::{Population, join_id, split_id};
use crate::LoadError;
use crate::limits::ABUSE_DRAIN_TIMEOUT;
use crate::load::device::{DeviceObserver, LoadDevice, MessageId, SendRefusal, micros_since};
use crate::load::schedule::CallSchedule;
use crate::load::{LatencySummary, new_latency_histogram};

pub(super) const FRIEND_BODY_BYTES: usize = 256;

pub(super) struct Friends {
    population: Arc<Population>,
    log: Arc<FriendLog>,
    /// Each friend, and the victim if it is online.
    pairs: Vec<(Arc<LoadDevice>, Option<Arc<LoadDevice>>)>,
}

struct FriendLog {
    run_id: u64,
    /// In the order of their numbers. Locked to add or update one.
    messages: Mutex<Vec<FriendMessage>>,
}

struct FriendMessage {
    due: Instant,
    is_recipient_online: bool,
    accepted_us: Option<u64>,
    delivered_us: Option<u64>,
    refusal: Option<&'static str>,
}

/// Field names are JSON keys.
#[derive(Debug, Serialize)]
pub(super) struct FriendSummary {
    pub(super) lost: usize,
    pub(super) refused: BTreeMap<&'static str, u64>,
    pub(super) calm: FriendLatencies,
    pub(super) loud: FriendLatencies,
    pub(super) loud_minutes: Vec<FriendLatencies>,
}

/// Measured from the time at which a message was due.
#[derive(Debug, Serialize)]
pub(super) struct FriendLatencies {
    pub(super) messages: usize,
    pub(super) accepted_ms: LatencySummary,
    /// Only of recipients who are online.
    pub(super) delivered_ms: LatencySummary,
}

impl Friends {
    pub(super) async fn connect(users: Arc<Population>) -> Result<Self, LoadError> {
        let log = Arc::new(FriendLog { run_id: users.run_id, messages: Mutex::default() });
        let mut friends = Self { population: users.clone(), log, pairs: Vec::new() };
        for pair in 0..users.victims {
            let greeting = greet_friend(&users, pair, users.hello(users.victim(pair), 1)?);
            let greeted = async { timeout(ABUSE_DRAIN_TIMEOUT, greeting).await? };
            greeted.await.map_err(|error| users.login_error(pair, error))?;
            let victim = match pair % 2 {
                0 => Some(friends.log_in(users.victim(pair), pair).await?),
                _ => None,
            };
            friends.pairs.push((friends.log_in(users.friend(pair), pair + 1).await?, victim));
        }
        Ok(friends)
    }

    async fn log_in(&self, user: Bytes, number: usize) -> Result<Arc<LoadDevice>, LoadError> {
        let users = &self.population;
        let hello =
            Hello { accepts_direct_receipts: true, accepts_signals: true, ..users.hello(user, 1)? };
        let connected = LoadDevice::connect(users.gateway(number), hello, self.log.clone()).await;
        Ok(connected.map_err(|error| users.login_error(number, error))?.0)
    }

    /// The pairs take turns. An online victim writes every second message of its pair.
    pub(super) async fn converse(&self, rate: u32, end: Instant) {
        let users = &self.population;
        let interval = Duration::from_secs(1) / rate;
        let schedule = CallSchedule::open_loop(Instant::now(), end, interval);
        while let Some(call) = schedule.next().await.filter(|call| call.due + interval <= end) {
            let round = call.number as usize / users.victims;
            let pair = call.number as usize % users.victims;
            let (sender, to_user) = match &self.pairs[pair] {
                (_, Some(victim)) if round % 2 == 1 => (victim, users.friend(pair)),
                (friend, _) => (friend, users.victim(pair)),
            };
            self.log.messages.lock().push(FriendMessage {
                due: call.due,
                is_recipient_online: self.pairs[pair].1.is_some(),
                accepted_us: None,
                delivered_us: None,
                refusal: None,
            });
            let id = join_id(call.number, users.run_id);
            let ttl_ms = users.ttl.as_millis() as u64;
            if sender.send(id, to_user, ttl_ms, filler(FRIEND_BODY_BYTES)).is_err() {
                self.log.update(&id, |message| message.refusal = Some("connection ended"));
            }
        }
    }

    /// Lets the offline victims fetch their messages.
    pub(super) async fn finish(self, loud_at: Instant) -> Result<FriendSummary, LoadError> {
        for pair in (0..self.pairs.len()).filter(|pair| self.pairs[*pair].1.is_none()) {
            self.log_in(self.population.victim(pair), pair).await?;
        }
        let deadline = Instant::now() + ABUSE_DRAIN_TIMEOUT;
        while self.log.count_missing() > 0 && Instant::now() < deadline {
            sleep(Duration::from_millis(100)).await;
        }
        let lost = self.log.count_missing();
        let messages = self.log.messages.lock();
        let mut refused = BTreeMap::new();
        for code in messages.iter().filter_map(|message| message.refusal) {
            *refused.entry(code).or_default() += 1;
        }
        let (calm, loud) = messages.split_at(messages.partition_point(|it| it.due < loud_at));
        let minute = |message: &FriendMessage| (message.due - loud_at).as_secs() / 60;
        let loud_minutes = loud.chunk_by(|a, b| minute(a) == minute(b)).map(summarize).collect();
        Ok(FriendSummary {
            lost,
            refused,
            calm: summarize(calm),
            loud: summarize(loud),
            loud_minutes,
        })
    }
}

/// A victim publishes keys, and writes to its friend, who is then no stranger.
async fn greet_friend(users: &Population, pair: usize, hello: Hello) -> io::Result<()> {
    let mut connection = FrameConnection::open(users.gateway(pair), hello).await?;
    loop {
        let next = match connection.receive().await? {
            Frame::Welcome(_) => {
                let request = Some(build_key_upload(filler(1)));
                client_frame::Frame::KeyRequest(KeyRequest { id: 1, request, ..Default::default() })
            }
            Frame::KeyResponse(_) => client_frame::Frame::Send(Send {
                message_id: Bytes::copy_from_slice(&join_id(0, !users.run_id)),
                to_user: users.friend(pair),
                ..Send::default()
            }),
            Frame::Accepted(_) => return Ok(()),
            Frame::Error(error) => return Err(io::Error::other(error.message)),
            _ => continue,
        };
        connection.queue(next)?;
    }
}

fn summarize(messages: &[FriendMessage]) -> FriendLatencies {
    let summary = |latency_us: fn(&FriendMessage) -> Option<u64>| {
        let mut histogram = new_latency_histogram();
        messages.iter().filter_map(latency_us).for_each(|us| histogram.saturating_record(us));
        LatencySummary::new(&histogram)
    };
    FriendLatencies {
        messages: messages.len(),
        accepted_ms: summary(|it| it.accepted_us),
        delivered_ms: summary(|it| if it.is_recipient_online { it.delivered_us } else { None }),
    }
}

impl FriendLog {
    /// Ignores the messages of the loud accounts.
    fn update(&self, id: &MessageId, change: impl FnOnce(&mut FriendMessage)) {
        if let Some((number, _)) = split_id(id).filter(|(_, series)| *series == self.run_id)
            && let Some(message) = self.messages.lock().get_mut(number as usize)
        {
            change(message);
        }
    }

    fn count_missing(&self) -> usize {
        let messages = self.messages.lock();
        messages.iter().filter(|it| it.refusal.is_none() && it.delivered_us.is_none()).count()
    }
}

impl DeviceObserver for FriendLog {
    fn on_accepted(&self, id: &MessageId) {
        self.update(id, |it| it.accepted_us = Some(micros_since(it.due)));
    }

    fn on_delivered(&self, id: &MessageId) {
        self.update(id, |it| it.delivered_us = it.delivered_us.or(Some(micros_since(it.due))));
    }

    fn on_refused(&self, id: &MessageId, refusal: SendRefusal) {
        self.update(id, |it| it.refusal = Some(refusal.code));
    }
}
