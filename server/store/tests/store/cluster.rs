//! Clusters of three nodes over real sockets: bootstrap, forwarding, restarts and lost disks.

use std::time::Duration;

use switchboard_api::v1::{
    self, ItemStatus, NodeInfo, claim_request, compare_replicas_response::Outcome,
    mailbox_service_client::MailboxServiceClient, peer_service_client::PeerServiceClient,
    register_request::Kind,
};
use switchboard_engine::internal::Formats;
use switchboard_store::StoreConfig;
use tempfile::TempDir;
use tonic::{Code, transport::Channel};

use crate::{
    harness::{
        TestStore, address, assert_error, assert_status, config, device, member_config, message,
        single, start_configured,
    },
    retries::{DEADLINE, expect_refusal, is_temporary, retry_unavailable, wait_until},
};

/// The nodes of a cluster, by ascending id, and their data directories.
#[derive(Default)]
pub(crate) struct TestStores {
    pub(crate) dirs: Vec<TempDir>,
    pub(crate) stores: Vec<TestStore>,
}

impl TestStores {
    /// Starts three nodes that do not belong to a cluster yet.
    pub(crate) async fn start_unjoined() -> Self {
        Self::start_unjoined_with(|config| config.formats = Formats::OF_THIS_BUILD).await
    }

    /// Starts three nodes that do not belong to a cluster yet. `change` adjusts each configuration.
    pub(crate) async fn start_unjoined_with(change: impl Fn(&mut StoreConfig)) -> Self {
        let mut nodes = Self::default();
        for node_id in 1..=3 {
            let dir = tempfile::tempdir().unwrap();
            let mut config = member_config(dir.path(), node_id);
            change(&mut config);
            nodes.push(start_configured(config).await.expect("the store starts"), dir);
        }
        nodes
    }

    /// Takes a running node with the next id, and its data directory.
    pub(crate) fn push(&mut self, store: TestStore, dir: TempDir) {
        self.stores.push(store);
        self.dirs.push(dir);
    }

    pub(crate) fn init_request(&self) -> v1::InitClusterRequest {
        let peer = |(store, node_id): (&TestStore, u64)| NodeInfo {
            node_id,
            address: address(&store.server, "store-grpc").to_string(),
        };
        v1::InitClusterRequest { peers: self.stores.iter().zip(1..).map(peer).collect(), shards: 4 }
    }

    /// Starts a cluster of three nodes.
    pub(crate) async fn start() -> Self {
        Self::start_with_formats([Formats::OF_THIS_BUILD; 3]).await
    }

    /// Starts a cluster of three nodes that read these formats.
    pub(crate) async fn start_with_formats(formats: [Formats; 3]) -> Self {
        let change =
            |config: &mut StoreConfig| config.formats = formats[config.node_id as usize - 1];
        Self::start_unjoined_with(change).await.form_cluster().await
    }

    /// Starts a cluster of three nodes whose leaders stay: the first balancing is over, and a pause
    /// of the machine causes no election. This takes at least 5 s.
    pub(crate) async fn start_with_steady_leaders() -> Self {
        /// The leader that the balancing gives to each shard.
        const BALANCED_LEADERS: [u64; 4] = [2, 3, 1, 2];
        let nodes = Self::start_unjoined_with(|config| {
            config.election_timeout_ms = 2_000;
        })
        .await;
        let mut nodes = nodes.form_cluster().await;
        for store in &mut nodes.stores {
            wait_until("the leaders are balanced", async || {
                let map = store.cluster.shard_map(v1::ShardMapRequest {}).await.unwrap();
                let shards = map.into_inner().placement;
                shards.iter().map(|shard| shard.leader_node_id).eq(BALANCED_LEADERS)
            })
            .await;
        }
        nodes
    }

    /// Forms a cluster of nodes that do not belong to one yet.
    pub(crate) async fn form_cluster(self) -> Self {
        let mut nodes = self;
        let init = nodes.init_request();
        let created =
            nodes.stores[0].cluster.init_cluster(init.clone()).await.unwrap().into_inner();
        assert_eq!((created.shards, created.cluster_id.len()), (4, 32));
        for store in &nodes.stores {
            store.server.ready().await;
        }
        // Repeating the request changes nothing.
        let again = nodes.stores[0].cluster.init_cluster(init).await.unwrap().into_inner();
        assert_eq!(again.cluster_id, created.cluster_id);
        nodes
    }

