//! A rolling upgrade: nodes of two releases in one cluster, and a format that is raised when all
//! nodes read it.

use std::sync::Arc;

use switchboard_api::v1::{self, ItemStatus, user_service_client::UserServiceClient};
use switchboard_engine::internal::{FORMAT_OLDEST_SERVED, Formats};
use switchboard_raft::NodeOpenError;
use switchboard_store::{StoreConfig, StoreStartError};
use tonic::Code;

use crate::cluster::{TestStores, send};
use crate::disk_failures::GatedFiles;
use crate::harness::{
    TestStore, address, assert_error, device, member_config, single, start_configured, start_on,
};
use crate::retries::{expect_refusal, retry_unavailable, wait_for, wait_until};

const OLD: Formats = Formats { newest: FORMAT_OLDEST_SERVED, ..NEW };
const NEW: Formats = Formats::OF_THIS_BUILD;

/// Restarts the third node with a release that reads these formats.
async fn restart_third(nodes: &mut TestStores, formats: Formats) -> Result<(), StoreStartError> {
    restart(nodes, 2, formats).await?;
    nodes.stores[2].server.ready().await;
    Ok(())
}

async fn restart(
    nodes: &mut TestStores,
    index: usize,
    formats: Formats,
) -> Result<(), StoreStartError> {
    let stopped = nodes.stores.remove(index);
    let listen = address(&stopped.server, "store-grpc");
    stopped.server.shutdown().await;
    let dir = nodes.dirs[index].path();
    let again = StoreConfig { listen, formats, ..member_config(dir, index as u64 + 1) };
    nodes.stores.insert(index, start_configured(again).await?);
    Ok(())
}

/// Revokes one device. Only from format 11 on does that cover the tokens that name no device.
async fn covers_tokens_without_device(store: &TestStore) -> bool {
    let mut users = UserServiceClient::new(store.channel.clone());
    let revocation = v1::RevokeRequest { devices: vec![device("bob", 2)], ..Default::default() };
    let revoked = wait_for("a final result", async || {
        let revoked = retry_unavailable(async || users.revoke(revocation.clone()).await).await;
        let result = single(revoked.into_inner().results);
        (result.status() != ItemStatus::Unavailable).then_some(result)
    })
    .await;
    assert_eq!(revoked.status(), ItemStatus::Ok);
    revoked.covers_tokens_without_device
}

