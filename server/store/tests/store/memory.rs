//! Nodes on machines with little memory. The tests write the files in which a system describes it.

use std::{fs, path::Path};

use switchboard_api::file_storage::backup_note_key;
use switchboard_api::v1::{self, BeginSplitRequest, split_service_client::SplitServiceClient};
use switchboard_engine::Expiry;
use switchboard_engine::internal::{Command, ValueKey, ValueOperation, WriteValue};
use switchboard_harness::RespClient;
use switchboard_store::{Environment, StoreConfig};
use tempfile::TempDir;

use crate::{
    cluster::TestStores,
    harness::{TestStore, address, config, member_config, start_in},
    retries::{retry_unavailable, wait_for, wait_until},
};

/// The default limit in a container of 10 MiB.
const SMALL_LIMIT: u64 = (5 << 20) / 100 * 66;
const VALUE_BYTES: usize = 3_000;

/// The files of a container on a large machine.
pub(crate) struct Container(TempDir);

impl Container {
    pub(crate) fn with_mib(limit: u64) -> Self {
        let container = Self(tempfile::tempdir().unwrap());
        container.write("proc/meminfo", "MemTotal: 64000000 kB");
        container.write("proc/self/cgroup", "0::/");
        container.write("proc/self/mountinfo", "1 1 0:1 / /sys rw - cgroup2 cgroup2 rw");
        container.resize(limit);
        container.set_resident_kib(1_000);
        container
    }

    /// A node never sees half of a file.
    fn write(&self, path: &str, text: &str) {
        let new = self.0.path().join("new");
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&new, text).unwrap();
        fs::rename(new, path).unwrap();
    }

    pub(crate) fn resize(&self, limit_mib: u64) {
        self.write("sys/memory.max", &(limit_mib << 20).to_string());
    }

    pub(crate) fn set_resident_kib(&self, kib: u64) {
        self.write("proc/self/status", &format!("VmRSS: 99999999 kB\nRssAnon: {kib} kB"));
    }

    pub(crate) async fn start(&self, config: StoreConfig) -> TestStore {
        let mut environment = Environment::default();
        environment.system_root = self.0.path().to_owned();
        start_in(environment, config).await.unwrap()
    }
}

fn one_shard(data: &Path) -> StoreConfig {
    StoreConfig { shards: 1, ..config(data) }
}

fn set(key: impl std::fmt::Display) -> String {
    format!("SET {key} {}", "x".repeat(VALUE_BYTES))
}

/// Ten consecutive keys have the same hash tag, so a pipeline writes them in one commit.
fn key(number: usize) -> String {
    format!("{{{}}}{number}", number / 10)
}

/// Sets the keys from 0 to `count`. Returns how many were stored; the others have got `OOM`.
async fn fill(client: &mut RespClient, count: usize) -> usize {
    let mut stored = 0;
    for first in (0..count).step_by(100) {
        stored += set_hundred(client, first).await;
    }
    stored
}

async fn set_hundred(client: &mut RespClient, first: usize) -> usize {
    let replies = client.pipeline((first..first + 100).map(key).map(set)).await;
    assert!(replies.iter().all(|it| it == "OK" || it.starts_with("-OOM")), "{replies:?}");
    replies.iter().filter(|it| *it == "OK").count()
}

/// Like [`fill`], for nodes that have all shards. A leader counts the other shards by its own
/// replicas, so it would admit too much while these lag.
async fn fill_cluster(stores: &[TestStore], count: usize) -> usize {
    let list_applied = |store: &TestStore| {
        let replicas = store.server.node().replicas.shard_replicas();
        Vec::from_iter(replicas.iter().map(|replica| replica.shard().applied()))
    };
    let are_level = || stores.iter().all(|it| list_applied(it) == list_applied(&stores[0]));
    let mut client = RespClient::connect(&stores[0]).await;
    let mut stored = 0;
    for first in (0..count).step_by(100) {
        wait_until("no replica lags", async || are_level()).await;
        stored += set_hundred(&mut client, first).await;
    }
    stored
}

async fn wait_for_limit(store: &TestStore, is_expected: impl Fn(u64) -> bool) {
    let values = &store.server.node().values;
    wait_until("the limit", async || is_expected(values.memory_bytes_max())).await;
}

