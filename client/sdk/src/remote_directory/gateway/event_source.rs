//! Keeps a stream of events open, at the leader of its shard.
//!
//! A follower learns of a commit 2 to 4 ms after its leader. So a gateway has a stream for each shard, if
//! there are few and every node has them all. In other clusters it has one stream, whose node takes the
//! shards that it lacks from their leaders.
//!
//! After a gap in the events, each connection has to fetch. A change of the leader must not cost that,
//! so the old stream stays until it has reached the first message of the new one:
//!
//! ```text
//!  old node    m1  m2  m3 ┤
//!  leader            ├ m3  m4  m5
//! ```
//! A connection ignores an event that comes twice.

use std::{
    convert::Infallible,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use switchboard_api::{
    shard_of,
    v1::{GatewayEvent, ShardMapResponse, WatchGatewayEventsRequest, gateway_event::Kind},
};
use switchboard_transport::{for_each_response, open_stream};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::{Status, Streaming};

use super::{
    Incarnation, RemoteGateway,
    session_events::{close_gap, pass_on},
};
use crate::{core::ClientCore, nodes::NodeClient};

/// With more shards, a gateway has one stream for all.
const SHARD_STREAMS_MAX: u32 = 16;
/// How often a gateway of the directory reads all mailboxes and sessions, while it gets no events.
const SESSION_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a leader has refused a stream, or has ended it before it was needed.
const LEADER_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Follows all shards. Does not return.
pub(super) async fn keep_following_events(gateway: &RemoteGateway, incarnation: Incarnation) {
    let core = gateway.store.client.core();
    loop {
        let count = count_streams(core, core.shard_map().borrow().as_ref());
        let follow = |index| EventSource { gateway, incarnation, index, count }.keep_following();
        let mut sources = FuturesUnordered::from_iter((0..count).map(follow));
        tokio::select! {
            biased;
            Some(never) = sources.next() => match never {},
            () = wait_for_map(core, |map| count_streams(core, map) != count) => {}
        }
    }
}

fn count_streams(core: &ClientCore, map: Option<&ShardMapResponse>) -> u32 {
    let Some(map) = map else { return 1 };
    let is_everywhere = map.placement.iter().all(|it| it.replica_node_ids.len() >= map.nodes.len());
    let has_choice = map.nodes.len() > 1 && core.options.own_node.is_none();
    if has_choice && is_everywhere && map.other_cells.is_empty() && map.shards <= SHARD_STREAMS_MAX
    {
        map.shards
    } else {
        1
    }
}

async fn wait_for_map(core: &ClientCore, is_due: impl Fn(Option<&ShardMapResponse>) -> bool) {
    // `core` keeps the sender.
    let _ = core.shard_map().wait_for(|map| is_due(map.as_ref())).await;
}

struct EventStream {
    node: Arc<NodeClient>,
    events: Streaming<GatewayEvent>,
}

/// The events of the shard `index`, or of all shards if `count` is 1.
#[derive(Clone, Copy)]
struct EventSource<'a> {
    gateway: &'a RemoteGateway,
    incarnation: Incarnation,
    index: u32,
    /// The number of the gateway's sources.
    count: u32,
}

