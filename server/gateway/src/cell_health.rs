//! Finds out which other cells are *cut off*: none of their shards has answered for some time.
//!
//! A cell is probed only while there is traffic for it, and while it is cut off. A shard that moves
//! or elects a leader does not cut its cell off.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream::FuturesUnordered};
use switchboard_api::v1::{ItemStatus, Read};
use switchboard_sdk::{Client, Error, Lane, LocatedUsers, PerLane, internal::ClientInternals as _};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// The pause between two probes of a cell.
const CELL_PROBE_INTERVAL: Duration = Duration::from_millis(500);

const CELL_PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A probe asks about up to this many users, so that one failed shard does not cut a cell off.
const CELL_PROBE_USERS: usize = 8;

/// How long a probe waits before it also asks about the next user.
const CELL_PROBE_STEP: Duration = Duration::from_millis(125);

/// Maximum number of made-up names that a probe hashes to find users of the cell.
const CELL_PROBE_CANDIDATES_MAX: usize = 16_384;

/// A cell is cut off when its probes have failed for this time.
const CELL_CUT_OFF_AFTER: Duration = Duration::from_secs(2);

/// What a connection needs to know about cells.
pub(crate) trait CellDirectory: std::fmt::Debug + Send + Sync {
    /// See [`Client::lane_of_message`].
    fn lane_of_message(&self, to: &[u8], copy_to: Option<&[u8]>) -> Lane;
    fn is_cut_off(&self, lane: Lane) -> bool;
}

#[derive(Debug)]
pub(crate) struct CellHealth {
    client: Client,
    probes: PerLane<Arc<CellProbe>>,
}

impl CellHealth {
    pub(crate) fn new(client: Client, stop: CancellationToken) -> Self {
        let asking = client.clone();
        let probes = PerLane::new(move |lane| {
            let probe = Arc::new(CellProbe::default());
            if lane != Lane::HOME {
                let tasks = asking.background_tasks().until(&stop);
                tasks.start(
                    "cell_probe",
                    (probe.clone(), asking.clone()),
                    move |(probe, client)| probe.run(move || ask_cell(client.clone(), lane)),
                );
            }
            probe
        });
        Self { client, probes }
    }

    pub(crate) fn is_user_cut_off(&self, user: &[u8]) -> bool {
        self.is_cut_off(self.client.lane_of(user))
    }

    pub(crate) async fn wait_until_cut_off(&self, lane: Lane) {
        if lane == Lane::HOME {
            return std::future::pending().await;
        }
        while !self.is_cut_off(lane) {
            sleep(CELL_PROBE_INTERVAL).await;
        }
    }
}

impl CellDirectory for CellHealth {
    fn lane_of_message(&self, to: &[u8], copy_to: Option<&[u8]>) -> Lane {
        self.client.lane_of_message(to, copy_to)
    }

    fn is_cut_off(&self, lane: Lane) -> bool {
        lane != Lane::HOME && self.probes.get(lane).is_cut_off()
    }
}

/// Probes a cell by looking up made-up users in its shards. Fails with the cell's name if no shard
/// answers.
async fn ask_cell(client: Client, lane: Lane) -> Result<(), String> {
    let candidates = (0..CELL_PROBE_CANDIDATES_MAX).map(|n| Bytes::from(format!("probe-{n}")));
    let users: Vec<_> =
        candidates.filter(|user| client.lane_of(user) == lane).take(CELL_PROBE_USERS).collect();
    // A cell without shards counts as reachable, so that waiting sends go on to the new owners.
    let Some(cell) = users.first().and_then(|user| client.other_cell_of(user)) else {
        return Ok(());
    };
    let mut unanswered = FuturesUnordered::new();
    let ask_in_turn = async {
        // Send one request for each user, because a batch would wait for a hung shard. Usually the
        // first one is answered.
        for user in users {
            unanswered.push(client.locate(vec![user], Read::Lease));
            if timeout(CELL_PROBE_STEP, wait_for_answer(&mut unanswered)).await == Ok(true) {
                return true;
            }
        }
        wait_for_answer(&mut unanswered).await
    };
    match timeout(CELL_PROBE_TIMEOUT, ask_in_turn).await {
        Ok(true) => Ok(()),
        _ => Err(cell.name.clone()),
    }
}

/// Returns false when all requests have failed.
async fn wait_for_answer(
    requests: &mut (impl Stream<Item = Result<LocatedUsers, Error>> + Unpin),
) -> bool {
    while let Some(located) = requests.next().await {
        let results = located.unwrap_or_default().results;
        if results.iter().any(|result| result.status() != ItemStatus::Unavailable) {
            return true;
        }
    }
    false
}

#[derive(Debug, Default)]
struct CellProbe {
    is_wanted: AtomicBool,
    is_cut_off: AtomicBool,
}

impl CellProbe {
    fn is_cut_off(&self) -> bool {
        self.is_wanted.store(true, Ordering::Relaxed);
        self.is_cut_off.load(Ordering::Relaxed)
    }

    async fn run<F: Future<Output = Result<(), String>>>(self: Arc<Self>, ask: impl Fn() -> F) {
        loop {
            sleep(CELL_PROBE_INTERVAL).await;
            if !self.is_wanted.swap(false, Ordering::Relaxed) {
                continue;
            }
            let began_at = Instant::now();
            let mut lost_cell = None;
            while let Err(cell) = ask().await {
                if began_at.elapsed() >= CELL_CUT_OFF_AFTER && lost_cell.is_none() {
                    warn!(cell, "cell does not answer: messages for its users wait");
                    self.is_cut_off.store(true, Ordering::Relaxed);
                    lost_cell = Some(cell);
                }
                sleep(CELL_PROBE_INTERVAL).await;
            }
            if let Some(cell) = lost_cell {
                info!(cell, "cell answers again");
                self.is_cut_off.store(false, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::ready, sync::atomic::AtomicU32, time::Duration};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_silence_cuts_a_cell_off_and_an_unused_cell_is_not_asked() {
        let probe = Arc::new(CellProbe::default());
        let start = Instant::now();
        let probes = Arc::new(AtomicU32::new(0));
        let counted = probes.clone();
        tokio::spawn(probe.clone().run(move || {
            counted.fetch_add(1, Ordering::Relaxed);
            let is_silent = matches!(start.elapsed().as_secs(), 15 | 20..320);
            ready(if is_silent { Err("b".to_owned()) } else { Ok(()) })
        }));
        sleep(Duration::from_millis(10_100)).await;
        assert_eq!(probes.load(Ordering::Relaxed), 0);
        for tenth in 101..3_300 {
            if tenth % 5 != 0 {
                assert_eq!(probe.is_cut_off(), (220..3_200).contains(&tenth), "{tenth}");
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}