/// The highest format among the replicas of Bob's shard.
fn format_of_bob(nodes: &TestStores) -> Option<u32> {
    let replicas = nodes.stores.iter().flat_map(|it| it.server.node().replicas.shard_for(b"bob"));
    replicas.map(|replica| replica.shard().format()).max()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_format_is_raised_only_when_every_node_reads_it() {
    let mut nodes = TestStores::start_with_formats([NEW, NEW, OLD]).await;
    let upgrade = v1::UpgradeRequest::default();
    let refusal = expect_refusal(async || nodes.stores[1].cluster.upgrade(upgrade).await).await;
    assert_error(&refusal, Code::FailedPrecondition, "FORMAT_NOT_READ", false);
    assert!(refusal.message().contains("node 3"), "{refusal:?}");
    for n in 0..9 {
        send(&mut nodes.stores[n % 3], "bob", n as u64).await;
    }
    assert!(!covers_tokens_without_device(&nodes.stores[0]).await);
    assert_eq!(format_of_bob(&nodes), Some(OLD.newest));

    restart_third(&mut nodes, NEW).await.expect("the store starts");
    let plan = v1::UpgradeRequest { to_format: NEW.newest, dry_run: true };
    wait_until("every node answers", async || nodes.stores[0].cluster.upgrade(plan).await.is_ok())
        .await;
    let raised = retry_unavailable(async || nodes.stores[0].cluster.upgrade(upgrade).await).await;
    let v1::UpgradeResponse { format_before, format_active, nodes: listed } = raised.into_inner();
    assert_eq!((format_before, format_active, listed.len()), (OLD.newest, NEW.newest, 3));
    for store in &mut nodes.stores {
        wait_until("every node has applied the new format", async || {
            let status = store.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner();
            status.format_active == NEW.newest
        })
        .await;
    }
    send(&mut nodes.stores[2], "bob", 9).await;
    assert_eq!(format_of_bob(&nodes), Some(NEW.newest), "the first message has the new rules");
    assert!(covers_tokens_without_device(&nodes.stores[0]).await);
    nodes.assert_equal_replicas().await;

    let restarted = restart_third(&mut nodes, OLD).await;
    let is_refused = matches!(
        restarted,
        Err(StoreStartError::Open(NodeOpenError::Format { active, formats: OLD })) if active == NEW.newest
    );
    assert!(is_refused, "{restarted:?}");
    assert!(restarted.is_err_and(|error| error.has_unsupported_format()));
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cluster_is_founded_with_a_node_before_release_0_8_0() {
    let mut nodes = TestStores::start_unjoined_with(|config| {
        if config.node_id == 3 {
            config.formats.newest = FORMAT_OLDEST_SERVED - 1;
        }
    })
    .await;
    let init = nodes.init_request();
    let refusal = nodes.stores[0].cluster.init_cluster(init).await.unwrap_err();
    assert!(refusal.message().contains("node 3 runs a release before 0.8.0"), "{refusal:?}");
    assert_eq!(nodes.stores[0].server.node().replicas.cluster_id(), None);
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_has_the_newest_format_when_a_cluster_is_created() {
    let mut nodes = TestStores::start_unjoined().await;
    let request = nodes.init_request();
    nodes.stores[0].cluster.init_cluster(request).await.unwrap();
    for store in &nodes.stores {
        assert_eq!(store.server.node().replicas.active_format(), Formats::OF_THIS_BUILD.newest);
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_init_leaves_the_way_back_to_the_old_release() {
    let mut nodes = TestStores::start_with_formats([OLD; 3]).await;
    for index in 0..3 {
        restart(&mut nodes, index, Formats::OF_THIS_BUILD).await.unwrap();
    }
    let init = nodes.init_request();
    for store in &mut nodes.stores {
        store.server.ready().await;
        retry_unavailable(async || store.cluster.init_cluster(init.clone()).await).await;
    }
    let plan = v1::UpgradeRequest { to_format: 0, dry_run: true };
    let formats = retry_unavailable(async || nodes.stores[0].cluster.upgrade(plan).await).await;
    assert_eq!(formats.into_inner().format_before, OLD.newest);
    restart_third(&mut nodes, OLD).await.expect("the old release starts");
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founding_that_was_interrupted_ends_in_the_newest_format() {
    let mut nodes = TestStores::default();
    let disks = [(); 3].map(|()| GatedFiles::default());
    for (disk, node_id) in disks.iter().zip(1..) {
        let dir = tempfile::tempdir().unwrap();
        let formats = Formats::OF_THIS_BUILD;
        let config = StoreConfig { formats, ..member_config(dir.path(), node_id) };
        nodes.push(start_on(Arc::new(disk.clone()), config).await.unwrap(), dir);
    }
    let init = nodes.init_request();
    let blocked = disks[2].block_syncs();
    let mut founder = nodes.stores[0].cluster.clone();
    let has_begun = async || nodes.stores[0].server.node().replicas.shard_count().is_some();
    tokio::select! {
        ended = founder.init_cluster(init.clone()) => panic!("{ended:?}"),
        () = wait_until("the founding has begun", has_begun) => {}
    }
    restart(&mut nodes, 0, Formats::OF_THIS_BUILD).await.unwrap();
    drop(blocked);

    retry_unavailable(async || nodes.stores[0].cluster.init_cluster(init.clone()).await).await;
    let replicas = &nodes.stores[0].server.node().replicas;
    wait_until("the format is raised", async || {
        replicas.active_format() == Formats::OF_THIS_BUILD.newest
    })
    .await;
    nodes.shutdown().await;
}