impl<'a> EventSource<'a> {
    fn core(self) -> &'a ClientCore {
        self.gateway.store.client.core()
    }

    async fn keep_following(self) -> Infallible {
        loop {
            let stream = tokio::select! {
                opened = self.open_at_any_node() => opened,
                never = self.poll_sessions() => match never {},
            };
            // The node has subscribed before it answers, and skips no event. So only earlier events are
            // missing.
            let catch_up = async {
                self.close_gap().await;
                pending::<Infallible>().await
            };
            tokio::select! {
                biased;
                () = self.follow_leaders(stream) => {}
                never = catch_up => match never {},
            }
            sleep(self.core().backoff().next()).await;
        }
    }

    fn has_user(self, user: &[u8]) -> bool {
        shard_of(user, self.count) == self.index
    }

    /// During a split, a stream also has the events of the other half, whose seqs say nothing here.
    fn is_of_own_shard(self, event: &GatewayEvent) -> bool {
        let device = event.session.as_ref().and_then(|session| session.device.as_ref());
        device.is_some_and(|device| self.has_user(&device.user))
    }

    async fn close_gap(self) {
        close_gap(self.gateway, |user| self.has_user(user)).await;
    }

    /// Polls the available shards while no stream can be opened. A stream needs all its shards, and a
    /// node that has room for it.
    async fn poll_sessions(self) -> Infallible {
        sleep(SESSION_POLL_INTERVAL).await;
        let name = &**self.gateway.table.name();
        tracing::warn!(
            gateway = name,
            "no node gives this gateway its events, so messages are late"
        );
        loop {
            let next_at = Instant::now() + SESSION_POLL_INTERVAL;
            let _ = timeout_at(next_at, self.close_gap()).await;
            sleep_until(next_at).await;
        }
    }

    /// Asks the nodes in turn, until one of them opens the event stream.
    async fn open_at_any_node(self) -> EventStream {
        let mut backoff = self.core().backoff();
        let mut failures = 0;
        loop {
            let routes = self.core().routes();
            let leader = routes.for_own_shard(self.index).filter(|_| failures == 0);
            let node = leader.unwrap_or_else(|| routes.any_member(failures));
            if let Some(stream) = self.open(node.clone()).await {
                return stream;
            }
            failures += 1;
            sleep(backoff.next()).await;
        }
    }

    async fn open(self, node: Arc<NodeClient>) -> Option<EventStream> {
        let (gateway_id, incarnation) = self.incarnation;
        let shards = if self.count > 1 { vec![self.index] } else { Vec::new() };
        let request =
            WatchGatewayEventsRequest { gateway_id, incarnation, shards, accepts_messages: true };
        let mut service = node.gateway_event_streams();
        match open_stream(self.core().attempt_timeout(), service.watch(request)).await {
            Ok(events) => Some(EventStream { node, events }),
            Err(status) => {
                note_failure(&node, &status);
                None
            }
        }
    }

    /// Passes the events on, and moves to each new leader. Returns if events may have been lost.
    async fn follow_leaders(self, mut stream: EventStream) {
        loop {
            let passed_seq = AtomicU64::new(0);
            let pass_on_event = |event: GatewayEvent| {
                if self.is_of_own_shard(&event) {
                    passed_seq.fetch_max(event.seq, Relaxed);
                }
                pass_on(self.gateway, event);
            };
            stream = tokio::select! {
                biased;
                status = for_each_response(&mut stream.events, pass_on_event) => {
                    return note_failure(&stream.node, &status);
                }
                successor = self.find_successor(&stream.node, &passed_seq) => successor,
            };
        }
    }

    /// Returns a stream at the leader that can replace the stream at `node` without a gap. The latter has
    /// passed on all events before the message `passed_seq`.
    async fn find_successor(self, node: &NodeClient, passed_seq: &AtomicU64) -> EventStream {
        loop {
            let leader =
                self.find_leader(self.core().shard_map().borrow().as_ref()).map(String::from);
            let other_node = leader.as_deref().filter(|it| *it != node.health.address());
            let overlap = async {
                match other_node {
                    Some(address) => self.overlap_at(address, passed_seq).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                successor = overlap => return successor,
                () = wait_for_map(self.core(), |map| self.find_leader(map) != leader.as_deref()) => {}
            }
        }
    }

    /// The address of the shard's leader. `None` for a source of several shards.
    fn find_leader(self, map: Option<&ShardMapResponse>) -> Option<&str> {
        let map = map.filter(|map| map.shards == self.count)?;
        let shard = map.placement.iter().find(|it| it.shard == self.index)?;
        let leader = map.nodes.iter().find(|node| node.node_id == shard.leader_node_id)?;
        Some(&leader.address)
    }

    async fn overlap_at(self, address: &str, passed_seq: &AtomicU64) -> EventStream {
        loop {
            let routes = self.core().routes();
            let Some(node) = routes.nodes().iter().find(|it| it.health.address() == address) else {
                // A client inside a node has no route to the others.
                return pending().await;
            };
            if !node.health.is_avoided()
                && let Some(mut stream) = self.open(node.clone()).await
            {
                match self.pass_on_until_reached(&mut stream.events, passed_seq).await {
                    Ok(()) => return stream,
                    Err(status) => note_failure(node, &status),
                }
            }
            sleep(LEADER_RETRY_PAUSE).await;
        }
    }

    /// Passes `events` on until `passed_seq` has reached their first message.
    async fn pass_on_until_reached(
        self,
        events: &mut Streaming<GatewayEvent>,
        passed_seq: &AtomicU64,
    ) -> Result<(), Status> {
        let mut first_seq = None;
        while first_seq.is_none_or(|seq| passed_seq.load(Relaxed) < seq) {
            let closed = || Status::unavailable("stream closed by the server");
            let event = events.message().await?.ok_or_else(closed)?;
            if event.kind() == Kind::Message && self.is_of_own_shard(&event) {
                first_seq.get_or_insert(event.seq);
            }
            pass_on(self.gateway, event);
        }
        Ok(())
    }
}

fn note_failure(node: &NodeClient, status: &Status) {
    node.health.note_failure(status);
    tracing::debug!(node = node.health.address(), %status, "no gateway events");
}
