//! One node of three is sick and keeps running, as its clients and its operator see it. The
//! simulations have the sicknesses that need restarts, and limit the pauses of the SDK.

mod forwarding;
mod gateways;
mod links;
mod subscribers;

use std::{os::unix::fs::FileExt as _, sync::Arc};

use switchboard_api::v1::{
    self, ItemStatus, api_key_service_client::ApiKeyServiceClient,
    value_service_client::ValueServiceClient,
};
use switchboard_engine::{
    Expiry,
    internal::{ValueKey, ValueOperation, WriteValue},
};
use switchboard_harness::RespClient;
use switchboard_raft::Node;
use switchboard_store::StoreConfig;
use tokio::io::AsyncReadExt as _;

use self::links::{ALL_NODES, NO_NODE, NodeRelay};
use crate::{
    cluster::TestStores,
    disk_failures::GatedFiles,
    harness::{TestStore, address, config, member_config, start_configured, start_on},
    http_api::create_back_end,
    retries::{DEADLINE, retry_unavailable, wait_for, wait_until},
};

const SHARD: u32 = 1;

/// Three nodes with one shard, which the first one leads.
struct SickCluster {
    nodes: TestStores,
    disks: Vec<GatedFiles>,
    relays: Vec<NodeRelay>,
}

impl SickCluster {
    async fn start() -> Self {
        let nodes = TestStores::default();
        let mut cluster = Self { nodes, disks: Vec::new(), relays: Vec::new() };
        let mut peers = Vec::new();
        for node_id in 1..=3 {
            let dir = tempfile::tempdir().unwrap();
            let disk = GatedFiles::default();
            let store =
                start_on(Arc::new(disk.clone()), member_config(dir.path(), node_id)).await.unwrap();
            let relay = NodeRelay::start(address(&store.server, "store-grpc")).await;
            peers.push(v1::NodeInfo { node_id, address: relay.address.to_string() });
            cluster.nodes.push(store, dir);
            cluster.disks.push(disk);
            cluster.relays.push(relay);
        }
        let request = v1::InitClusterRequest { peers, shards: 1 };
        cluster.nodes.stores[0].cluster.init_cluster(request).await.unwrap();
        for store in &cluster.nodes.stores {
            store.server.ready().await;
        }
        retry_unavailable(async || cluster.give_lead_to_first().await).await;
        cluster
    }

    async fn give_lead_to_first(&self) -> Result<(), tonic::Status> {
        let request = v1::TransferLeaderRequest { shard: 0, to_node_id: 1, ..Default::default() };
        self.store(1).cluster.clone().transfer_leader(request).await.map(drop)
    }

    /// Cuts the first node off from the others. Its clients still reach it.
    fn isolate_first(&self) {
        self.relays[0].cut_from.send_replace(ALL_NODES);
        self.relays[1].cut_from.send_replace(1);
        self.relays[2].cut_from.send_replace(1);
    }

    fn store(&self, index: usize) -> &TestStore {
        &self.nodes.stores[index]
    }

    fn raft(&self, index: usize) -> &Node {
        self.store(index).server.node().replicas.raft()
    }

    fn has_alarm(&self, index: usize, name: &str) -> bool {
        self.store(index).server.admin().statuses.alarms().iter().any(|it| it.0 == name)
    }

    async fn wait_until_first_leads_nothing(&self) {
        let leads = || self.raft(0).groups().iter().any(|group| group.is_leader());
        wait_until("the sick node leads nothing", async || !leads()).await;
    }

    /// Repeats a command, as a client does, until it gets this reply.
    async fn expect_reply(&self, index: usize, words: &[&[u8]], expected: &str) {
        let connect = async || RespClient::connect(self.store(index)).await;
        wait_until(expected, async || connect().await.call_with(words).await.starts_with(expected))
            .await;
    }
}

