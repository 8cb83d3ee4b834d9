//! A rolling upgrade: nodes of two releases in one cluster, and a format that is raised when all
//! nodes read it.

use std::sync::Arc;

use switchboard_api::v1::{
    self, ItemStatus, api_key_service_client::ApiKeyServiceClient, register_request,
    user_service_client::UserServiceClient,
};
use switchboard_engine::Formats;
use switchboard_raft::NodeOpenError;
use switchboard_store::{StoreConfig, StoreStartError};
use tonic::Code;

use crate::cluster::{TestStores, send};
use crate::disk_failures::GatedFiles;
use crate::harness::{
    address, assert_error, claim_with_token, device, forget_push_token, member_config, push_token,
    single, start_configured, start_on,
};
use crate::retries::{expect_refusal, retry_unavailable, wait_for, wait_until};

const OLD: Formats = Formats { oldest: 1, newest: 1 };
const NEW: Formats = Formats { oldest: 1, newest: 2 };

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
    // The old release could not read a long push token, nor the command that forgets one.
    let gateway = nodes.stores[0].register("one", register_request::Kind::Gateway).await;
    let short = "s".repeat(512);
    let long = "l".repeat(600);
    assert_eq!(claim_with_token(&mut nodes.stores[0], gateway, &short).await, "");
    let refused = claim_with_token(&mut nodes.stores[0], gateway, &long).await;
    assert!(refused.contains("cluster upgrade"), "{refused}");
    assert_eq!(forget_push_token(&mut nodes.stores[0], &short).await, ItemStatus::Unavailable);
    // `Stat` reads the node's own replica, which may not have applied the claims yet.
    nodes.assert_equal_replicas().await;
    assert_eq!(push_token(&mut nodes.stores[0]).await, short);
    let mut users = UserServiceClient::new(nodes.stores[0].channel.clone());
    let revocation = v1::RevokeRequest { devices: vec![device("bob", 0)], ..Default::default() };
    let refusal = users.revoke(revocation.clone()).await.unwrap_err();
    assert_error(&refusal, Code::FailedPrecondition, "FORMAT_TOO_OLD", false);
    assert!(refusal.message().contains("cluster upgrade"), "{refusal:?}");
    let mut keys = ApiKeyServiceClient::new(nodes.stores[0].channel.clone());
    let key = v1::CreateApiKeyRequest { name: "shop".to_owned(), ..Default::default() };
    let refusal = expect_refusal(async || keys.create(key.clone()).await).await;
    assert_error(&refusal, Code::FailedPrecondition, "FORMAT_TOO_OLD", false);

    restart_third(&mut nodes, NEW).await.expect("the store starts");
    let plan = v1::UpgradeRequest { to_format: 2, dry_run: true };
    wait_until("every node answers", async || nodes.stores[0].cluster.upgrade(plan).await.is_ok())
        .await;
    let raised = retry_unavailable(async || nodes.stores[0].cluster.upgrade(upgrade).await).await;
    let raised = raised.into_inner();
    assert_eq!((raised.format_before, raised.format_active, raised.nodes.len()), (1, 2, 3));
    for store in &mut nodes.stores {
        wait_until("every node has applied the new format", async || {
            let status = store.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner();
            status.format_active == 2
        })
        .await;
    }
    send(&mut nodes.stores[2], "bob", 9).await;
    let gateway = nodes.stores[0].register("one", register_request::Kind::Gateway).await;
    assert_eq!(claim_with_token(&mut nodes.stores[0], gateway, &long).await, "");
    let item = v1::release_request::Item { device: Some(device("bob", 1)), epoch: 0 };
    let release = v1::ReleaseRequest { items: vec![item], ..Default::default() };
    // A node repeats neither of these two calls if a change of leaders has lost the answer.
    let mut sessions = nodes.stores[0].sessions.clone();
    wait_until("the session is released", async || {
        let released = retry_unavailable(async || sessions.release(release.clone()).await).await;
        single(released.into_inner().results).status() != ItemStatus::Unavailable
    })
    .await;
    let revoked = wait_for("a final result", async || {
        let revoked = retry_unavailable(async || users.revoke(revocation.clone()).await).await;
        let status = single(revoked.into_inner().results).status();
        (status != ItemStatus::Unavailable).then_some(status)
    })
    .await;
    assert_eq!(revoked, ItemStatus::Ok);
    nodes.assert_equal_replicas().await;

    let restarted = restart_third(&mut nodes, OLD).await;
    let is_refused = matches!(
        restarted,
        Err(StoreStartError::Open(NodeOpenError::Format { active: 2, formats: OLD }))
    );
    assert!(is_refused, "{restarted:?}");
    assert!(restarted.is_err_and(|error| error.has_unsupported_format()));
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
    let previous = Formats { newest: Formats::OF_THIS_BUILD.newest - 1, ..Formats::OF_THIS_BUILD };
    for old in [OLD, previous] {
        let mut nodes = TestStores::start_with_formats([old; 3]).await;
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
        assert_eq!(formats.into_inner().format_before, old.newest);
        restart_third(&mut nodes, old).await.expect("the old release starts");
        nodes.shutdown().await;
    }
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
