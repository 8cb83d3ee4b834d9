//! Hands the groups that a sick node leads to nodes that are better off.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::group::Group;
use crate::health::{HealthBoard, HealthView};
use crate::limits::TRANSFER_WAIT_MAX;
use crate::local_node::GroupTable;
use crate::tasks::join_all;
use crate::{NodeId, planted_bugs};

/// How often a sick node looks for others to lead its groups.
const RELIEF_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum lag, in entries, of a replica that takes over from a sick leader.
const RELIEF_ENTRIES_BEHIND_MAX: u64 = 64;

pub(crate) async fn run(groups: Arc<GroupTable>, board: Arc<HealthBoard>, stop: CancellationToken) {
    stop.run_until_cancelled(relieve_repeatedly(&groups, &board)).await;
}

async fn relieve_repeatedly(groups: &GroupTable, board: &HealthBoard) {
    loop {
        sleep(RELIEF_INTERVAL).await;
        let view = board.view();
        if !view.findings.is_empty() && !planted_bugs::SICK_LEADER_STAYS.is_planted() {
            join_all(groups.all().iter().map(|group| relieve(group, &view))).await;
        }
    }
}

async fn relieve(group: &Group, view: &HealthView) {
    let Some(to) = choose_relief(group, view) else { return };
    // A replica whose disk hangs may not react at all. Its followers then elect a leader.
    match timeout(2 * TRANSFER_WAIT_MAX, group.transfer_leader(to)).await {
        Ok(Ok(())) => tracing::info!(group = group.id(), to, "sick node transferred leadership"),
        _ => tracing::debug!(group = group.id(), to, "sick node did not transfer leadership"),
    }
}

/// The group takes no writes until the new leader has all entries, so that one must be near.
fn choose_relief(group: &Group, view: &HealthView) -> Option<NodeId> {
    let voters = group.known_voters();
    let rate = |voter: NodeId| {
        let handicap = view
            .rate_relief(voter, group.id())
            .or_else(|| view.rate_one_way_relief(voter, group.id(), &voters))?;
        let progress = group.replication_progress(voter)?;
        let is_near = progress.is_near(RELIEF_ENTRIES_BEHIND_MAX);
        is_near.then_some((handicap, Reverse(progress.matched), voter))
    };
    if !group.has_recent_quorum() {
        return None;
    }
    voters.iter().copied().filter_map(rate).min().map(|(.., voter)| voter)
}
