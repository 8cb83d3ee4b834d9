//! A node knows who it is: after a lost disk, on an older copy of its disk, and at a new address.

use std::path::Path;

use switchboard_api::v1;
use switchboard_store::{Environment, StoreConfig, StoreStartError};

use crate::{
    cells,
    cluster::{TestStores, fetch_message_ids, restart, send},
    harness::{TestStore, address, member_config, start_configured},
    retries::{DEADLINE, retry_unavailable, wait_until},
};

/// Stops the node at this position, and returns the configuration that starts it again.
async fn stop(nodes: &mut TestStores, at: usize) -> StoreConfig {
    let stopped = nodes.stores.remove(at);
    let listen = address(&stopped.server, "store-grpc");
    stopped.server.shutdown().await;
    StoreConfig { listen, ..member_config(nodes.dirs[at].path(), at as u64 + 1) }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        match entry.file_type().unwrap().is_dir() {
            true => copy_dir(&entry.path(), &to.join(entry.file_name())),
            false => drop(std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap()),
        }
    }
}

/// The file `disk-history` of a data directory, or nothing if it is not written yet.
fn read_disk_history(dir: &Path) -> Vec<u8> {
    std::fs::read(dir.join("disk-history")).unwrap_or_default()
}

/// The random ids of the runs on a disk. `docs/file-format.md` has the byte table.
fn read_run_ids(dir: &Path) -> Vec<Vec<u8>> {
    let history = read_disk_history(dir);
    let Some(count) = history.get(10..14) else { return Vec::new() };
    let count = u32::from_le_bytes(count.try_into().unwrap());
    history[14..].chunks(16).take(count as usize).map(|run| run[..8].to_vec()).collect()
}

