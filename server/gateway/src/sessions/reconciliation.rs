//! Finds messages whose push was lost, for example because a chat process died after storing them.
//!
//! The leader of each shard lists the connections that have got messages since the previous run, so
//! an idle connection costs nothing. If a leader's list is incomplete, all connections of its shard
//! are *in doubt*. A connection is also in doubt when its session has ended. Each run reads the
//! mailbox tails of the connections in doubt.
//!
//! Reconciliation runs periodically, and twice after the stream of a chat has ended. The second run
//! is needed because the store may apply the chat's last requests after the first run. A run that
//! gets no answer about a connection is repeated soon, so that an outage adds no further interval.

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use foldhash::HashMap;
use switchboard_api::{
    shard_of,
    v1::{ItemStatus, SessionChangesRequest, session_changes_request, stat_request, stat_response},
};
use switchboard_process::tasks::spawn;
use switchboard_sdk::{Client, Lane, Lease};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::{
    connection::{ConnectionHandle, ConnectionTable},
    limits::RECONCILE_BATCH_MAX,
    metrics::GatewayMetrics,
};

/// Delay of the first reconciliation after a chat process's stream has ended.
const RECONCILE_FIRST_DELAY: Duration = Duration::from_millis(100);

/// The time from the first reconciliation to the second.
const RECONCILE_SECOND_DELAY: Duration = Duration::from_secs(1);

/// Reconciles periodically until the future is dropped. A notification on `chat_stream_ended`
/// triggers an early run.
pub(crate) async fn run(
    mut reconciler: Reconciler,
    lease: watch::Receiver<Lease>,
    chat_stream_ended: Arc<Notify>,
    interval: Duration,
) {
    let current_lease = || *lease.borrow();
    let mut pause = interval;
    let mut retry_pause = RECONCILE_SECOND_DELAY;
    loop {
        tokio::select! {
            () = chat_stream_ended.notified() => {
                sleep(RECONCILE_FIRST_DELAY).await;
                reconciler.reconcile(current_lease()).await;
                sleep(RECONCILE_SECOND_DELAY).await;
            }
            () = sleep(pause) => {}
        }
        let ReconciliationRun { changes, mailboxes, unanswered } =
            reconciler.reconcile(current_lease()).await;
        debug!(changes, mailboxes, unanswered, "reconciled");
        (pause, retry_pause) = match unanswered {
            0 => (interval, RECONCILE_SECOND_DELAY),
            _ => (retry_pause.min(interval), (2 * retry_pause).min(interval)),
        };
    }
}

/// What a run has cost, besides one request to each leading node.
#[derive(Debug)]
struct ReconciliationRun {
    /// Connections that the store has named.
    changes: usize,
    /// Mailboxes that the gateway has asked about.
    mailboxes: usize,
    /// Those mailboxes of this cell about which no current replica has answered.
    unanswered: usize,
}

pub(crate) struct Reconciler {
    tails: TailReader,
    connections: Arc<ConnectionTable>,
    /// For each shard, the position in its leader's list of changes.
    cursors: Vec<u64>,
    /// The connections in doubt, by id, each with a log index. Only an answer from a replica that
    /// has applied this index ends the doubt.
    doubts: HashMap<u64, u64>,
    /// Mailboxes in other cells are read in the background, by at most one task for each cell.
    other_cells: HashMap<Lane, AbortOnDropHandle<()>>,
}

impl Reconciler {
    pub(crate) fn new(
        client: Client,
        connections: Arc<ConnectionTable>,
        metrics: Arc<GatewayMetrics>,
    ) -> Self {
        let (cursors, doubts, other_cells) = Default::default();
        Self { tails: TailReader { client, metrics }, connections, cursors, doubts, other_cells }
    }

    async fn reconcile(&mut self, lease: Lease) -> ReconciliationRun {
        let changes = self.apply_changes(lease).await;
        let (mailboxes, unanswered) = self.resolve_doubts().await;
        ReconciliationRun { changes, mailboxes, unanswered }
    }