async fn wait_until_closed(mut client: RespClient) {
    let mut rest = Vec::new();
    drop(tokio::time::timeout(DEADLINE, client.stream.read_to_end(&mut rest)).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn two_sound_disks_take_writes_and_the_full_one_does_not_get_the_lead_back() {
    let cluster = SickCluster::start().await;
    cluster.disks[0].set_free_bytes(Some(100 << 20));
    cluster.wait_until_first_leads_nothing().await;
    cluster.expect_reply(0, &[b"SET", b"session", b"alice"], "OK").await;
    let refusal = wait_for("a refusal", async || {
        cluster.give_lead_to_first().await.err().filter(|it| it.message().contains("sick"))
    })
    .await;
    assert_eq!(refusal.code(), tonic::Code::Unavailable);

    cluster.disks[1].set_free_bytes(Some(100 << 20));
    cluster.expect_reply(2, &[b"SET", b"session", b"bob"], "-").await;
    cluster.expect_reply(2, &[b"DEL", b"session"], "1").await;
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_hangs_raises_an_alarm_and_lets_go_of_its_clients() {
    let cluster = SickCluster::start().await;
    let client = RespClient::connect(cluster.store(0)).await;
    let blocked = cluster.disks[0].block_syncs();
    cluster.expect_reply(1, &[b"SET", b"session", b"alice"], "OK").await;
    wait_until_closed(client).await;
    assert!(cluster.has_alarm(0, "disk_stalled"));
    wait_until("not ready", async || !cluster.store(0).server.readiness().is_ready()).await;
    cluster.expect_reply(0, &[b"PING"], "-LOADING").await;
    cluster.expect_reply(2, &[b"SET", b"session", b"bob"], "OK").await;

    drop(blocked);
    cluster.expect_reply(0, &[b"GET", b"session"], "bob").await;
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_with_a_flipped_bit_is_read_from_another_replica_and_mended() {
    let cluster = SickCluster::start().await;
    let session: String = (0..2_000_u64)
        .map(|n| format!("{:04x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48))
        .collect();
    cluster.expect_reply(0, &[b"SET", b"session", session.as_bytes()], "OK").await;
    let damaged = cluster.raft(0).group(SHARD).unwrap();
    let bodies = cluster.nodes.dirs[0].path().join(format!("bodies/{SHARD}"));
    let (path, offset) = wait_for("the value is in a file", async || {
        damaged.checkpoint().await;
        let path = std::fs::read_dir(&bodies).ok()?.next()?.ok()?.path();
        let part = &session.as_bytes()[..8];
        let offset = std::fs::read(&path).ok()?.windows(part.len()).position(|it| it == part)?;
        Some((path, offset as u64))
    })
    .await;
    std::fs::File::options().write(true).open(&path).unwrap().write_all_at(b"!", offset).unwrap();

    wait_until("the replica is rebuilt", async || {
        let reply = RespClient::connect(cluster.store(1)).await.call("GET session").await;
        assert!(reply == session || reply.starts_with("-TRYAGAIN"), "{reply}");
        drop(cluster.give_lead_to_first().await);
        damaged.shard().import_count() > 0
    })
    .await;
    wait_until("the alarm ends", async || !cluster.has_alarm(0, "damaged") && !path.exists()).await;
    drop(damaged);
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_one_link_cut_every_node_answers_and_no_subscriber_misses_anything_unawares() {
    let cluster = SickCluster::start().await;
    let mut subscriber = RespClient::connect(cluster.store(1)).await;
    subscriber.expect("SUBSCRIBE news => [subscribe news 1]").await;
    cluster.relays[0].cut_from.send_replace(2);
    cluster.relays[1].cut_from.send_replace(1);
    cluster.expect_reply(0, &[b"PUBLISH", b"news", b"lost"], "0").await;
    wait_until_closed(subscriber).await;

    cluster.wait_until_first_leads_nothing().await;
    for index in 0..3 {
        cluster.expect_reply(index, &[b"SET", b"session", b"alice"], "OK").await;
    }
    wait_until("a publication goes around the cut", async || {
        let mut subscriber = RespClient::connect(cluster.store(1)).await;
        subscriber.call("SUBSCRIBE later").await;
        RespClient::connect(cluster.store(0)).await.call("PUBLISH later relayed").await == "1"
    })
    .await;
    wait_until("an alarm", async || cluster.has_alarm(0, "link_cut")).await;
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_no_node_can_call_hands_over_although_its_heartbeats_arrive() {
    let cluster = SickCluster::start().await;
    cluster.relays[0].cut_from.send_replace(ALL_NODES);
    cluster.wait_until_first_leads_nothing().await;
    for index in 1..3 {
        cluster.expect_reply(index, &[b"SET", b"session", b"alice"], "OK").await;
    }
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_calls_no_key_wrong_and_fails_the_check() {
    let mut cluster = SickCluster::start().await;
    let mut client = RespClient::connect(cluster.store(0)).await;
    client.expect("PING => PONG").await;
    for other in cluster.nodes.stores.split_off(1) {
        other.server.shutdown().await;
    }
    wait_until_closed(client).await;
    cluster.expect_reply(0, &[b"PING"], "-LOADING").await;
    assert!(switchboard_node::may_lack_api_key(&cluster.store(0).server.node().replicas, "sb_new"));
    wait_until("an alarm", async || cluster.has_alarm(0, "cut_off")).await;
    cluster.nodes.shutdown().await;
}

/// A balancer sends clients to a restarted node until its checks fail.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_an_empty_disk_lets_go_of_its_clients_until_it_is_readmitted() {
    let mut cluster = SickCluster::start().await;
    let lost = cluster.nodes.stores.pop().unwrap();
    let listen = address(&lost.server, "store-grpc");
    lost.server.shutdown().await;
    cluster.relays[2].cut_from.send_replace(ALL_NODES);
    let empty = tempfile::tempdir().unwrap();
    let config = StoreConfig { listen, ..member_config(empty.path(), 3) };
    cluster.nodes.stores.push(start_configured(config).await.unwrap());

    let mut client = RespClient::connect(cluster.store(2)).await;
    for command in ["GET session", "PUBLISH news hello", "PUBSUB NUMSUB news"] {
        let reply = client.call(command).await;
        assert!(reply.starts_with("-TRYAGAIN"), "{command}: {reply}");
    }
    let mut subscriber = RespClient::connect(cluster.store(2)).await;
    subscriber.call("SUBSCRIBE news").await;

    cluster.relays[2].cut_from.send_replace(NO_NODE);
    wait_until_closed(client).await;
    wait_until_closed(subscriber).await;
    cluster.expect_reply(2, &[b"GET", b"session"], "-LOADING").await;

    let node = v1::NodeInfo { node_id: 3, address: cluster.relays[2].address.to_string() };
    let add = v1::AddNodeRequest { node: Some(node), lost_disk: true, ..Default::default() };
    let mut operator = cluster.store(0).cluster.clone();
    retry_unavailable(async || operator.add_node(add.clone()).await).await;
    cluster.expect_reply(2, &[b"SET", b"session", b"alice"], "OK").await;
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_a_full_disk_refuses_fails_alone() {
    let dir = tempfile::tempdir().unwrap();
    let disk = GatedFiles::default();
    let one_shard = switchboard_store::StoreConfig { shards: 1, ..config(dir.path()) };
    let store = start_on(Arc::new(disk.clone()), one_shard).await.unwrap();
    let write = |key: &str, operation| {
        WriteValue::new(ValueKey::new(b"", b"", key.as_bytes()).unwrap(), operation, Expiry::Never)
    };
    let put = |key| write(key, ValueOperation::Put("value".into()));
    let send = async |writes: &[WriteValue]| {
        let request =
            v1::WriteValuesRequest { writes: switchboard_wire::encode_writes(writes).unwrap() };
        let response = ValueServiceClient::new(store.channel.clone()).write(request).await.unwrap();
        Vec::from_iter(response.into_inner().results.iter().map(|result| result.status()))
    };
    assert_eq!(send(&[put("old")]).await, [ItemStatus::Ok]);
    disk.set_free_bytes(Some(100 << 20));
    wait_until("a refusal", async || send(&[put("new")]).await == [ItemStatus::Overloaded]).await;
    let statuses = send(&[put("new"), write("old", ValueOperation::Delete)]).await;
    assert_eq!(statuses, [ItemStatus::Overloaded, ItemStatus::Ok]);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_does_not_call_a_new_api_key_unknown() {
    let cluster = SickCluster::start().await;
    cluster.isolate_first();
    let (_, id) = create_back_end(cluster.store(1), &[]).await;
    wait_until("the first node is cut off", async || cluster.has_alarm(0, "cut_off")).await;
    let mut keys = ApiKeyServiceClient::new(cluster.store(0).operator_channel.clone());
    let failure = keys.revoke(v1::RevokeApiKeyRequest { id }).await.unwrap_err();
    assert_eq!(failure.code(), tonic::Code::Unavailable, "{failure:?}");
    cluster.nodes.shutdown().await;
}
