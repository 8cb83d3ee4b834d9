//! Finds out when an avoided node answers again, so that no call has to wait for that.
//!
//! One unreachable node costs a client one pause: 2 s for a connect, or 3 s until a ping fails. A
//! failed connect fails all calls that wait for it as *not sent*. They go on at another node, and
//! spend no retry budget for that. The node is then avoided, because each try with real calls would
//! cost another pause. If all nodes are avoided, they are tried anyway.

use std::time::Duration;

use switchboard_api::v1::{ShardMapRequest, cluster_service_client::ClusterServiceClient};
use switchboard_transport::SharedConnection;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::observed_health::{ObservedHealth, Reachability};

/// The pause before each probe. A node is thus avoided for this long, unless it answers a call.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// Does not return.
pub(super) async fn probe_while_avoided<F: Future<Output = Reachability>>(
    health: &ObservedHealth,
    probe: impl Fn() -> F,
) {
    loop {
        health.wait_until_avoided().await;
        sleep(PROBE_PAUSE).await;
        if health.reachability_in_lane() == Reachability::Available {
            continue;
        }
        let reachability = probe().await;
        debug!(node = health.address(), ?reachability, "node probed");
        health.set_reachability(reachability);
    }
}

/// Asks for the shard map, which every role may read and every node answers by itself. An open
/// connection proves nothing: the kernel of a frozen node accepts it, and so does a proxy.
pub(super) async fn send_probe(connection: &SharedConnection, wait_max: Duration) -> Reachability {
    let mut cluster = ClusterServiceClient::new(connection.channel());
    match timeout(wait_max, cluster.shard_map(ShardMapRequest {})).await {
        // The node has no cluster, as after the loss of its disk.
        Ok(Ok(map)) if map.get_ref().shards == 0 => Reachability::Troubled,
        Ok(Ok(map)) if map.get_ref().is_removed => Reachability::Troubled,
        Ok(Ok(_)) => Reachability::Available,
        Ok(Err(status)) => Reachability::shown_by(&status),
        Err(_) => Reachability::Unreachable,
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, sync::Arc};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_stays_avoided_until_a_probe_reaches_it_and_is_probed_only_meanwhile() {
        let health = ObservedHealth::new("node:1".into(), Arc::default());
        let answer = Cell::new(Reachability::Unreachable);
        let probes = Cell::new(0);
        let probe = || async {
            probes.set(probes.get() + 1);
            answer.get()
        };
        let story = async {
            sleep(60 * PROBE_PAUSE).await;
            assert_eq!(probes.get(), 0);
            health.avoid();
            sleep(60 * PROBE_PAUSE + PROBE_PAUSE / 2).await;
            assert!(health.is_unreachable());
            answer.set(Reachability::Available);
            sleep(PROBE_PAUSE).await;
            assert!(!health.is_avoided());
            sleep(60 * PROBE_PAUSE).await;
            assert_eq!(probes.get(), 61);
        };
        tokio::select! {
            () = probe_while_avoided(&health, probe) => unreachable!(),
            () = story => {}
        }
    }
}