    async fn apply_changes(&mut self, Lease { gateway_id, incarnation, .. }: Lease) -> usize {
        let client = &self.tails.client;
        let shard_count = client.watch_shard_map().borrow().as_ref().map_or(1, |map| map.shards);
        if self.cursors.len() != shard_count as usize {
            self.cursors = vec![0; shard_count as usize];
        }
        let shard = |(shard, cursor)| session_changes_request::Shard { shard, cursor };
        let shards = (0..).zip(self.cursors.iter_mut().map(std::mem::take)).map(shard).collect();
        let request = SessionChangesRequest { gateway_id, incarnation, shard_count, shards };
        // For each shard with missing changes, the log index at which they end.
        let mut gaps = vec![Some(0); self.cursors.len()];
        let mut changes = 0;
        for shard in client.session_changes(request).await.shards {
            let Some(cursor) = self.cursors.get_mut(shard.shard as usize) else { continue };
            *cursor = shard.cursor;
            gaps[shard.shard as usize] = (!shard.is_complete).then_some(shard.log_index);
            changes += shard.connections.len();
            for change in shard.connections {
                let Some(connection) = self.connections.get(change.connection_id) else { continue };
                self.tails.compare(&connection, change.tail);
                if change.has_session_ended {
                    self.doubts.insert(change.connection_id, shard.log_index);
                }
            }
        }
        if gaps.iter().any(Option::is_some) {
            // This includes connections whose claim is applied, but not answered yet.
            self.connections.for_each(|connection| {
                if let Some(log_index) = gaps[shard_of(connection.user(), shard_count) as usize] {
                    self.doubts.insert(connection.connection_id, log_index);
                }
            });
        }
        changes
    }

    /// Returns how many mailboxes were asked about, and how many of them in vain.
    async fn resolve_doubts(&mut self) -> (usize, usize) {
        let doubts = std::mem::take(&mut self.doubts);
        let open = doubts.keys().filter_map(|id| self.connections.get(*id));
        let mut lanes = self.tails.client.by_lane(open, |connection| connection.user());
        let home = lanes.remove(&Lane::HOME).unwrap_or_default();
        let mut mailboxes = home.len();
        let mut unanswered = 0;
        self.other_cells.retain(|_, task| !task.is_finished());
        // Shards of other cells have no cursor, so the next run puts these connections in doubt
        // again.
        for (lane, guests) in lanes {
            self.other_cells.entry(lane).or_insert_with(|| {
                mailboxes += guests.len();
                let tails = self.tails.clone();
                AbortOnDropHandle::new(spawn(async move {
                    for batch in guests.chunks(RECONCILE_BATCH_MAX) {
                        tails.read(batch, false).await;
                    }
                }))
            });
        }
        for batch in home.chunks(RECONCILE_BATCH_MAX) {
            let mut results = self.tails.read(batch, true).await.into_iter();
            for connection in batch {
                let result = results.next().filter(|it| it.status() == ItemStatus::Ok);
                let is_answered = result.is_some();
                let result = result.unwrap_or_default();
                let log_index = doubts[&connection.connection_id];
                let has_session = result.epoch != 0 && result.epoch == connection.epoch();
                let is_stale = has_session && result.log_index < log_index;
                // An index of 0 means that the shard's leader has not answered.
                unanswered += usize::from(!is_answered || is_stale || log_index == 0);
                if !has_session || is_stale {
                    self.doubts.insert(connection.connection_id, log_index);
                }
            }
        }
        (mailboxes, unanswered)
    }
}

/// Makes connections fetch if they are behind their mailbox.
#[derive(Clone)]
struct TailReader {
    client: Client,
    metrics: Arc<GatewayMetrics>,
}

impl TailReader {
    async fn read(
        &self,
        batch: &[Arc<ConnectionHandle>],
        with_session: bool,
    ) -> Vec<stat_response::Result> {
        let item = |connection: &Arc<ConnectionHandle>| {
            let device = Some(connection.device_ref());
            stat_request::Item { device, with_push_token: with_session }
        };
        let results = self.client.stat(batch.iter().map(item).collect()).await;
        let results = results.inspect_err(|error| debug!(%error, "reconciliation failed"));
        let results = results.unwrap_or_default();
        for (connection, result) in batch.iter().zip(&results) {
            if result.status() == ItemStatus::Ok {
                self.compare(connection, result.tail);
            }
        }
        results
    }

    fn compare(&self, connection: &ConnectionHandle, tail: u64) {
        if tail > connection.delivered_up_to() {
            // A device that is still logging in has missed no push.
            self.metrics.reconciled.increment((connection.epoch() != 0).into());
            connection.advance_tail(tail);
        }
    }
}
