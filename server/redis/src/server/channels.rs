//! The subscriptions on this node, and the publications that wait for each subscriber.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Weak, atomic::Ordering},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use switchboard_api::v1::{CountSubscriptionsRequest, count_subscriptions_request::Kind};
use switchboard_engine::internal::{
    budget::{BackgroundBudget, WatcherLag},
    limits::WATCH_LAG_BYTES,
};
use switchboard_node::{ChannelPrefixes, SubscriptionCounts};
use switchboard_process::budget::{Charge, ClientAccount};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{clients::ClientEntry, name_room::NameCharge};
use crate::{RespReply, glob, limits::RESP_PUBLICATION_BYTES_MAX, results::RespResult};

/// All channels for the events of keys begin with this.
pub(crate) const KEY_EVENT_PREFIX: &[u8] = b"__key";
/// The full prefixes of the two kinds of these channels.
const KEY_EVENT_CHANNEL_PREFIXES: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// What a subscription names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameKind {
    Channel,
    Pattern,
    /// It reaches all nodes like any channel, but has names of its own, which no pattern matches.
    ShardChannel,
}

impl NameKind {
    const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];
}

/// True if a subscription is meant for the events of keys, like `__key*__:*`. An application's own
/// channel may have the same first letters, like `__keystore`.
fn is_for_key_events(kind: NameKind, name: &[u8]) -> bool {
    let literal = &name[..glob::literal_prefix_len(name)];
    let has_wildcard = kind == NameKind::Pattern && literal.len() < name.len();
    let begins_like =
        |prefix: &[u8]| name.starts_with(prefix) || (has_wildcard && prefix.starts_with(literal));
    kind != NameKind::ShardChannel
        && name.starts_with(KEY_EVENT_PREFIX)
        && KEY_EVENT_CHANNEL_PREFIXES.into_iter().any(begins_like)
}

/// For each channel or pattern, its subscribers by id.
type SubscriberTable = HashMap<Bytes, HashMap<i64, Arc<Inbox>>>;

pub(crate) struct Channels {
    /// Pays for each message once, for as long as any subscriber has it.
    account: Arc<ClientAccount>,
    /// By [`NameKind`].
    tables: RwLock<[SubscriberTable; NameKind::ALL.len()]>,
    /// It runs for as long as a subscriber holds it.
    pub(crate) key_events: Mutex<Weak<KeyEventTask>>,
}

/// The task that turns the removals of values into publications.
pub(crate) struct KeyEventTask {
    pub(crate) has_started: CancellationToken,
    /// Through it, a subscriber that is far behind makes a backlog of expired keys wait.
    pub(crate) budget: Arc<BackgroundBudget>,
    pub(crate) _stop: DropGuard,
}

struct Inbox {
    queue: mpsc::UnboundedSender<Delivery>,
    account: Arc<ClientAccount>,
    close_connection: CancellationToken,
    created_at: Instant,
}

struct Delivery {
    kind: NameKind,
    /// The channel or the pattern of the subscription.
    name: Bytes,
    channel: Bytes,
    message: Bytes,
    _charge: Charge,
}

impl Delivery {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.channel.len() + self.message.len()
    }
}

impl Inbox {
    fn add(&self, delivery: Delivery) {
        if self.account.inbox_bytes.fetch_add(delivery.bytes(), Ordering::Relaxed)
            > RESP_PUBLICATION_BYTES_MAX
        {
            self.close_connection.cancel();
        } else if !self.close_connection.is_cancelled() {
            // Sending fails if the connection has ended.
            let _ = self.queue.send(delivery);
        }
    }
}

impl Channels {
    pub(crate) fn new(account: Arc<ClientAccount>) -> Self {
        Self { account, tables: RwLock::default(), key_events: Mutex::default() }
    }

