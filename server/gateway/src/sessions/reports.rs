//! Sends reports to chat processes, which do not answer them.
//!
//! - A device that disconnects before it gets its messages is reported, so that a chat process
//!   wakes it up.
//! - Waits for keys are reported if a chat process asks for them. They become events for the
//!   operator's back end.
//!
//! Reports wait here while no chat process is reachable. If this process fails, its reports are
//! lost. The chats then check the devices to which they have pushed messages.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::v1::{ConnectionChange, DeviceRef};
use switchboard_process::tasks::BackgroundTasks;
use tokio::{sync::mpsc, time::sleep};

use crate::{
    clock::unix_ms,
    limits::{RETRY_MAX, RETRY_MIN, ROUTE_ITEMS_MAX},
    metrics::GatewayMetrics,
    route::ChatStreams,
};

/// Maximum number of reports of one kind that wait to be sent to a chat process. Further reports
/// are dropped.
const REPORTS_QUEUED_MAX: usize = 65_536;

/// Minimum time between two reports that one user waits for the first keys of another.
const KEY_WAIT_REPORT_INTERVAL_MS: u64 = 60 * 60 * 1000;

/// Queues reports of one kind for the task that sends them.
struct ReportQueue<T> {
    kind: &'static str,
    queue: mpsc::Sender<T>,
}

impl<T: Send + 'static> ReportQueue<T> {
    /// Starts the task that passes queued reports to `send`. `send` either takes all of them, or
    /// returns false and is called again after `pause`.
    fn start(
        kind: &'static str,
        pause: Duration,
        tasks: &BackgroundTasks,
        send: impl Fn(&mut Vec<T>) -> bool + Send + Sync + 'static,
    ) -> Self {
        let (queue, reports) = mpsc::channel(REPORTS_QUEUED_MAX);
        tasks.start_borrowing("reports", (reports, send), move |(reports, send)| {
            Box::pin(async move {
                let mut batch = Vec::new();
                while reports.recv_many(&mut batch, ROUTE_ITEMS_MAX).await > 0 {
                    while !send(&mut batch) {
                        sleep(pause).await;
                    }
                }
            })
        });
        Self { kind, queue }
    }

    /// Queues a report, or drops it if the queue is full.
    fn push(&self, report: T) {
        if self.queue.try_send(report).is_err() {
            GatewayMetrics::count_dropped(self.kind, 1);
        }
    }
}

pub(crate) struct ChatReports {
    chats: Arc<ChatStreams>,
    missed_messages: ReportQueue<DeviceRef>,
    connections: ReportQueue<ConnectionChange>,
    /// The time of the last report of a wait for keys, by (waiting user, awaited user).
    reported_waits: Mutex<HashMap<(Bytes, Vec<u8>), u64>>,
}

impl ChatReports {
    pub(crate) fn start(chats: Arc<ChatStreams>, tasks: &BackgroundTasks) -> Arc<Self> {
        let missing = chats.clone();
        let connecting = chats.clone();
        Arc::new(Self {
            chats,
            reported_waits: Mutex::default(),
            missed_messages: ReportQueue::start("report", RETRY_MAX, tasks, move |devices| {
                missing.report_missed_messages(devices)
            }),
            connections: ReportQueue::start("event", RETRY_MIN, tasks, move |changes| {
                connecting.report_connection_changes(changes)
            }),
        })
    }

    /// Reports a device that has disconnected before it got its messages.
    pub(crate) fn report_missed_messages(&self, device: DeviceRef) {
        self.missed_messages.push(device);
    }

    /// Reports that a device waits for the first keys of a user, if a chat process has asked for
    /// reports. The device polls for the keys, so each pair of users is reported at most once per
    /// [`KEY_WAIT_REPORT_INTERVAL_MS`].
    pub(crate) fn report_wait_for_keys(&self, device: DeviceRef, waits_for_user: Bytes) {
        if !self.chats.wants_connection_reports() {
            return;
        }
        let at_ms = unix_ms();
        let mut reported = self.reported_waits.lock();
        if reported.len() >= REPORTS_QUEUED_MAX {
            reported.clear();
        }
        // The id of the user is copied, because a slice would keep the frame's buffer in memory.
        let last_ms = reported.entry((device.user.clone(), waits_for_user.to_vec())).or_default();
        if at_ms.abs_diff(*last_ms) >= KEY_WAIT_REPORT_INTERVAL_MS {
            *last_ms = at_ms;
            let device = Some(device);
            self.connections.push(ConnectionChange {
                device,
                connected: true,
                at_ms,
                waits_for_user,
                epoch: 0,
            });
        }
    }
}
