//! Users who write to each other, and go offline and online.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use switchboard_device::{Device, Event, Offline};
use switchboard_harness::checker::{ExpectedMessage, body_hash};
use tokio::sync::Mutex;
use tokio::sync::mpsc::Receiver;

use super::ledger::MessageLedger;
use super::logins::{DeviceLogins, unix_ms};
use super::user::{ShownMessage, UserDevice, UserEvent};
use crate::limits::{
    BURST_MAX, DRAIN_TIMEOUT, LOG_TIME_AHEAD_MS_MAX, LONG_TEXT_BYTES, LONG_TEXT_ONE_IN, OFFLINE_MS,
    ONLINE_MS, POLL_INTERVAL, TEXT_BYTES,
};
use crate::results::{Guarantee, SeedJournal};

/// Users write only within their group. The first group does not encrypt, and the second does. Each
/// user of a group has another transport.
pub(crate) const USERS_PER_GROUP: usize = 4;
/// Bursts that are written just before the silence.
const BURSTS_BEFORE_SILENCE: usize = 8;

pub(crate) fn user_name(user: usize) -> String {
    format!("person-{user}")
}

fn user_index(name: &[u8]) -> Option<usize> {
    std::str::from_utf8(name).ok()?.strip_prefix("person-")?.parse().ok()
}

struct TrafficUser {
    device: UserDevice,
    /// Whether the user writes and is written to. An encrypting user publishes keys first.
    is_active: bool,
    /// When the user goes offline or online next.
    next_change: Instant,
    last_seq: u64,
}

struct TrafficState {
    users: Vec<TrafficUser>,
    ledger: MessageLedger,
    journal: Arc<SeedJournal>,
    random: StdRng,
    /// While this is set, nobody writes and everybody is online.
    is_silent: bool,
}

/// The traffic of a seed. The lock is held from writing a message until the ledger has it, so that
/// no event of a message is handled before that.
pub struct DeviceTraffic(Arc<Mutex<TrafficState>>);

impl DeviceTraffic {
    /// Creates traffic without users.
    pub fn new(seed: u64, journal: Arc<SeedJournal>) -> Self {
        let ledger = MessageLedger::new(2 * USERS_PER_GROUP, journal.clone());
        let users = Vec::new();
        let random = StdRng::seed_from_u64(seed);
        Self(Arc::new(Mutex::new(TrafficState {
            users,
            ledger,
            journal,
            random,
            is_silent: false,
        })))
    }

    pub(crate) async fn add_users(&self, logins: &DeviceLogins) -> Result<()> {
        let mut state = self.0.lock().await;
        for user in 0..2 * USERS_PER_GROUP {
            let encrypts = user >= USERS_PER_GROUP;
            let (device, events) =
                UserDevice::start(logins, &user_name(user), user, encrypts).await?;
            self.add_user(&mut state, device, events);
        }
        Ok(())
    }

    /// Adds only the group that does not encrypt. `start` gets the name of a user, and starts a device
    /// with `manual_ack`.
    pub async fn add_plain_users(&self, start: impl Fn(&str) -> (Device, Receiver<Event>)) {
        let mut state = self.0.lock().await;
        for user in 0..USERS_PER_GROUP {
            let (device, events) = start(&user_name(user));
            let (device, events) = UserDevice::plain(device, events);
            self.add_user(&mut state, device, events);
        }
    }

    fn add_user(
        &self,
        state: &mut TrafficState,
        device: UserDevice,
        mut events: BoxStream<'static, UserEvent>,
    ) {
        let user = state.users.len();
        let is_active = matches!(device, UserDevice::Plain(_));
        let next_change = state.choose_time(ONLINE_MS);
        state.users.push(TrafficUser { device, is_active, next_change, last_seq: 0 });
        state.ledger.connections[user].online_since = Some(Instant::now());
        let shared = self.0.clone();
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                shared.lock().await.handle(user, event).await;
            }
        });
    }

    /// Writes messages until the future is dropped. Fails if a device cannot store one.
    pub async fn run(&self, messages_per_second: u64) -> Result<()> {
        let messages_per_burst = f64::from(1 + BURST_MAX) / 2.0;
        let pause_max =
            Duration::from_secs_f64(2.0 * messages_per_burst / messages_per_second as f64);
        loop {
            let mut state = self.0.lock().await;
            if !state.is_silent {
                state.write_burst().await?;
            }
            state.change_presence();
            state.ledger.report_overdue(Instant::now());
            let pause = pause_max.mul_f64(state.random.random());
            drop(state);
            tokio::time::sleep(pause).await;
        }
    }

    /// Writes many messages at once, and then none until [`Self::end_silence`].
    pub(crate) async fn fall_silent(&self) -> Result<()> {
        let mut state = self.0.lock().await;
        state.is_silent = true;
        for _ in 0..BURSTS_BEFORE_SILENCE {
            state.write_burst().await?;
        }
        Ok(())
    }

    /// If the traffic is silent, waits until every message has arrived, and continues.
    pub(crate) async fn end_silence(&self) {
        if self.0.lock().await.is_silent {
            self.drain().await;
            self.0.lock().await.is_silent = false;
        }
    }

    /// Stops writing, and waits until every message has its receipts, at most `DRAIN_TIMEOUT`.
    pub async fn drain(&self) {
        self.0.lock().await.is_silent = true;
        let started = Instant::now();
        while !self.0.lock().await.ledger.is_complete() && started.elapsed() < DRAIN_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a message was sent or delivered a second time, so a fault has hit one in flight.
    pub(crate) async fn has_repeats(&self) -> bool {
        let state = self.0.lock().await;
        let mut stats = state.users.iter().map(|user| user.device.connection().stats());
        stats.any(|it| it.resends + it.duplicates_answered + it.repeats_dropped > 0)
    }

    /// Writes the results to the journal. Missing messages count only if `has_drained` is set.
    pub async fn finish(&self, has_drained: bool) {
        let mut state = self.0.lock().await;
        for stats in state.users.iter().map(|user| user.device.connection().stats()) {
            state.journal.count("logins of users", stats.connects);
            state.journal.count("repeats: messages that devices sent again", stats.resends);
            state.journal.count("repeats: recognised by the store", stats.duplicates_answered);
            state.journal.count("repeats: dropped by devices", stats.repeats_dropped);
        }
        state.ledger.finish(has_drained);
    }
}