pub(crate) async fn wait_for_alarm(store: &TestStore, name: &str, part: &str) {
    let alarms = || store.server.admin().statuses.alarms();
    wait_until(part, async || alarms().iter().any(|it| it.0 == name && it.1.contains(part))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_container_refuses_writes_and_a_smaller_one_still_opens_the_data() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(10);
    let config = one_shard(dir.path());
    let store = container.start(config.clone()).await;
    let stored = fill(&mut RespClient::connect(&store).await, 1_300).await;
    assert!((900..SMALL_LIMIT as usize / VALUE_BYTES).contains(&stored), "{stored}");
    wait_for_alarm(&store, "memory", "give the smallest node more memory").await;
    store.server.shutdown().await;

    container.resize(5);
    let store = container.start(config).await;
    let mut client = RespClient::connect(&store).await;
    client.expect(&format!("DBSIZE => {stored}\n{} => OK\nSET new x => -OOM", set(key(0)))).await;
    container.resize(20);
    wait_for_limit(&store, |bytes| bytes > SMALL_LIMIT).await;
    client.expect("SET new x => OK").await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_takes_the_note_of_a_backup_and_no_other_value() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(10);
    let store = container.start(one_shard(dir.path())).await;
    assert_eq!(fill(&mut RespClient::connect(&store).await, 700).await, 700);
    container.resize(5);
    wait_for_limit(&store, |bytes| bytes < 700 * VALUE_BYTES as u64).await;

    let note = backup_note_key();
    let is_stored = async |key: &[u8], data: &'static str| {
        let key = ValueKey::new(&[], &note.namespace, key).unwrap();
        let write = WriteValue::new(key, ValueOperation::Put(data.into()), Expiry::Never);
        store.server.node().values.commit(Command::WriteValue(write)).await.is_ok()
    };
    assert!(!is_stored(b"other", "").await);
    assert!(!is_stored(&note.key, "data").await);
    assert!(is_stored(&note.key, "").await);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_without_memory_is_refused_and_if_forced_waits_for_memory() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(10);
    let store = container.start(one_shard(dir.path())).await;
    assert_eq!(fill(&mut RespClient::connect(&store).await, 900).await, 900);

    let mut splits = SplitServiceClient::new(store.channel.clone());
    let request = BeginSplitRequest { to: 2, dry_run: true, ..Default::default() };
    wait_until("a refusal", async || {
        splits.begin(request).await.is_err_and(|it| it.message().contains("more memory"))
    })
    .await;

    let forced = BeginSplitRequest { to: 2, force: true, ..Default::default() };
    retry_unavailable(async || splits.begin(forced).await).await;
    wait_until("a stalled copy", async || {
        let progress = store.server.admin().placement.split_progress().await;
        progress.failures.iter().any(|failure| failure.contains("more memory"))
    })
    .await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_of_the_log_does_not_fill_a_small_container() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(8);
    let store = container.start(one_shard(dir.path())).await;
    assert_eq!(fill(&mut RespClient::connect(&store).await, 700).await, 700);
    let cached_bytes = store.server.node().replicas.raft().log().stats().recent_bytes;
    assert!((1..=1 << 20).contains(&cached_bytes), "{cached_bytes}");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resident_memory_warns_while_a_split_fits_and_then_stops_values_from_growing() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(10);
    let mut config = one_shard(dir.path());
    config.limits.value_memory_bytes_max = 1 << 30;
    let store = container.start(config).await;
    let mut client = RespClient::connect(&store).await;
    assert_eq!(fill(&mut client, 500).await, 500);
    assert_eq!(store.server.admin().statuses.alarms(), []);

    container.set_resident_kib(6_000);
    wait_for_alarm(&store, "split_memory", "shard split").await;
    container.set_resident_kib(9_500);
    wait_for_alarm(&store, "memory", "its data cannot grow").await;
    let append = format!("APPEND {} x", key(1));
    wait_until("a refusal", async || client.call(&append).await.starts_with("-OOM")).await;
    client.expect(&format!("{} => OK\nDEL {} => 1\nSET new x => -OOM", set(key(0)), key(2))).await;
    container.set_resident_kib(4_000);
    wait_until("room again", async || client.call("SET new x").await == "OK").await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_follow_the_smallest_one_also_while_it_is_down() {
    let containers = [1_000, 2_000, 10].map(Container::with_mib);
    let mut nodes = TestStores::default();
    let mut configs = Vec::new();
    for (node_id, container) in (1..).zip(&containers) {
        let dir = tempfile::tempdir().unwrap();
        let config = member_config(dir.path(), node_id);
        nodes.push(container.start(config.clone()).await, dir);
        configs.push(config);
    }
    let init = nodes.init_request();
    nodes.stores[0].cluster.init_cluster(init).await.unwrap();
    let is_small = |bytes: u64| bytes.abs_diff(SMALL_LIMIT) < 4;
    for store in &nodes.stores {
        store.server.ready().await;
        wait_for_limit(store, is_small).await;
    }
    let stored = fill_cluster(&nodes.stores, 1_300).await;
    assert!(stored < SMALL_LIMIT as usize / VALUE_BYTES, "{stored}");
    nodes.assert_equal_replicas().await;

    for _ in 0..2 {
        nodes.stores.pop().unwrap().server.shutdown().await;
    }
    nodes.stores.push(containers[1].start(configs[1].clone()).await);
    wait_for_limit(&nodes.stores[1], is_small).await;
    nodes.shutdown().await;
}

fn read_saved_sizes(config: &StoreConfig) -> serde_json::Value {
    let json = fs::read(config.data.join("memory.json")).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

async fn wait_for_saved_size(config: &StoreConfig, node: &str, mib: u64) {
    let is_saved = async || read_saved_sizes(config)["memory_bytes"][node] == mib << 20;
    wait_until("the saved size", is_saved).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_down_still_counts_after_all_others_have_restarted() {
    let containers = [1_000, 1_000, 10].map(Container::with_mib);
    let mut nodes = start_grown_cluster(&containers).await;
    let configs = [0, 1, 2].map(|at| StoreConfig {
        listen: address(&nodes.stores[at].server, "store-grpc"),
        ..member_config(nodes.dirs[at].path(), at as u64 + 1)
    });
    wait_for_saved_size(&configs[0], "3", 10).await;
    wait_for_saved_size(&configs[1], "3", 10).await;
    for store in nodes.stores.drain(..) {
        store.server.shutdown().await;
    }

    let mut foreign = read_saved_sizes(&configs[1]);
    foreign["cluster_id"] = "0".repeat(32).into();
    foreign["memory_bytes"]["3"] = (5 << 20).into();
    fs::write(configs[1].data.join("memory.json"), foreign.to_string()).unwrap();
    fs::write(configs[2].data.join("memory.json"), "damaged").unwrap();
    for at in 0..2 {
        nodes.stores.push(containers[at].start(configs[at].clone()).await);
    }
    for store in &nodes.stores {
        store.server.ready().await;
        wait_for_limit(store, |bytes| bytes.abs_diff(SMALL_LIMIT) < 4).await;
    }
    let stored = fill_cluster(&nodes.stores, 1_300).await;
    assert!(stored < SMALL_LIMIT as usize / VALUE_BYTES, "{stored}");

    containers[2].resize(100);
    nodes.stores.push(containers[2].start(configs[2].clone()).await);
    for store in &nodes.stores {
        wait_for_limit(store, |bytes| bytes > 2 * SMALL_LIMIT).await;
    }
    wait_for_saved_size(&configs[0], "3", 100).await;
    wait_for_saved_size(&configs[2], "1", 1_000).await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_split_the_keys_of_one_tag_may_fill_the_limit_but_not_exceed_it() {
    const LIMIT: usize = 2 << 20;
    let dir = tempfile::tempdir().unwrap();
    let mut config = one_shard(dir.path());
    config.limits.value_memory_bytes_max = LIMIT as u64;
    let store = start_in(Environment::default(), config).await.unwrap();
    let mut client = RespClient::connect(&store).await;
    let set_tagged = |key| set(format!("{{shop}}:{key}"));
    let mut stored = LIMIT / 4 / VALUE_BYTES;
    assert!(client.pipeline((0..stored).map(set_tagged)).await.iter().all(|it| it == "OK"));

    let request = BeginSplitRequest { to: 8, ..Default::default() };
    let mut splits = SplitServiceClient::new(store.channel.clone());
    retry_unavailable(async || splits.begin(request).await).await;
    let replicas = &store.server.node().replicas;
    let has_ended = || replicas.shard_count() == Some(8) && replicas.active_split().is_none();
    wait_until("the split has ended", async || has_ended()).await;

    while stored < LIMIT / VALUE_BYTES * 9 / 10 {
        wait_until("room", async || client.call(&set_tagged(stored)).await == "OK").await;
        stored += 1;
    }
    for key in 0..200 {
        stored += usize::from(client.call(&set(key)).await == "OK");
    }
    assert!(stored <= LIMIT / VALUE_BYTES, "{stored}");
    wait_for_alarm(&store, "memory", "raise the limit").await;
    let status = store.server.admin().statuses.status();
    assert_eq!([status.value_memory_bytes_max, status.node_value_bytes_max], [LIMIT as u64; 2]);
    assert!(status.shards.iter().any(|shard| shard.memory_bytes > LIMIT as u64 / 2));
    store.server.shutdown().await;
}

/// The first three containers found a cluster of four shards, and the others are added to it.
pub(crate) async fn start_grown_cluster(containers: &[Container]) -> TestStores {
    let mut nodes = TestStores::default();
    for (node_id, container) in (1..).zip(containers) {
        let dir = tempfile::tempdir().unwrap();
        nodes.push(container.start(member_config(dir.path(), node_id)).await, dir);
    }
    let mut init = nodes.init_request();
    let added = init.peers.split_off(3);
    let mut cluster = nodes.stores[0].cluster.clone();
    cluster.init_cluster(init).await.unwrap();
    for node in added {
        let request = v1::AddNodeRequest { node: Some(node), ..Default::default() };
        retry_unavailable(async || cluster.add_node(request.clone()).await).await;
    }
    for store in &nodes.stores {
        store.server.ready().await;
    }
    nodes
}

/// Returns the plan that was made before, when all nodes answered.
pub(crate) async fn rebalance(store: &TestStore) -> v1::PlanRebalanceResponse {
    let mut cluster = store.cluster.clone();
    let plan = wait_for("a complete plan", async || {
        let plan = cluster.plan_rebalance(v1::PlanRebalanceRequest::default()).await.ok()?;
        Some(plan.into_inner()).filter(|it| it.obstacles.is_empty() && it.room_bytes_before > 0)
    })
    .await;
    let request = v1::ApplyPlanRequest { rebalance: true, ..Default::default() };
    retry_unavailable(async || cluster.apply_plan(request.clone()).await).await;
    wait_until("the rebalance has ended", async || {
        let listed = cluster.list_moves(v1::ListMovesRequest {}).await;
        listed.is_ok_and(|it| !it.get_ref().is_rebalancing && it.get_ref().moves.is_empty())
    })
    .await;
    plan
}

#[tokio::test(flavor = "multi_thread")]
async fn a_smaller_node_takes_no_room_away() {
    let containers = [2_048, 2_048, 2_048, 192].map(Container::with_mib);
    let nodes = start_grown_cluster(&containers).await;
    let plan = rebalance(&nodes.stores[0]).await;
    assert_eq!(plan.moves, []);
    assert_eq!([plan.room_bytes_before >> 20, plan.room_bytes_after >> 20], [1_267; 2]);
    assert!(plan.remarks.iter().any(|remark| remark.contains("node 4")), "{plan:?}");
    assert_eq!(nodes.stores[3].server.admin().statuses.status().shards, []);
    wait_for_limit(&nodes.stores[0], |bytes| bytes == plan.room_bytes_after).await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alarm_on_memory_advises_the_rebalance_that_makes_room() {
    let containers = [10, 10, 10, 100, 100].map(Container::with_mib);
    let nodes = start_grown_cluster(&containers).await;
    let first = &nodes.stores[0];
    wait_for_limit(first, |bytes| bytes.abs_diff(SMALL_LIMIT) < 4).await;
    let mut client = RespClient::connect(first).await;
    assert!(fill(&mut client, 1_300).await < 1_300);
    let advice =
        "With `switchboard shard rebalance`, the room in memory rises from 3.3 MiB to 6.6 MiB";
    wait_for_alarm(first, "memory", advice).await;

    let plan = rebalance(first).await;
    wait_for_limit(first, |bytes| bytes == plan.room_bytes_after).await;
    wait_until("all values fit", async || fill(&mut client, 1_300).await == 1_300).await;
    let alarms = || first.server.admin().statuses.alarms();
    wait_until("no advice", async || alarms().iter().all(|it| !it.1.contains("rebalance"))).await;
    nodes.shutdown().await;
}
