//! Reports waits for keys to a chat process that asks for them. They become events for the operator's
//! back end.
//!
//! Chat processes do not answer reports. Reports wait here while no chat process is reachable, and are
//! lost if this process fails.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::v1::{ConnectionChange, DeviceRef};
use switchboard_process::tasks::BackgroundTasks;
use tokio::{sync::mpsc, time::sleep};

use crate::{
    clock::unix_ms,
    limits::{RETRY_MIN, ROUTE_ITEMS_MAX},
    metrics::GatewayMetrics,
    route::ChatStreams,
};

/// Maximum number of reports that wait to be sent to a chat process. Further reports are dropped.
const REPORTS_QUEUED_MAX: usize = 65_536;

/// Minimum time between two reports that one user waits for the first keys of another.
const KEY_WAIT_REPORT_INTERVAL_MS: u64 = 60 * 60 * 1000;

pub(crate) struct ChatReports {
    chats: Arc<ChatStreams>,
    queue: mpsc::Sender<ConnectionChange>,
    /// The time of the last report of a wait for keys, by (waiting user, awaited user).
    reported_waits: Mutex<HashMap<(Bytes, Vec<u8>), u64>>,
}

impl ChatReports {
    pub(crate) fn start(chats: Arc<ChatStreams>, tasks: &BackgroundTasks) -> Arc<Self> {
        let (queue, reports) = mpsc::channel(REPORTS_QUEUED_MAX);
        tasks.start_borrowing("reports", (reports, chats.clone()), |(reports, chats)| {
            Box::pin(send_reports(reports, chats))
        });
        Arc::new(Self { chats, queue, reported_waits: Mutex::default() })
    }

    /// Reports that a device waits for the first keys of a user, if a chat process has asked for
    /// reports. The device polls for the keys, so each pair of users is reported at most once per
    /// [`KEY_WAIT_REPORT_INTERVAL_MS`].
    pub(crate) fn report_wait_for_keys(&self, device: DeviceRef, waits_for_user: Bytes) {
        if !self.chats.wants_key_waits() {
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
            let report =
                ConnectionChange { device, connected: true, at_ms, waits_for_user, epoch: 0 };
            if self.queue.try_send(report).is_err() {
                GatewayMetrics::count_dropped("event", 1);
            }
        }
    }
}

async fn send_reports(reports: &mut mpsc::Receiver<ConnectionChange>, chats: &ChatStreams) {
    let mut batch = Vec::new();
    while reports.recv_many(&mut batch, ROUTE_ITEMS_MAX).await > 0 {
        while !chats.report_key_waits(&mut batch) {
            sleep(RETRY_MIN).await;
        }
    }
}
