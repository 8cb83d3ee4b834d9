//! Finds messages whose push was lost, for example because a chat process died after storing them.
//! To find them, it compares the tail of each mailbox with what was delivered.
//!
//! Reconciliation runs periodically, and twice after the stream of a chat has ended. The second run
//! is needed because the store may apply the chat's last requests after the first run.

use std::{sync::Arc, time::Duration};

use switchboard_api::v1::{ItemStatus, stat_request};
use switchboard_sdk::Client;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};
use tracing::debug;

use crate::{
    connection::{ConnectionHandle, ConnectionTable},
    limits::{BATCH_ITEMS_MAX, RECONCILE_FIRST_DELAY, RECONCILE_SECOND_DELAY},
    metrics::GatewayMetrics,
};

/// Reconciles periodically until the future is dropped. A notification on `chat_stream_ended`
/// triggers an early run.
pub(crate) async fn run(
    client: Client,
    connections: Arc<ConnectionTable>,
    metrics: Arc<GatewayMetrics>,
    chat_stream_ended: Arc<Notify>,
    interval: Duration,
) {
    let mut next_at = Instant::now() + interval;
    loop {
        tokio::select! {
            () = chat_stream_ended.notified() => {
                sleep(RECONCILE_FIRST_DELAY).await;
                reconcile(&client, &connections, &metrics).await;
                sleep(RECONCILE_SECOND_DELAY).await;
            }
            () = sleep_until(next_at) => {}
        }
        reconcile(&client, &connections, &metrics).await;
        next_at = Instant::now() + interval;
    }
}

async fn reconcile(client: &Client, connections: &ConnectionTable, metrics: &GatewayMetrics) {
    let mut logged_in = Vec::new();
    connections.for_each(|connection| {
        if connection.epoch() != 0 {
            logged_in.push(connection.clone());
        }
    });
    for batch in logged_in.chunks(BATCH_ITEMS_MAX) {
        let with_undelivered = reconcile_batch(client, batch).await;
        metrics.reconciled.increment(with_undelivered);
    }
}

/// Compares the mailbox tail of each connection in `batch` with what it has delivered. Connections
/// that are behind fetch the missing messages. Returns how many were behind.
async fn reconcile_batch(client: &Client, batch: &[Arc<ConnectionHandle>]) -> u64 {
    let item = |connection: &Arc<ConnectionHandle>| {
        let device = Some(connection.device_ref());
        stat_request::Item { device, ..stat_request::Item::default() }
    };
    let results = match client.stat(batch.iter().map(item).collect()).await {
        Ok(results) => results,
        Err(error) => {
            debug!(%error, "reconciliation failed");
            return 0;
        }
    };
    let mut with_undelivered = 0;
    for (connection, result) in batch.iter().zip(results) {
        if result.status() == ItemStatus::Ok && result.tail > connection.delivered_up_to() {
            with_undelivered += 1;
            connection.advance_tail(result.tail);
        }
    }
    with_undelivered
}