    /// Returns the number of subscriptions that have got the message.
    pub(crate) fn deliver(&self, kind: NameKind, channel: &[u8], message: &[u8]) -> u64 {
        let tables = self.tables.read();
        let by_name = tables[kind as usize].get_key_value(channel).map(|found| (kind, found));
        let patterns = (kind == NameKind::Channel).then(|| &tables[NameKind::Pattern as usize]);
        let matching = patterns.into_iter().flatten().filter(|(it, _)| glob::matches(it, channel));
        let by_pattern = matching.map(|found| (NameKind::Pattern, found));
        let mut copies = None;
        let mut count = 0;
        for (kind, (name, inboxes)) in by_name.into_iter().chain(by_pattern) {
            // A copy does not keep the whole buffer of the publisher alive.
            let copies =
                copies.get_or_insert_with(|| [channel, message].map(|it| self.copy_message(it)));
            for inbox in inboxes.values() {
                let [channel, message] = copies.clone();
                let _charge = Charge::new(&self.account, size_of::<Delivery>());
                inbox.add(Delivery { kind, name: name.clone(), channel, message, _charge });
                count += 1;
            }
        }
        count
    }

    fn copy_message(&self, message: &[u8]) -> Bytes {
        Charge::new(&self.account, message.len()).attach_to(message.to_vec())
    }

    /// Closes the connections that may have missed something. `has_missed` gets each subscription, and
    /// the time since its connection has begun to listen.
    pub(crate) fn close_subscribers(&self, has_missed: impl Fn(NameKind, &[u8], Duration) -> bool) {
        for (kind, table) in NameKind::ALL.into_iter().zip(&*self.tables.read()) {
            for (name, inboxes) in table {
                let missing =
                    inboxes.values().filter(|it| has_missed(kind, name, it.created_at.elapsed()));
                missing.for_each(|inbox| inbox.close_connection.cancel());
            }
        }
    }

    /// Closes the connections that were listening when a publication was lost, `ago` before now.
    /// The events of keys come from the log, so their subscribers have missed nothing.
    pub(crate) fn close_after_lost_publication(&self, ago: Duration) {
        self.close_subscribers(|kind, name, age| age >= ago && !is_for_key_events(kind, name));
    }

    /// Closes the connections that would have got a publication for one of `channels`.
    pub(crate) fn close_subscribers_of(&self, channels: &ChannelPrefixes) {
        let may_match = |kind, name: &[u8]| match kind {
            NameKind::Channel | NameKind::ShardChannel => channels.covers(name),
            NameKind::Pattern => channels.overlaps(&name[..glob::literal_prefix_len(name)]),
        };
        self.close_subscribers(|kind, name, _| {
            may_match(kind, name) && !is_for_key_events(kind, name)
        });
    }

    pub(crate) fn count_subscribers(
        &self,
        request: &CountSubscriptionsRequest,
        counts: &mut SubscriptionCounts,
    ) {
        let kind = match request.kind() {
            Kind::Channel => NameKind::Channel,
            Kind::Pattern => NameKind::Pattern,
            Kind::ShardChannel => NameKind::ShardChannel,
        };
        let table = &self.tables.read()[kind as usize];
        let mut add = |(name, inboxes): (_, &HashMap<_, _>)| counts.add(name, inboxes.len() as u64);
        if request.names.is_empty() {
            table
                .iter()
                .filter(|(name, _)| glob::matches(&request.pattern, name))
                .for_each(&mut add);
        }
        request.names.iter().filter_map(|name| table.get_key_value(name)).for_each(add);
    }

    /// The number of channels, or of patterns, that have a subscriber.
    pub(crate) fn count(&self, kind: NameKind) -> usize {
        self.tables.read()[kind as usize].len()
    }
}

/// The subscriptions of one connection. They end when it is dropped.
pub(crate) struct Subscriber {
    id: i64,
    channels: Arc<Channels>,
    /// By [`NameKind`].
    names: [BTreeSet<Bytes>; NameKind::ALL.len()],
    name_charge: NameCharge,
    inbox: Arc<Inbox>,
    deliveries: mpsc::UnboundedReceiver<Delivery>,
    pub(crate) key_events: Option<Arc<KeyEventTask>>,
    lag: WatcherLag,
}

impl Subscriber {
    pub(crate) fn new(
        client: &ClientEntry,
        channels: Arc<Channels>,
        name_charge: NameCharge,
        close_connection: CancellationToken,
    ) -> Self {
        let (queue, deliveries) = mpsc::unbounded_channel();
        let id = client.id;
        let account = client.account.clone();
        let created_at = Instant::now();
        let inbox = Arc::new(Inbox { queue, account, close_connection, created_at });
        let lag = WatcherLag::default();
        Self {
            id,
            channels,
            names: Default::default(),
            name_charge,
            inbox,
            deliveries,
            key_events: None,
            lag,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.names.iter().map(BTreeSet::len).sum()
    }

    /// The number of subscriptions of each [`NameKind`].
    pub(crate) fn count_by_kind(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeSet::len)
    }

