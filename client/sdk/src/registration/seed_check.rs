//! Finds useless store addresses in the configuration, such as the address of a removed node.
//!
//! An address that is not in the shard map may still be right: it may be a DNS name or a load
//! balancer. So the check asks the node at such an address for its shard map.

use futures::future::join_all;
use switchboard_api::v1::{ShardMapRequest, ShardMapResponse};
use tokio::time::{sleep, timeout};

use crate::{core::ClientCore, limits::SEED_CHECK_INTERVAL, nodes::NodeClient};

/// Checks the addresses repeatedly. Does not return.
pub(super) async fn run(core: &ClientCore) {
    loop {
        sleep(SEED_CHECK_INTERVAL).await;
        let Some(map) = core.shard_map().borrow().clone() else { continue };
        let faults = core.seeds().iter().map(|seed| find_fault(core, seed, &map));
        let faults: Vec<String> = join_all(faults).await.into_iter().flatten().collect();
        let alarm = || format!("`store` names {}: correct the setting", faults.join(", and "));
        core.alarms.set("store_setting", (!faults.is_empty()).then(alarm));
    }
}

/// Describes what is wrong with the address of `seed`. Returns `None` if the address is valid.
async fn find_fault(
    core: &ClientCore,
    seed: &NodeClient,
    map: &ShardMapResponse,
) -> Option<String> {
    let address = seed.health.address();
    let is_listed = |map: &ShardMapResponse| map.nodes.iter().any(|node| node.address == address);
    if is_listed(map) {
        return None;
    }
    let mut cluster = seed.cluster();
    let asking = cluster.shard_map(ShardMapRequest {});
    match timeout(core.options.connect_timeout, asking).await {
        // A removed node still lists itself as a member, but the other nodes do not list it.
        Ok(Ok(answer)) if is_listed(answer.get_ref()) => {
            Some(format!("{address}, a node that was removed from the cluster"))
        }
        Ok(Ok(_)) => None,
        Ok(Err(_)) | Err(_) => {
            Some(format!("{address}, which does not answer and is not a node of the cluster"))
        }
    }
}
