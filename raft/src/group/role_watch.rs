//! Follows the role, the leader and the members of a replica, so that nothing has to poll them.

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::openraft::GroupRaft;

/// Announces each change in `changes`, until the replica stops.
pub(super) async fn run(raft: GroupRaft, changes: watch::Sender<()>) {
    let mut metrics = raft.server_metrics();
    loop {
        // openraft's ticks only begin elections, because `background/heartbeats.rs` sends heartbeats.
        let is_leader = metrics.borrow_watched().state == ServerState::Leader;
        raft.runtime_config().tick(!is_leader);
        changes.send_replace(());
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