    /// What a confirmation reports: sharded channels count apart from channels and patterns.
    pub(crate) fn count_like(&self, kind: NameKind) -> usize {
        let sharded = self.names[NameKind::ShardChannel as usize].len();
        if kind == NameKind::ShardChannel { sharded } else { self.count() - sharded }
    }

    pub(crate) fn close_connection(&self) -> CancellationToken {
        self.inbox.close_connection.clone()
    }

    pub(crate) fn has_overflowed(&self) -> bool {
        self.inbox.account.inbox_bytes.load(Ordering::Relaxed) > RESP_PUBLICATION_BYTES_MAX
    }

    pub(crate) fn list(&self, kind: NameKind) -> Vec<Bytes> {
        self.names[kind as usize].iter().cloned().collect()
    }

    /// Takes the room for the new ones among `names`. The caller has to add each of them.
    pub(crate) fn reserve(&mut self, kind: NameKind, names: &[Bytes]) -> RespResult<()> {
        let known = &self.names[kind as usize];
        let new_names = BTreeSet::from_iter(names.iter().filter(|name| !known.contains(*name)));
        self.name_charge.try_add(new_names.into_iter().map(|name| &name[..]))
    }

    pub(crate) fn add(&mut self, kind: NameKind, name: &[u8]) {
        let name = Bytes::copy_from_slice(name);
        self.names[kind as usize].insert(name.clone());
        let table = &mut self.channels.tables.write()[kind as usize];
        table.entry(name).or_default().insert(self.id, self.inbox.clone());
    }

    pub(crate) fn remove(&mut self, kind: NameKind, name: &[u8]) {
        if self.names[kind as usize].remove(name) {
            self.name_charge.remove(name);
        }
        let table = &mut self.channels.tables.write()[kind as usize];
        if let Some(inboxes) = table.get_mut(name) {
            inboxes.remove(&self.id);
            if inboxes.is_empty() {
                table.remove(name);
            }
        }
    }

    fn note_read(&mut self, delivery: &Delivery) {
        let bytes = self.inbox.account.inbox_bytes.fetch_sub(delivery.bytes(), Ordering::Relaxed);
        if bytes == delivery.bytes() {
            self.lag.end();
        } else if bytes as u64 >= WATCH_LAG_BYTES
            && delivery.channel.starts_with(KEY_EVENT_PREFIX)
            && let Some(task) = &self.key_events
        {
            self.lag.hold_expiry(&task.budget);
        }
    }

    /// The next publication for a subscription that still exists.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<RespReply> {
        loop {
            let Some(delivery) = ready!(self.deliveries.poll_recv(context)) else {
                return Poll::Pending;
            };
            self.note_read(&delivery);
            let Delivery { kind, name, channel, message, .. } = delivery;
            let words = match kind {
                _ if !self.names[kind as usize].contains(&name) => continue,
                NameKind::Channel => vec!["message".into(), channel, message],
                NameKind::Pattern => vec!["pmessage".into(), name, channel, message],
                NameKind::ShardChannel => vec!["smessage".into(), channel, message],
            };
            return Poll::Ready(RespReply::Push(words.into_iter().map(RespReply::text).collect()));
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        for kind in NameKind::ALL {
            self.list(kind).iter().for_each(|name| self.remove(kind, name));
        }
        self.inbox.account.inbox_bytes.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_publication_spares_only_the_subscriptions_to_key_events() {
        for (kind, name, is_spared) in [
            (NameKind::Channel, "__keyevent@0__:expired", true),
            (NameKind::Channel, "__keyspace@0__:session", true),
            (NameKind::Pattern, "__keyevent@*", true),
            (NameKind::Pattern, "__key*__:*", true),
            (NameKind::Channel, "__keystore", false),
            (NameKind::Channel, "__key*", false),
            (NameKind::Pattern, "__keystore:*", false),
            (NameKind::Pattern, "__keys", false),
            (NameKind::Pattern, "*", false),
            (NameKind::ShardChannel, "__keyevent@0__:expired", false),
        ] {
            assert_eq!(is_for_key_events(kind, name.as_bytes()), is_spared, "{name}");
        }
    }
}