/// Starts a new node with `single`, which must found no cluster, neither by itself nor when it is
/// told to. Returns its refusal, which is also its alarm.
async fn refusal_to_found(config: StoreConfig) -> String {
    let mut environment = Environment::default();
    let listen = config.listen;
    environment.founding_wait = Some(DEADLINE);
    let server = switchboard_store::start_with(config, environment).await.unwrap();
    let url = format!("http://{listen}");
    let mut node = v1::cluster_service_client::ClusterServiceClient::connect(url).await.unwrap();
    assert_eq!(node.shard_map(v1::ShardMapRequest {}).await.unwrap().into_inner().shards, 0);
    let peers = vec![v1::NodeInfo { node_id: 1, address: listen.to_string() }];
    let refused = node.init_cluster(v1::InitClusterRequest { peers, shards: 1 }).await.unwrap_err();
    let alarms = node.status(v1::StatusRequest {}).await.unwrap().into_inner().alarms;
    assert!(alarms.iter().any(|it| it.contains(refused.message())), "{alarms:?}");
    drop(node);
    server.shutdown().await;
    refused.message().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_single_and_an_empty_disk_founds_no_cluster() {
    let mut nodes = TestStores::start().await;
    let empty = tempfile::tempdir().unwrap();
    let config =
        StoreConfig { single: true, data: empty.path().into(), ..stop(&mut nodes, 0).await };
    let refusal = refusal_to_found(config).await;
    assert!(refusal.contains("node add 1 ADDRESS --lost-disk"), "{refusal}");
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_cluster_stops_when_the_first_one_calls() {
    let mut nodes = TestStores::start().await;
    stop(&mut nodes, 2).await;
    let second = stop(&mut nodes, 1).await;
    let empty = tempfile::tempdir().unwrap();
    let config =
        StoreConfig { single: true, data: empty.path().into(), ..stop(&mut nodes, 0).await };
    let mut founded = start_configured(config.clone()).await.unwrap().server;
    founded.ready().await;
    nodes.stores.push(start_configured(second).await.unwrap());
    let failure = tokio::time::timeout(DEADLINE, founded.wait()).await.expect("the node stops");
    assert!(failure.reason.contains("second cluster"), "{failure}");
    founded.shutdown().await;
    let refused = switchboard_store::start(config).await.unwrap_err();
    assert!(matches!(refused, StoreStartError::SecondCluster { .. }), "{refused}");
    nodes.shutdown().await;
}

/// Cell `a`, which runs, and the configuration of the lost cell `b`, with `single` and an empty disk.
async fn lose_cell(dir: &Path) -> (TestStore, StoreConfig) {
    let a = cells::start(dir, "a").await;
    let b = cells::start(dir, "b").await;
    cells::join(&a, &b).await;
    let listen = address(&b.server, "store-grpc");
    b.server.shutdown().await;
    (a, StoreConfig { listen, single: true, ..member_config(&dir.join("empty"), 1) })
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cluster_begins_at_the_address_of_a_lost_cell() {
    let dir = tempfile::tempdir().unwrap();
    let (a, config) = lose_cell(dir.path()).await;
    let refusal = refusal_to_found(config).await;
    assert!(refusal.contains("cell resume") && !refusal.contains("--lost-disk"), "{refusal}");
    a.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_cluster_stops_when_another_cell_calls() {
    let dir = tempfile::tempdir().unwrap();
    let (a, config) = lose_cell(dir.path()).await;
    let elsewhere = member_config(&config.data, 1);
    let founded = start_configured(StoreConfig { single: true, ..elsewhere }).await.unwrap();
    founded.server.shutdown().await;
    let mut second = switchboard_store::start(config).await.unwrap();
    let failure = tokio::time::timeout(DEADLINE, second.wait()).await.expect("the node stops");
    assert!(failure.reason.contains("second cluster"), "{failure}");
    assert!(!failure.reason.contains("--lost-disk"), "{failure}");
    second.shutdown().await;
    a.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_on_an_older_copy_of_its_disk_is_refused() {
    let mut nodes = TestStores::start().await;
    let config = stop(&mut nodes, 2).await;
    let copy = tempfile::tempdir().unwrap();
    copy_dir(&config.data, copy.path());
    nodes.stores.push(start_configured(config).await.unwrap());
    restart(&mut nodes, 2, |_| {}).await;
    // Only a run that the copy lacks exposes it. A node can be ready before its peers know its run.
    let copied_runs = read_run_ids(copy.path());
    wait_until("the peers have stored a later run", async || {
        let mut later_runs = read_run_ids(nodes.dirs[2].path());
        later_runs.retain(|id| !copied_runs.contains(id));
        nodes.dirs[..2].iter().all(|peer| {
            let history = read_disk_history(peer.path());
            history.windows(8).any(|bytes| later_runs.iter().any(|id| id.as_slice() == bytes))
        })
    })
    .await;
    send(&mut nodes.stores[2], "bob", 1).await;
    nodes.assert_equal_replicas().await;

    let config = StoreConfig { data: copy.path().into(), ..stop(&mut nodes, 2).await };
    let mut old = start_configured(config.clone()).await.unwrap().server;
    let failure = tokio::time::timeout(DEADLINE, old.wait()).await.expect("the node stops");
    assert!(failure.reason.contains("older copy"), "{failure}");
    wait_until("another node has an alarm", async || {
        let listed = nodes.stores[0].cluster.list_nodes(v1::ListNodesRequest {}).await.unwrap();
        let statuses = listed.into_inner().nodes.into_iter().filter_map(|node| node.status);
        statuses.flat_map(|it| it.alarms).any(|it| it.contains("node 3 is on an older copy"))
    })
    .await;
    old.shutdown().await;
    let refused = switchboard_store::start(config).await.unwrap_err();
    assert!(matches!(refused, StoreStartError::OldDisk { node_id: 3, .. }), "{refused}");
    assert_eq!(fetch_message_ids(&mut nodes.stores[0], "bob").await, [1]);
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_told_new_addresses_while_one_node_is_down() {
    let mut nodes = TestStores::start().await;
    send(&mut nodes.stores[0], "bob", 1).await;
    let down = stop(&mut nodes, 2).await.listen;
    // The old ports stay taken, so the nodes get other ones.
    let old = [stop(&mut nodes, 1).await.listen, stop(&mut nodes, 0).await.listen];
    let _taken = old.map(std::net::TcpListener::bind);
    let mut peers = vec![v1::NodeInfo { node_id: 3, address: down.to_string() }];
    for (node_id, dir) in (1..=2).zip(&nodes.dirs) {
        let store = start_configured(member_config(dir.path(), node_id)).await.unwrap();
        let address = address(&store.server, "store-grpc").to_string();
        peers.push(v1::NodeInfo { node_id, address });
        nodes.stores.push(store);
    }
    let request = v1::InitClusterRequest { peers, shards: 0 };
    let told = nodes.stores[1].cluster.init_cluster(request).await.unwrap().into_inner();
    assert_eq!((told.shards, told.unreachable_node_ids), (4, vec![3]));
    let mut cluster = nodes.stores[0].cluster.clone();
    let second = address(&nodes.stores[1].server, "store-grpc").to_string();
    wait_until("the addresses are recorded", async || {
        let map = cluster.shard_map(v1::ShardMapRequest {}).await.unwrap().into_inner();
        map.nodes.iter().any(|node| node.address == second)
    })
    .await;
    // The nodes find each other without being told again.
    restart(&mut nodes, 0, |_| {}).await;
    let ready = nodes.stores[0].server.ready();
    tokio::time::timeout(DEADLINE, ready).await.expect("the node is ready");
    assert_eq!(fetch_message_ids(&mut nodes.stores[0], "bob").await, [1]);
    nodes.shutdown().await;
}

/// Gives the last node an empty disk, and waits until it is ready again.
async fn replace_last_disk(nodes: &mut TestStores) {
    let stopped = stop(nodes, 2).await;
    let empty = tempfile::tempdir().unwrap();
    let node = Some(v1::NodeInfo { node_id: 3, address: stopped.listen.to_string() });
    let config = StoreConfig { data: empty.path().into(), ..stopped };
    nodes.stores.push(start_configured(config).await.unwrap());
    nodes.dirs[2] = empty;
    let add = v1::AddNodeRequest { node, lost_disk: true, ..Default::default() };
    retry_unavailable(async || nodes.stores[0].cluster.add_node(add.clone()).await).await;
    let ready = nodes.stores[2].server.ready();
    tokio::time::timeout(DEADLINE, ready).await.expect("the node is ready");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_new_disk_ignores_the_old_addresses_in_the_log() {
    let mut nodes = TestStores::start().await;
    send(&mut nodes.stores[0], "bob", 1).await;
    let mut taken = Vec::new();
    for at in [2, 1, 0] {
        taken.push(std::net::TcpListener::bind(stop(&mut nodes, at).await.listen));
    }
    let mut peers = Vec::new();
    for (node_id, dir) in (1..).zip(&nodes.dirs) {
        let store = start_configured(member_config(dir.path(), node_id)).await.unwrap();
        let address = address(&store.server, "store-grpc").to_string();
        peers.push(v1::NodeInfo { node_id, address });
        nodes.stores.push(store);
    }
    let request = v1::InitClusterRequest { peers, shards: 0 };
    retry_unavailable(async || nodes.stores[0].cluster.init_cluster(request.clone()).await).await;
    replace_last_disk(&mut nodes).await;
    replace_last_disk(&mut nodes).await;
    assert_eq!(fetch_message_ids(&mut nodes.stores[2], "bob").await, [1]);
    nodes.shutdown().await;
}

/// The new node 4 leads nothing, so it has no entries to send when it is accepted.
#[tokio::test(flavor = "multi_thread")]
async fn the_alarm_of_a_refusal_ends_when_the_node_is_accepted() {
    let mut nodes = TestStores::start().await;
    let dir = tempfile::tempdir().unwrap();
    let empty = tempfile::tempdir().unwrap();
    let mut new = start_configured(member_config(dir.path(), 4)).await.unwrap();
    let address = address(&new.server, "store-grpc").to_string();
    let node = Some(v1::NodeInfo { node_id: 4, address });
    let add = v1::AddNodeRequest { node, ..Default::default() };
    retry_unavailable(async || nodes.stores[0].cluster.add_node(add.clone()).await).await;
    let mut is_refused = async || {
        let alarms = new.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner().alarms;
        alarms.iter().any(|it| it.contains("the handshake with node 2 fails"))
    };

    let second = stop(&mut nodes, 1).await;
    let wrong = StoreConfig { data: empty.path().into(), ..second.clone() };
    let wrong = start_configured(wrong).await.unwrap();
    wait_until("an alarm", &mut is_refused).await;
    wrong.server.shutdown().await;
    nodes.stores.push(start_configured(second).await.unwrap());
    wait_until("the end of the alarm", async || !is_refused().await).await;
    nodes.stores.push(new);
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_id_at_the_address_of_a_dead_node_replaces_that_node() {
    let mut nodes = TestStores::start().await;
    send(&mut nodes.stores[0], "bob", 1).await;
    let listen = stop(&mut nodes, 2).await.listen;
    nodes.dirs[2] = tempfile::tempdir().unwrap();
    let config = StoreConfig { listen, ..member_config(nodes.dirs[2].path(), 4) };
    nodes.stores.push(start_configured(config).await.unwrap());

    let mut cluster = nodes.stores[0].cluster.clone();
    let node = Some(v1::NodeInfo { node_id: 4, address: listen.to_string() });
    let add = v1::AddNodeRequest { node, ..Default::default() };
    retry_unavailable(async || cluster.add_node(add.clone()).await).await;
    let listed = cluster.list_nodes(v1::ListNodesRequest {}).await.unwrap().into_inner();
    let dead = listed.nodes.iter().find(|it| it.node.as_ref().unwrap().node_id == 3);
    assert_eq!(dead.unwrap().status, None);

    let drain = v1::DrainNodeRequest { node_id: 3, undo: false, ..Default::default() };
    wait_until("the drain begins", async || cluster.drain_node(drain).await.is_ok()).await;
    let remove = v1::RemoveNodeRequest { node_id: 3, ..Default::default() };
    wait_until("the node is removed", async || cluster.remove_node(remove).await.is_ok()).await;
    nodes.assert_equal_replicas().await;
    assert_eq!(fetch_message_ids(&mut nodes.stores[2], "bob").await, [1]);
    nodes.shutdown().await;
}