    /// Waits until all replicas of all shards have the same state at the same index.
    pub(crate) async fn assert_equal_replicas(&mut self) {
        let request = v1::CompareReplicasRequest { shards: Vec::new() };
        let mut cluster = self.stores[0].cluster.clone();
        let shards = cluster.shard_map(v1::ShardMapRequest {}).await.unwrap().into_inner().shards;
        wait_until("all replicas are at one index", async || {
            let compared = cluster.compare_replicas(request.clone()).await.unwrap().into_inner();
            assert_eq!(compared.shards.len(), shards.max(4) as usize);
            compared.shards.iter().all(|shard| match shard.outcome() {
                Outcome::Equal => shard.replicas.len() == 3,
                Outcome::Unknown => false,
                different => panic!("{different:?}: {shard:?}"),
            })
        })
        .await;
    }

    pub(crate) async fn shutdown(self) {
        for store in self.stores {
            store.server.shutdown().await;
        }
    }
}

/// Enqueues a message and retries until it is accepted.
pub(crate) async fn send(store: &mut TestStore, to: &str, n: u64) {
    send_through(&mut store.mailboxes, to, n).await;
}

/// Enqueues a message through any client, and retries until it is accepted.
pub(crate) async fn send_through(mailboxes: &mut MailboxServiceClient<Channel>, to: &str, n: u64) {
    let accepted = async {
        loop {
            let item = message("alice", to, n, b"hello");
            let request = v1::EnqueueRequest { items: vec![item] };
            let answer = mailboxes.enqueue(request).await;
            let status = answer.map(|answer| single(answer.into_inner().results).status());
            match status {
                Ok(ItemStatus::Ok | ItemStatus::Duplicate) => return,
                Ok(ItemStatus::Unavailable | ItemStatus::Overloaded) => {}
                Ok(other) => panic!("{other:?}"),
                Err(status) => assert!(is_temporary(&status), "{status:?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, accepted).await.expect("the message is accepted");
}

/// The ids of the messages in a mailbox, as [`send`] assigns them.
pub(crate) async fn fetch_message_ids(store: &mut TestStore, user: &str) -> Vec<u64> {
    let mut messages: Vec<v1::Message> = Vec::new();
    let mut more = true;
    while more {
        let device = Some(device(user, 1));
        let after_seq = messages.last().map_or(0, |message| message.seq);
        let request = v1::FetchRequest { device, after_seq, ..Default::default() };
        let fetch = async || store.mailboxes.fetch(request.clone()).await;
        let page = retry_unavailable(fetch).await.into_inner();
        messages.extend(page.messages);
        more = page.more;
    }
    let id = |bytes: &[u8]| u64::from_be_bytes(bytes[8..].try_into().unwrap());
    messages.iter().map(|message| id(&message.message_id)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_answers_for_every_user() {
    let mut nodes = TestStores::start().await;
    let users: Vec<String> = (0..12).map(|n| format!("user-{n}")).collect();
    // A gateway registers through one node and at once claims devices through others.
    let gateway = nodes.stores[1].register("gateway-1", Kind::Gateway).await;
    for (n, user) in (0..).zip(&users) {
        let through = &mut nodes.stores[n % 3];
        assert_status(
            through.claim(gateway, device(user, 1), n as u64).await.status,
            ItemStatus::Ok,
        );
        send(&mut nodes.stores[(n + 1) % 3], user, n as u64).await;
    }
    for (n, user) in (0..).zip(&users) {
        for store in &mut nodes.stores {
            assert_eq!(store.locate(user.as_bytes()).await.sessions.len(), 1);
            assert_eq!(fetch_message_ids(store, user).await, [n]);
        }
        let page = nodes.stores[0].fetch(device(user, 1)).await;
        let through = &mut nodes.stores[2];
        let acked = through.ack(device(user, 1), 0, page.tail).await;
        assert_status(acked.status, ItemStatus::Ok);
        assert_eq!(fetch_message_ids(&mut nodes.stores[1], user).await, [0; 0]);
    }
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_is_lost_when_a_node_restarts() {
    let mut nodes = TestStores::start().await;
    for n in 0..50 {
        send(&mut nodes.stores[(n % 3) as usize], "bob", n).await;
    }
    let stopped = nodes.stores.remove(0);
    let listen = address(&stopped.server, "store-grpc");
    stopped.server.shutdown().await;
    for n in 50..100 {
        send(&mut nodes.stores[(n % 2) as usize], "bob", n).await;
    }
    let dir = nodes.dirs[0].path();
    let again = StoreConfig { listen, ..member_config(dir, 1) };
    nodes.stores.insert(0, start_configured(again).await.expect("the store starts"));
    nodes.stores[0].server.ready().await;
    for n in 100..150 {
        send(&mut nodes.stores[(n % 3) as usize], "bob", n).await;
    }
    for store in &mut nodes.stores {
        let found = fetch_message_ids(store, "bob").await;
        assert_eq!(found, (0..150).collect::<Vec<_>>());
    }
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

/// Without a majority, Raft cannot elect a new leader, and the replicas still report the last one.
#[tokio::test(flavor = "multi_thread")]
async fn shards_without_a_majority_are_listed_without_a_leader() {
    let mut nodes = TestStores::start().await;
    for _ in 0..2 {
        nodes.stores.pop().expect("a running node").server.shutdown().await;
    }
    let mut cluster = nodes.stores[0].cluster.clone();
    wait_until("all shards are listed without a leader", async || {
        let listed = cluster.list_shards(v1::ListShardsRequest {}).await.unwrap().into_inner();
        listed.shards.len() == 4 && listed.shards.iter().all(|shard| shard.leader_node_id == 0)
    })
    .await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_shuts_down_completes_all_accepted_calls() {
    let mut nodes = TestStores::start().await;
    let stopping = nodes.stores.remove(0);
    // Each client sends one call after the other. Some calls are for shards that the node leads,
    // others are forwarded.
    let callers: Vec<_> = (0..24)
        .map(|caller| {
            let mut mailboxes = stopping.mailboxes.clone();
            tokio::spawn(async move {
                for n in 0.. {
                    let item = message("alice", &format!("user-{caller}"), caller << 32 | n, b"x");
                    let request = v1::EnqueueRequest { items: vec![item] };
                    match mailboxes.enqueue(request).await {
                        Ok(_) => {}
                        Err(status) => return status,
                    }
                }
                unreachable!("the node shuts down")
            })
        })
        .collect();
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(stopping.server.shutdown().await, "no call was cut off");
    for caller in callers {
        let status = caller.await.expect("the client ends");
        // A `Status` with a `source()` was created by the client, not the server: the connection
        // was closed before the request was sent.
        let is_refused =
            status.code() == Code::Unavailable || std::error::Error::source(&status).is_some();
        assert!(is_refused, "{status:?}");
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_through_any_node() {
    let mut nodes = TestStores::start().await;
    for to_node_id in [2, 3, 1] {
        let request = v1::TransferLeaderRequest { shard: 2, to_node_id, ..Default::default() };
        // The node forwards the request to the leader, which may refuse it if it was just elected.
        retry_unavailable(async || nodes.stores[0].cluster.transfer_leader(request).await).await;
    }
    for (shard, to_node_id, code, reason) in
        [(2, 9, Code::FailedPrecondition, "NOT_MEMBER"), (4, 1, Code::NotFound, "UNKNOWN_SHARD")]
    {
        let request = v1::TransferLeaderRequest { shard, to_node_id, ..Default::default() };
        let refusal =
            expect_refusal(async || nodes.stores[0].cluster.transfer_leader(request).await);
        assert_error(&refusal.await, code, reason, false);
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_made_only_of_nodes_without_one() {
    let mut nodes = TestStores::start_unjoined().await;
    let refused = nodes.stores[0].cluster.shard_map(v1::ShardMapRequest {}).await.unwrap();
    assert_eq!(refused.into_inner().shards, 0);
    let mut mixed = nodes.init_request();
    mixed.peers[1].node_id = 3;
    mixed.peers[2].node_id = 2;
    let refused = nodes.stores[0].cluster.init_cluster(mixed).await.unwrap_err();
    assert_error(&refused, Code::FailedPrecondition, "OTHER_NODE", false);
    let mut without = nodes.init_request();
    without.peers.remove(0);
    let refused = nodes.stores[0].cluster.init_cluster(without).await.unwrap_err();
    assert_error(&refused, Code::InvalidArgument, "PEERS", false);

    let alone = tempfile::tempdir().unwrap();
    let single = StoreConfig { node_id: 3, ..config(alone.path()) };
    let single = start_configured(single).await.expect("the store starts");
    let mut taken = nodes.init_request();
    taken.peers[2].address = address(&single.server, "store-grpc").to_string();
    let refused = nodes.stores[0].cluster.init_cluster(taken).await.unwrap_err();
    assert_error(&refused, Code::FailedPrecondition, "ALREADY_IN_CLUSTER", false);
    single.server.shutdown().await;

    // The refused requests have changed nothing, so a valid one succeeds.
    let init = nodes.init_request();
    nodes.stores[0].cluster.init_cluster(init).await.expect("the cluster is created");
    nodes.shutdown().await;
}

/// The first node stopped during the bootstrap, and `cluster init` is repeated on another node.
/// That must not create a second cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_bootstrap_cannot_be_completed_on_another_node() {
    let mut nodes = TestStores::start_unjoined().await;
    let mut peers = Vec::new();
    for node in nodes.init_request().peers {
        let client = PeerServiceClient::connect(format!("http://{}", node.address)).await;
        peers.push((client.expect("the node listens"), node));
    }
    let mut members = Vec::new();
    for (peer, NodeInfo { node_id, address }) in &mut peers {
        let found = peer.identify(v1::IdentifyRequest {}).await.unwrap().into_inner();
        let node_id = *node_id;
        let address = address.clone();
        let disk_id = found.disk_id;
        members.push(v1::Member { node_id, address, disk_id });
    }
    for (peer, _) in &mut peers[..2] {
        let cluster_id = vec![7; 16].into();
        let members = members.clone();
        peer.join(v1::JoinRequest { protocol: 1, cluster_id, members, ..Default::default() })
            .await
            .expect("the node joins");
    }
    let init = nodes.init_request();
    let refused = nodes.stores[1].cluster.init_cluster(init).await.unwrap_err();
    assert_error(&refused, Code::FailedPrecondition, "BEGUN_ELSEWHERE", false);
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_snapshot_continues_at_its_offset() {
    let nodes = TestStores::start().await;
    let mut identities = Vec::new();
    for store in &nodes.stores[..2] {
        let mut peer = PeerServiceClient::new(store.channel.clone());
        identities.push(peer.identify(v1::IdentifyRequest {}).await.unwrap().into_inner());
    }
    let [to, from] = &identities[..] else { unreachable!("two identities") };
    let hello = v1::PeerHello {
        protocol: to.protocol,
        cluster_id: to.cluster_id.clone(),
        from_node_id: from.node_id,
        from_disk_id: from.disk_id.clone(),
        to_node_id: to.node_id,
        to_disk_id: to.disk_id.clone(),
        format_oldest: from.format_oldest,
        format_newest: from.format_newest,
        urgent: false,
        is_from_other_cell: false,
        summary: None,
    };
    let mut peer = PeerServiceClient::new(nodes.stores[0].channel.clone());
    let client = (peer.clone(), hello.clone());
    let offset = async |number: u64| {
        let (mut peer, hello) = client.clone();
        let hello = Some(hello);
        let request = v1::SnapshotOffsetRequest { hello, group: 1, sender_life: 7, number };
        peer.snapshot_offset(request).await.unwrap().into_inner().offset
    };
    let messages = |offset: u64, last: bool| {
        let header = v1::InstallSnapshotRequest {
            hello: Some(hello.clone()),
            group: 1,
            vote: switchboard_raft::encode_vote(&switchboard_raft::RaftVote::new(1, 2)),
            sender_life: 7,
            number: 1,
            offset,
            ..Default::default()
        };
        let chunk =
            v1::InstallSnapshotRequest { chunk: vec![9; 1_000].into(), ..Default::default() };
        let end = last.then(|| v1::InstallSnapshotRequest { last, ..Default::default() });
        tokio_stream::iter([header, chunk].into_iter().chain(end))
    };
    assert_eq!(offset(1).await, 0);
    for kept in [1_000, 2_000] {
        // The stream ends without a last message, as if the sender had crashed.
        peer.install_snapshot(messages(kept - 1_000, false)).await.unwrap_err();
        assert_eq!((offset(1).await, offset(2).await), (kept, 0));
    }
    // A wrong offset, or a complete file that is not a snapshot, discards what was received.
    peer.install_snapshot(messages(500, false)).await.unwrap_err();
    assert_eq!(offset(1).await, 0);
    peer.install_snapshot(messages(0, true)).await.unwrap_err();
    assert_eq!(offset(1).await, 0);
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_disk_is_refused_until_it_is_readmitted() {
    let mut nodes = TestStores::start().await;
    send(&mut nodes.stores[1], "bob", 1).await;
    let stopped = nodes.stores.remove(2);
    let listen = address(&stopped.server, "store-grpc");
    stopped.server.shutdown().await;
    let wiped_dir = tempfile::tempdir().unwrap();
    let config = StoreConfig { listen, ..member_config(wiped_dir.path(), 3) };
    let wiped = start_configured(config).await.expect("the store starts");
    // The other two nodes are a majority.
    for n in 2..20 {
        send(&mut nodes.stores[(n % 2) as usize], "bob", n).await;
    }
    wait_until("only node 3 is unreachable", async || {
        let listed = nodes.stores[0].cluster.list_nodes(v1::ListNodesRequest {}).await.unwrap();
        let unreachable =
            listed.into_inner().nodes.into_iter().filter(|node| node.status.is_none());
        unreachable.filter_map(|node| Some(node.node?.node_id)).collect::<Vec<_>>() == [3]
    })
    .await;

    // An operator must confirm that the old disk is lost.
    let address = listen.to_string();
    let mut add = v1::AddNodeRequest {
        node: Some(v1::NodeInfo { node_id: 3, address }),
        ..Default::default()
    };
    let mut cluster = nodes.stores[0].cluster.clone();
    let refusal = expect_refusal(async || cluster.add_node(add.clone()).await).await;
    assert!(refusal.message().contains("--lost-disk"), "{refusal:?}");
    add.lost_disk = true;
    retry_unavailable(async || cluster.add_node(add.clone()).await).await;
    nodes.stores.insert(2, wiped);
    nodes.dirs[2] = wiped_dir;
    let is_whole = async || {
        let mut cluster = nodes.stores[0].cluster.clone();
        let listed = cluster.list_nodes(v1::ListNodesRequest {}).await.unwrap().into_inner();
        let moves = cluster.list_moves(v1::ListMovesRequest {}).await;
        let map = cluster.shard_map(v1::ShardMapRequest {}).await.unwrap().into_inner();
        listed.nodes.iter().all(|node| !node.returning && node.status.is_some())
            && moves.is_ok_and(|moves| moves.into_inner().moves.is_empty())
            && map.placement.iter().all(|shard| shard.replica_node_ids.len() == 3)
    };
    nodes.stores[2].server.ready().await;
    let mut readmitted = nodes.stores[2].cluster.clone();
    let map = readmitted.shard_map(v1::ShardMapRequest {}).await.unwrap().into_inner();
    let status = readmitted.status(v1::StatusRequest {}).await.unwrap().into_inner();
    let filled = status.shards.iter().filter(|shard| shard.applied_index > 0);
    assert_eq!(filled.count(), map.shards as usize, "a ready node has all its replicas");
    wait_until("node 3 has all replicas again", is_whole).await;
    send(&mut nodes.stores[2], "bob", 20).await;
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

/// Node 3 was down while the disks of both other nodes were replaced, so it refuses both.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_refuses_the_others_gets_their_newer_membership() {
    let mut nodes = TestStores::start().await;
    let configs: Vec<StoreConfig> = (1..)
        .zip(nodes.stores.iter().zip(&nodes.dirs))
        .map(|(node_id, (store, dir))| {
            let listen = address(&store.server, "store-grpc");
            StoreConfig { listen, ..member_config(dir.path(), node_id) }
        })
        .collect();
    for store in nodes.stores.drain(..) {
        store.server.shutdown().await;
    }
    let edit = |config: &StoreConfig, change: &dyn Fn(&mut serde_json::Value)| {
        let path = config.data.join("peers.json");
        let mut membership = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        change(&mut membership);
        std::fs::write(&path, membership.to_string()).unwrap();
    };
    for config in &configs[..2] {
        edit(config, &|membership| membership["as_of"] = 1.into());
    }
    edit(&configs[2], &|membership| {
        for other in [0, 1] {
            membership["members"][other]["disk_id"] = "00112233445566778899aabbccddeeff".into();
        }
    });
    for config in configs {
        nodes.stores.push(start_configured(config).await.expect("the store starts"));
    }
    let ready = nodes.stores[2].server.ready();
    tokio::time::timeout(DEADLINE, ready).await.expect("node 3 knows all leaders");
    send(&mut nodes.stores[2], "bob", 1).await;
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

/// Restarts the node at this position with a changed configuration.
pub(crate) async fn restart(
    nodes: &mut TestStores,
    at: usize,
    change: impl FnOnce(&mut StoreConfig),
) {
    let stopped = nodes.stores.remove(at);
    let listen = address(&stopped.server, "store-grpc");
    stopped.server.shutdown().await;
    let dir = nodes.dirs[at].path();
    let node_id = at as u64 + 1;
    let mut again = StoreConfig { listen, ..member_config(dir, node_id) };
    change(&mut again);
    nodes.stores.insert(at, start_configured(again).await.expect("the store starts"));
    nodes.stores[at].server.ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_changed_on_all_nodes_apply_to_all_shards() {
    let mut nodes = TestStores::start().await;
    for at in 0..3 {
        restart(&mut nodes, at, |config| config.limits.mailbox_messages_max = 10).await;
    }
    for user in (0..8).map(|n| format!("user-{n}")) {
        // More messages are accepted until the new limit is applied.
        let full = async {
            for n in 0.. {
                let request = v1::EnqueueRequest { items: vec![message("alice", &user, n, b"")] };
                let answer = nodes.stores[0].mailboxes.enqueue(request).await;
                let status = answer.map(|answer| single(answer.into_inner().results).status());
                if let Ok(ItemStatus::MailboxFull) = status {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(DEADLINE, full).await.expect("the new limit is applied");
    }
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_finishes_the_sweep_of_the_previous_one() {
    let mut nodes = TestStores::start().await;
    let gateway = nodes.stores[0].register("gateway-1", Kind::Gateway).await;
    for batch in 0..8_u64 {
        let items = (0..1_000).map(|n| claim_request::Item {
            device: Some(device(&format!("user-{batch}-{n}"), 1)),
            connection_id: batch * 1_000 + n,
            ..claim_request::Item::default()
        });
        let items = items.collect();
        let request = v1::ClaimRequest { items, gateway_id: gateway.0, incarnation: gateway.1 };
        wait_until("all devices are claimed", async || {
            let claim = async || nodes.stores[0].sessions.claim(request.clone()).await;
            let claimed = retry_unavailable(claim).await.into_inner();
            claimed.results.iter().all(|result| match result.status() {
                ItemStatus::Ok => true,
                ItemStatus::Unavailable | ItemStatus::Overloaded => false,
                other => panic!("{other:?}"),
            })
        })
        .await;
    }
    // Registering again ends the incarnation. Each shard has enough sessions for several sweep
    // commands.
    nodes.stores[0].register("gateway-1", Kind::Gateway).await;
    for shard in 0..4 {
        for to_node_id in 1..=3 {
            let request = v1::TransferLeaderRequest { shard, to_node_id, ..Default::default() };
            // The node may refuse a transfer. It is enough that some of them succeed.
            let _ = nodes.stores[0].cluster.transfer_leader(request).await;
        }
    }
    wait_until("all sessions are swept", async || {
        let listed = nodes.stores[0].cluster.list_nodes(v1::ListNodesRequest {}).await;
        let nodes = listed.unwrap().into_inner().nodes;
        let statuses: Vec<_> = nodes.iter().filter_map(|node| node.status.as_ref()).collect();
        let sessions =
            statuses.iter().flat_map(|status| &status.shards).map(|shard| shard.sessions);
        statuses.len() == 3 && sessions.sum::<u64>() == 0
    })
    .await;
    nodes.shutdown().await;
}
