//! Opening the replicas of a node, and creating a one-node cluster if the configuration asks for
//! it.

use std::{net::SocketAddr, sync::Arc};

use switchboard_engine::META_GROUP;
use switchboard_node::{PeerNodes, set_rules};
use switchboard_raft::{BootstrapError, Node};
use switchboard_service::event_loops;

use super::{ServerOptions, StoreStartError, identity};
use crate::placement::default_shards::note_default_shards;

/// Opens the data directory. `address` is where the gRPC server listens. With `defers_founding`,
/// a new node creates no cluster yet.
/// The flag is true if a cluster of `single` was created.
pub(super) async fn open_node(
    config: &ServerOptions,

    peers: &Arc<PeerNodes>,
    address: SocketAddr,
    defers_founding: bool,
) -> Result<(Node, bool), StoreStartError> {
    let mut options = config.raft.clone();
    if options.address.is_empty() {
        options.address = address.to_string();
    }
    options.runtimes = event_loops::all();
    options.writes_on_runtimes = event_loops::are_started();
    options.transport = peers.clone();

    let node = Node::open(options).await?;
    if let Err(error) = identity::check_disk(&node, config.single) {
        node.shutdown().await;
        return Err(error);
    }
    peers.connect(node.disk_id());
    if peers.membership().is_some() || (defers_founding && is_new(&node)) {
        return Ok((node, false));
    }
    let founds = config.single && is_new(&node);
    match open_single_node_cluster(&node, config).await {
        Ok(()) => Ok((node, founds)),
        Err(error) => {
            node.shutdown().await;
            Err(error)
        }
    }
}

pub(super) fn is_new(node: &Node) -> bool {
    node.log().group_state(META_GROUP).last.is_none() && node.shard_count().is_none()
}

/// Creates or reopens a one-node cluster. Does nothing on a new node that is to join a larger
/// cluster.
pub(super) async fn open_single_node_cluster(
    node: &Node,
    config: &ServerOptions,
) -> Result<(), StoreStartError> {
    if is_new(node) && !config.single {
        let awaited = if config.founders.is_empty() {
            "`switchboard cluster init` or `node add`"
        } else {
            "the peers"
        };
        tracing::info!("no cluster yet: waiting for {awaited}");
        return Ok(());
    }
    // An existing cluster keeps its shard count, but the count may be unknown until the log is
    // applied. If the configured count differs, the first bootstrap fails with an error that
    // contains the right count. A running split can change it again.
    let has_default_shards = config.shards == 0 && is_new(node);
    let configured = config.shards.max(1);
    let mut shards = node.shard_count().unwrap_or(configured);
    loop {
        match node.bootstrap_single_node(shards).await {
            Err(BootstrapError::OtherShardCount { found, .. }) => shards = found,
            other => break other?,
        }
    }
    if ![0, shards].contains(&config.shards) {
        tracing::warn!(
            "ignored `shards` = {}: the cluster has {shards}, and only `switchboard shard split` \
             changes that",
            config.shards
        );
    }
    if has_default_shards {
        note_default_shards(node).await;
    }
    for group in node.shards().iter() {
        let set = set_rules(node, group).await;
        set.map_err(|error| StoreStartError::Serve {
            reason: format!("the configured limits were not set: {error}"),
        })?;
    }
    Ok(())
}
