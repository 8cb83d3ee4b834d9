//! Names that release 0.1.0 had, and 0.2.0 did not.

#![allow(deprecated)]

use switchboard_raft::{FoundError, InitializeError, Member, Role};

use super::support::{open_node, sim_disk};

#[tokio::test]
async fn a_node_is_initialized_and_refuses_with_the_old_errors() {
    let node = open_node(&sim_disk(1)).await;
    assert!(matches!(node.take_in_members().await, Err(FoundError::NotFounded)));
    assert!(matches!(node.initialize_single(6).await, Err(InitializeError::Shards { shards: 6 })));

    node.initialize_single(4).await.expect("created");
    assert!(node.groups().iter().all(|group| group.status().role == Role::Leader));
    assert!(matches!(node.members()[..], [Member { node_id: 1, .. }]));
    assert!(matches!(
        node.initialize_single(8).await,
        Err(InitializeError::OtherShards { asked: 8, found: 4 })
    ));
    node.shutdown().await;
}
