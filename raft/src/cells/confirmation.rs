//! Keeps a cell that has been down from serving before it has asked the others. Meanwhile, an operator
//! may have replaced or removed it, and its shards may have other owners.
//!
//! Each node keeps its *confirmation* in memory. It starts without one, and loses it after
//! [`CELL_OUTAGE_MAX`] without contact to its meta group. It gets one from any of these:
//!
//! | source | so that |
//! |---|---|
//! | a confirmed node of its own cell | nodes can restart one by one while another cell is down |
//! | the answers of all other cells | a whole cell can restart |
//! | `cell resume` | a cell can start while another one is down |

use std::sync::Arc;
use std::time::Duration;

use switchboard_engine::internal::{CellInfo, CellMap};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::reports::CellReporter;
use crate::cell_client::CellClient;
use crate::cell_protocol::CellRequest;
use crate::limits::{CELL_CONFIRMATION_PAUSE, CELL_REPORT_INTERVAL, CELL_REPORT_WAIT_MAX};
use crate::local_node::{GroupTable, LocalNode};
use crate::openraft::lease_instant::LeaseInstant;
use crate::{planted_bugs, tasks};

/// A node asks the other cells again after this time without contact to its meta group. It is longer
/// than an election, and shorter than an operator needs to replace a cell.
const CELL_OUTAGE_MAX: Duration = Duration::from_secs(10);

/// The task that gives this node its confirmation, and takes it away.
pub(crate) struct CellConfirmation {
    groups: Arc<GroupTable>,
    reporter: Arc<CellReporter>,
    /// For the nodes of the own cell.
    client: CellClient,
}

impl CellConfirmation {
    pub(crate) fn new(
        local: &LocalNode,
        groups: Arc<GroupTable>,
        reporter: Arc<CellReporter>,
    ) -> Self {
        Self { groups, reporter, client: CellClient::new(local.options().transport.clone()) }
    }

    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        stop.run_until_cancelled(self.keep_up_to_date()).await;
    }

    async fn keep_up_to_date(&self) {
        let mut entries = self.groups.meta().watch_applied();
        let mut contact_at = LeaseInstant::now();
        let mut pause = CELL_CONFIRMATION_PAUSE;
        loop {
            entries.mark_unchanged();
            // Also true after the process has been paused, or its machine suspended.
            if contact_at.elapsed() > CELL_OUTAGE_MAX && self.groups.is_confirmed() {
                tracing::warn!("cell has been without a majority: asking the other cells");
                self.groups.set_confirmed(false);
            }
            let is_trying = self.has_contact() && {
                contact_at = LeaseInstant::now();
                !self.groups.is_confirmed() && !self.try_to_confirm().await
            };
            pause = match (is_trying, self.groups.is_confirmed()) {
                (true, _) => CELL_REPORT_INTERVAL.min(pause + CELL_CONFIRMATION_PAUSE),
                (false, true) => CELL_REPORT_INTERVAL,
                (false, false) => CELL_CONFIRMATION_PAUSE,
            };
            let is_idle = self.groups.read_meta(|meta| {
                meta.cluster().is_none() || (meta.cells().is_none() && self.groups.is_confirmed())
            });
            let wait_max = if is_idle { Duration::MAX } else { pause };
            if let Ok(Err(_)) = timeout(wait_max, tasks::changed(&mut entries)).await {
                sleep(pause).await;
            }
            if is_idle {
                contact_at = LeaseInstant::now();
            }
        }
    }

    /// True if this node's meta state is recent, and not left over from an earlier term.
    fn has_contact(&self) -> bool {
        let meta = self.groups.meta();
        let status = meta.status();
        meta.is_current()
            && status.leader.is_some()
            && meta.shard().applied().is_some_and(|at| at.term == status.term)
    }

    async fn try_to_confirm(&self) -> bool {
        let (is_active, is_waiting) = self.groups.read_meta(|meta| {
            (meta.cells().is_none_or(CellMap::is_active), self.groups.is_waiting_for_cells(meta))
        });
        let must_ask = is_waiting && !planted_bugs::RETURN_WITHOUT_ASKING.is_planted();
        let is_confirmed = is_active
            && (!must_ask
                || tokio::select! {
                    biased;
                    true = self.ask_own_nodes() => true,
                    Ok(()) = self.reporter.exchange_with_all(), if self.groups.meta().is_leader() => true,
                    else => false,
                });
        if is_confirmed {
            self.groups.set_confirmed(true);
        }
        is_confirmed
    }

    async fn ask_own_nodes(&self) -> bool {
        let Some(cluster) = self.groups.read_meta(|meta| meta.cluster()) else { return false };
        let mut own = CellInfo::default();
        let node = self.groups.meta().node_id();
        let others = self.groups.known_nodes().into_iter().filter(|it| it.node_id != node);
        own.addresses = others.map(|it| it.address).collect();
        let request = CellRequest::CheckConfirmed(cluster.cluster_id);
        self.client.call(&own, &request, CELL_REPORT_WAIT_MAX).await.is_ok()
    }
}