impl TrafficState {
    fn choose_time(&mut self, from_now_ms: Range<u64>) -> Instant {
        Instant::now() + Duration::from_millis(self.random.random_range(from_now_ms))
    }

    async fn write_burst(&mut self) -> Result<()> {
        let active = || (0..self.users.len()).filter(|user| self.users[*user].is_active);
        let Some(from) = active().choose(&mut self.random) else { return Ok(()) };
        let is_contact = |to: &usize| *to != from && to / USERS_PER_GROUP == from / USERS_PER_GROUP;
        let Some(to) = active().filter(is_contact).choose(&mut self.random) else { return Ok(()) };
        for _ in 0..self.random.random_range(1..=BURST_MAX) {
            let is_long = self.random.random_ratio(1, LONG_TEXT_ONE_IN);
            let bytes =
                self.random.random_range(if is_long { LONG_TEXT_BYTES } else { TEXT_BYTES });
            let text = Alphanumeric.sample_string(&mut self.random, bytes);
            let body_hash = body_hash(text.as_bytes());
            let is_marked_as_read = self.random.random();
            let written = Instant::now();
            let id = self.users[from].device.write(&user_name(to), text).await?;
            let expected = ExpectedMessage { from, to, body_hash, is_marked_as_read };
            self.ledger.on_written(id, expected, written);
        }
        Ok(())
    }

    fn change_presence(&mut self) {
        let now = Instant::now();
        for user in 0..self.users.len() {
            let is_online = self.ledger.connections[user].online_since.is_some();
            let is_due = self.users[user].next_change <= now;
            if is_online && is_due && !self.is_silent {
                let how = if self.random.random() { Offline::Goodbye } else { Offline::Drop };
                // The first poll changes the mode. The rest only waits for the connection to close.
                let _ = self.users[user].device.connection().go_offline(how).now_or_never();
                self.ledger.connections[user] = Default::default();
                self.users[user].next_change = self.choose_time(OFFLINE_MS);
            } else if !is_online && (is_due || self.is_silent) {
                self.users[user].device.connection().go_online();
                self.ledger.connections[user].online_since = Some(now);
                self.users[user].next_change = self.choose_time(ONLINE_MS);
            }
        }
    }

    async fn handle(&mut self, user: usize, event: UserEvent) {
        match event {
            UserEvent::Online => {
                self.ledger.connections[user].connected_since = Some(Instant::now())
            }
            UserEvent::Offline { is_replaced, is_final } => {
                self.ledger.connections[user].connected_since = None;
                if is_final {
                    let why = if is_replaced { "replaced" } else { "refused" };
                    self.journal.count(&format!("logins that users repeated: {why}"), 1);
                    // The user notices it, and goes online again.
                    self.ledger.connections[user].online_since = None;
                    self.users[user].next_change = self.choose_time(OFFLINE_MS);
                }
            }
            UserEvent::KeysPublished => self.users[user].is_active = true,
            UserEvent::Accepted { id, stored_at_ms } => {
                self.ledger.on_accepted(&id);
                let ahead_ms = stored_at_ms.unwrap_or_default().saturating_sub(unix_ms());
                if ahead_ms > LOG_TIME_AHEAD_MS_MAX {
                    let text = format!("the time of a stored message is {ahead_ms} ms ahead");
                    self.journal.add_violation(Guarantee::ReplicasAgree, &text);
                }
            }
            UserEvent::Refused { id, reason } => self.ledger.on_refused(&id, &reason),
            UserEvent::Shown(message) => self.handle_shown(user, message).await,
            UserEvent::Receipt { id, by, state } => {
                self.ledger.on_receipt(user, &id, user_index(&by), state);
            }
            UserEvent::Alarm(text) => {
                self.journal.add_violation(Guarantee::Encryption, &format!("user {user}: {text}"));
            }
        }
    }

    async fn handle_shown(&mut self, user: usize, message: ShownMessage) {
        match message.seq {
            Some(seq) => {
                let last = std::mem::replace(&mut self.users[user].last_seq, seq);
                if seq <= last {
                    let text = format!("user {user} got the seq {seq} after {last}");
                    self.journal.add_violation(Guarantee::InOrder, &text);
                }
            }
            None => self.journal.check(Guarantee::Encryption, message.is_encrypted, || {
                format!("user {user} got a message that was not encrypted")
            }),
        }
        let from = user_index(&message.from);
        let is_read = self.ledger.on_shown(user, &message.id, from, &message.body);
        if let Err(error) = self.users[user].device.confirm(message, is_read).await {
            let text = format!("user {user} cannot mark a message as read: {error:#}");
            self.journal.add_violation(Guarantee::Receipts, &text);
        }
    }
}
