//! `DrainService`: moves the devices of this gateway to others at a given rate, and reports
//! progress.
//!
//! ```text
//!   Serving ── Drain ──▶ Draining ── no device left ──▶ Drained (until the process ends)
//!      ▲                    │
//!      └─ caller leaves ────┘
//! ```
//! During the drain and after it, the gateway refuses logins and reports that it is not ready. Each
//! redirected device logs in elsewhere, so the rate should be below what the other gateways can
//! take.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use switchboard_api::{
    device::v1::redirect::Reason,
    v1::{DrainRequest, DrainResponse},
};
use switchboard_process::tasks::spawn;
use tokio::{sync::mpsc, time::interval};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::info;

use super::drain_state::DrainState;
use crate::{
    clock::now,
    connection::{ConnectionEvent, ConnectionTable},
    limits::{DRAIN_INTERVAL, DRAIN_RATE_DEFAULT, DRAIN_RATE_MAX},
};

/// Devices that a drain redirects together connect again within this time, in milliseconds.
const DRAIN_SPREAD_MS: u64 = 200;

pub(crate) struct DrainServer {
    pub(crate) connections: Arc<ConnectionTable>,
    pub(crate) state: Arc<DrainState>,
}

switchboard_process::rpcs! {
    |server: DrainServer, caller, request|
    DrainService::Drain for [Operator] => server.begin_drain(request),
}

impl DrainServer {
    fn begin_drain(
        &self,
        request: DrainRequest,
    ) -> Result<ReceiverStream<Result<DrainResponse, Status>>, Status> {
        let rate_per_s = match request.rate_per_s {
            0 => DRAIN_RATE_DEFAULT,
            rate => rate.min(DRAIN_RATE_MAX),
        };
        if !self.state.begin_operator_drain() {
            return Err(Status::failed_precondition(
                "the gateway is draining or drained; restart it to accept devices again",
            ));
        }
        let (progress, responses) = mpsc::channel(1);
        let connections = self.connections.clone();
        let state = self.state.clone();
        spawn(async move { drain(&connections, &state, rate_per_s, &progress).await });
        Ok(ReceiverStream::new(responses))
    }
}

async fn drain(
    table: &ConnectionTable,
    state: &DrainState,
    rate_per_s: u32,
    progress: &mpsc::Sender<Result<DrainResponse, Status>>,
) {
    let connections = table.len() as u64;
    info!(connections, rate_per_s, "drain started");
    let mut ticks = interval(DRAIN_INTERVAL);
    let mut schedule = DrainSchedule::new(rate_per_s, now());
    let mut remaining = Vec::new();
    loop {
        tokio::select! {
            () = progress.closed() => {
                info!(left = table.len(), "drain aborted");
                state.abort_operator_drain();
                return;
            }
            _ = ticks.tick() => {}
        }
        redirect_devices(table, &mut remaining, schedule.take_due(now()));
        let left = table.len() as u64;
        let done = left == 0;
        let response = DrainResponse { connections, left, done };
        if done {
            // The caller may have disconnected. The drain is complete either way.
            let _ = progress.send(Ok(response)).await;
            info!(connections, "drain complete");
            return;
        }
        // A slow caller misses some of these responses.
        let _ = progress.try_send(Ok(response));
    }
}

/// Redirects `count` devices. `remaining` holds the ids of the connections still to redirect. When
/// it is empty, it is refilled from `table`, because logins in progress may have added connections.
fn redirect_devices(table: &ConnectionTable, remaining: &mut Vec<u64>, count: usize) {
    if remaining.is_empty() {
        table.for_each(|connection| {
            if !connection.is_redirected() {
                remaining.push(connection.connection_id);
            }
        });
    }
    for connection_id in remaining.drain(remaining.len().saturating_sub(count)..) {
        if let Some(connection) = table.get(connection_id) {
            let retry_after_ms = rand::random_range(0..=DRAIN_SPREAD_MS);
            connection.send_event(ConnectionEvent::redirect(Reason::Draining, retry_after_ms));
        }
    }
}

/// Spreads redirects evenly over time.
#[derive(Debug)]
struct DrainSchedule {
    rate_per_s: u32,
    started_at: Instant,
    redirected: u64,
}

impl DrainSchedule {
    fn new(rate_per_s: u32, started_at: Instant) -> Self {
        Self { rate_per_s, started_at, redirected: 0 }
    }

    /// Returns how many more devices are due at `now`, and counts them as redirected.
    fn take_due(&mut self, now: Instant) -> usize {
        let elapsed = now.saturating_duration_since(self.started_at);
        let total = (elapsed.as_secs_f64() * f64::from(self.rate_per_s)) as u64;
        let due = total.saturating_sub(self.redirected);
        self.redirected += due;
        usize::try_from(due).unwrap_or(usize::MAX)
    }
}

const _: () = assert!(DRAIN_INTERVAL.as_millis() < Duration::from_secs(1).as_millis());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_drain_rate_does_not_depend_on_the_interval() {
        let start = Instant::now();
        for interval_ms in [1, 50, 333] {
            let mut schedule = DrainSchedule::new(700, start);
            let mut redirected = 0;
            for tick in 1..=10_000 / interval_ms {
                let elapsed_ms = tick * interval_ms;
                redirected += schedule.take_due(start + Duration::from_millis(elapsed_ms));
                let expected = 0.7 * elapsed_ms as f64;
                let difference = (redirected as f64 - expected).abs();
                assert!(difference <= 1.0, "{redirected} after {elapsed_ms} ms");
            }
        }
    }
}
