//! Moving replicas between nodes: to new nodes, away from draining ones, under load and with
//! failures.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use switchboard_api::{
    shard_of,
    v1::{
        self, ItemStatus, NodeInfo, Read, ReplicaMove, WatchRequest,
        node_set_service_client::NodeSetServiceClient, register_request::Kind, stat_request,
        watch_response::Change,
    },
};
use switchboard_engine::internal::fs::{Files, RealFiles};
use switchboard_store::StoreConfig;
use tonic::{Code, Streaming};

use crate::{
    cluster::{TestStores, fetch_message_ids, restart, send_through},
    disk_failures::GatedFiles,
    harness::{
        TestStore, address, assert_error, config, device, member_config, message, start,
        start_configured, start_on,
    },
    retries::{DEADLINE, expect_refusal, retry_unavailable, wait_for, wait_until},
};

const USERS: [&str; 6] = ["ann", "bob", "carol", "dave", "erin", "frank"];

/// Starts a node that does not belong to a cluster yet.
async fn start_unjoined_node(
    nodes: &mut TestStores,
    node_id: u64,
    files: Arc<dyn Files>,
) -> NodeInfo {
    let dir = tempfile::tempdir().unwrap();
    let store =
        start_on(files, member_config(dir.path(), node_id)).await.expect("the store starts");
    let address = address(&store.server, "store-grpc").to_string();
    nodes.push(store, dir);
    NodeInfo { node_id, address }
}

/// A cluster of three nodes and a fourth one without replicas.
pub(crate) async fn start_with_spare_node() -> TestStores {
    let mut nodes = TestStores::start().await;
    add_node(&mut nodes, 4).await;
    nodes
}

async fn add_node(nodes: &mut TestStores, node_id: u64) {
    add_node_on(nodes, node_id, Arc::new(RealFiles)).await;
}

async fn add_node_on(nodes: &mut TestStores, node_id: u64, files: Arc<dyn Files>) {
    let node = start_unjoined_node(nodes, node_id, files).await;
    let mut cluster = nodes.stores[nodes.stores.len() - 2].cluster.clone();
    retry_unavailable(async || {
        let request = v1::AddNodeRequest { node: Some(node.clone()), ..Default::default() };
        cluster.add_node(request).await
    })
    .await;
    nodes.stores[nodes.stores.len() - 1].server.ready().await;
}

pub(crate) fn replica_move(shard: u32, from_node_id: u64, to_node_id: u64) -> ReplicaMove {
    ReplicaMove { shard, from_node_id, to_node_id }
}

/// Reads the progress of moves until they have ended.
async fn wait_for_end(mut progress: Streaming<v1::MoveProgress>) {
    let read = async {
        let mut last = None;
        while let Some(progress) = progress.message().await.expect("the stream continues") {
            last = Some(progress);
        }
        let last = last.expect("a message");
        assert_eq!((last.moves_ended, last.moves.len()), (last.moves_total, 0));
    };
    tokio::time::timeout(DEADLINE, read).await.expect("the moves end");
}

pub(crate) async fn move_shard(store: &mut TestStore, replica: ReplicaMove) {
    let mut cluster = store.cluster.clone();
    let request = v1::MoveShardRequest { replica: Some(replica), ..Default::default() };
    wait_for_end(retry_unavailable(async || cluster.move_shard(request).await).await.into_inner())
        .await;
}

async fn list_moves(store: &mut TestStore) -> Vec<v1::MoveInfo> {
    let mut cluster = store.cluster.clone();
    retry_unavailable(async || cluster.list_moves(v1::ListMovesRequest {}).await)
        .await
        .into_inner()
        .moves
}

async fn replicas_of(store: &mut TestStore, shard: u32) -> Vec<u64> {
    let map = store.cluster.shard_map(v1::ShardMapRequest {}).await.unwrap().into_inner();
    map.placement[shard as usize].replica_node_ids.clone()
}

/// Waits until a node's shard map has the expected replicas of a shard.
async fn wait_for_replicas(
    store: &mut TestStore,
    shard: u32,
    is_expected: impl Fn(&[u64]) -> bool,
) {
    wait_until("the shard map has the replicas", async || {
        is_expected(&replicas_of(store, shard).await)
    })
    .await;
}

/// Waits for a plan with this number of moves. The first plans may have fewer moves, because a node
/// that is slow to answer gets no replica.
async fn plan_moves(store: &mut TestStore, moves: usize) -> v1::PlanRebalanceResponse {
    let mut cluster = store.cluster.clone();
    let mut plan = v1::PlanRebalanceResponse::default();
    wait_until("a complete plan", async || {
        let response = retry_unavailable(async || {
            cluster.plan_rebalance(v1::PlanRebalanceRequest::default()).await
        });
        plan = response.await.into_inner();
        plan.moves.len() == moves
    })
    .await;
    plan
}

async fn list_node_ids(store: &mut TestStore) -> BTreeSet<u64> {
    let listed = store.cluster.list_nodes(v1::ListNodesRequest {}).await.unwrap().into_inner();
    listed.nodes.into_iter().filter_map(|node| Some(node.node?.node_id)).collect()
}

/// The first message id of a sender. The ids of two senders are far apart, so they never overlap.
fn first_message_id(sender: u64) -> u64 {
    sender * 1_000_000
}

/// Clients that send messages until they are stopped.
struct SendLoad {
    stop: Arc<AtomicBool>,
    senders: Vec<tokio::task::JoinHandle<u64>>,
}

impl SendLoad {
    /// Starts one sender for each user and distributes them over the nodes. A sender panics at an
    /// error that does not permit a retry.
    fn start<'a>(stores: impl IntoIterator<Item = &'a TestStore>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let clients: Vec<_> = stores.into_iter().map(|store| store.mailboxes.clone()).collect();
        let sender = |(at, user): (usize, &&'static str)| {
            let mut client = clients[at % clients.len()].clone();
            let user = *user;
            let stop = stop.clone();
            tokio::spawn(async move {
                let mut sent = 0;
                while !stop.load(Ordering::Relaxed) {
                    send_through(&mut client, user, first_message_id(at as u64) + sent).await;
                    sent += 1;
                    // Leaves processor time for the moves.
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                sent
            })
        };
        Self { senders: USERS.iter().enumerate().map(sender).collect(), stop }
    }

    /// Stops the senders and checks that every node returns all accepted messages in order.
    async fn assert_nothing_lost(self, stores: &mut [TestStore]) {
        self.stop.store(true, Ordering::Relaxed);
        let senders = self.senders.into_iter().zip(0..);
        for ((sender, at), user) in senders.zip(USERS) {
            let first = first_message_id(at);
            let sent = sender.await.expect("only errors that permit a retry");
            assert!(sent > 0);
            for store in &mut *stores {
                let found = fetch_message_ids(store, user).await;
                assert_eq!(found, (first..first + sent).collect::<Vec<_>>(), "{user}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_plan_after_a_node_is_added_gives_it_replicas() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(dir.path()).await;
    let mut cluster = first.cluster.clone();
    let mut nodes = TestStores { stores: vec![first], dirs: vec![dir] };
    let node = start_unjoined_node(&mut nodes, 2, Arc::new(RealFiles)).await;
    let request = v1::AddNodeRequest { node: Some(node), ..Default::default() };
    retry_unavailable(async || cluster.add_node(request.clone()).await).await;
    let plan = cluster.plan_rebalance(v1::PlanRebalanceRequest::default()).await.unwrap();
    assert_eq!(plan.get_ref().moves.len(), 4, "{plan:?}");
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_is_lost_when_shards_move_under_load() {
    let mut nodes = start_with_spare_node().await;
    let load = SendLoad::start(&nodes.stores);
    for shard in 0..2 {
        // Some of the moved replicas are leaders.
        let from = u64::from(shard) % 3 + 1;
        move_shard(&mut nodes.stores[2], replica_move(shard, from, 4)).await;
        let moved = |replicas: &[u64]| replicas.contains(&4) && !replicas.contains(&from);
        wait_for_replicas(&mut nodes.stores[3], shard, moved).await;
    }
    for shard in 0..2 {
        let to = u64::from(shard) % 3 + 1;
        move_shard(&mut nodes.stores[3], replica_move(shard, 4, to)).await;
        wait_for_replicas(&mut nodes.stores[0], shard, |replicas| replicas == [1, 2, 3]).await;
    }
    load.assert_nothing_lost(&mut nodes.stores).await;
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

/// The leader of a shard and its term, as the leader reports them.
async fn query_leader_and_term(nodes: &mut TestStores, shard: u32) -> (u64, u64) {
    wait_for("a leader", async || {
        for store in &mut nodes.stores {
            let status = store.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner();
            let found = status.shards.iter().find(|one| one.shard == shard);
            let found = found.filter(|one| one.leader_node_id == status.node_id);
            if let Some(found) = found {
                return Some((found.leader_node_id, found.term));
            }
        }
        None
    })
    .await
}

/// A new replica does not know the leader yet, but its node does.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_gets_a_replica_continues_to_forward_to_the_leader() {
    let mut nodes = start_with_spare_node().await;
    let user = (0..).map(|n| format!("user-{n}")).find(|user| shard_of(user.as_bytes(), 4) == 0);
    let user = user.expect("some user is in shard 0");
    loop {
        let before = query_leader_and_term(&mut nodes, 0).await;
        let from = (1..=3).find(|node| *node != before.0).expect("a follower");
        let mut client = nodes.stores[3].mailboxes.clone();
        let stop = Arc::new(AtomicBool::new(false));
        let user = user.clone();
        let term = before.1;
        let stopped = stop.clone();
        let sender = tokio::spawn(async move {
            let mut refused = Vec::new();
            for n in first_message_id(term).. {
                let items = vec![message("alice", &user, n, b"hello")];
                let answer = client.enqueue(v1::EnqueueRequest { items }).await;
                let answer = answer.map(|answer| answer.into_inner().results[0].status());
                if matches!(answer, Ok(ItemStatus::Unavailable) | Err(_)) {
                    refused.push(answer);
                }
                if stopped.load(Ordering::Relaxed) {
                    break;
                }
            }
            refused
        });
        move_shard(&mut nodes.stores[2], replica_move(0, from, 4)).await;
        stop.store(true, Ordering::Relaxed);
        let refused = sender.await.expect("the sender ends");
        let is_same = query_leader_and_term(&mut nodes, 0).await == before;
        move_shard(&mut nodes.stores[2], replica_move(0, 4, from)).await;
        // A leader change may briefly cause refusals, so the attempt is repeated if the leader
        // changed.
        if is_same {
            assert!(refused.is_empty(), "{} refused, as {:?}", refused.len(), refused[0]);
            break;
        }
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_drained_under_load_and_removed() {
    let mut nodes = TestStores::start().await;
    let mut cluster = nodes.stores[1].cluster.clone();
    let drain = v1::DrainNodeRequest { node_id: 1, undo: false, ..Default::default() };
    let refusal = expect_refusal(async || cluster.drain_node(drain).await).await;
    assert_error(&refusal, Code::FailedPrecondition, "NOWHERE_TO_GO", false);
    let refusal = expect_refusal(async || {
        cluster.remove_node(v1::RemoveNodeRequest { node_id: 1, ..Default::default() }).await
    })
    .await;
    assert_error(&refusal, Code::FailedPrecondition, "HAS_REPLICAS", false);
    assert!(refusal.message().contains("[0, 1, 2, 3]"), "{}", refusal.message());
    let refusal = expect_refusal(async || {
        cluster.remove_node(v1::RemoveNodeRequest { node_id: 9, ..Default::default() }).await
    })
    .await;
    assert_error(&refusal, Code::NotFound, "UNKNOWN_NODE", false);

    add_node(&mut nodes, 4).await;
    let load = SendLoad::start(&nodes.stores[1..]);
    retry_unavailable(async || cluster.drain_node(drain).await).await;
    let others = &mut nodes.stores[1..];
    wait_until("node 1 has no replicas", async || {
        let mut has_replicas = false;
        for shard in 0..4 {
            has_replicas |= replicas_of(&mut others[0], shard).await.contains(&1);
        }
        !has_replicas && list_moves(&mut others[0]).await.is_empty()
    })
    .await;
    retry_unavailable(async || {
        cluster.remove_node(v1::RemoveNodeRequest { node_id: 1, ..Default::default() }).await
    })
    .await;
    load.assert_nothing_lost(others).await;
    wait_until("node 1 is no longer listed", async || {
        list_node_ids(&mut others[0]).await == BTreeSet::from([2, 3, 4])
    })
    .await;
    // The id of a removed node cannot be used again.
    let address = address(&nodes.stores[0].server, "store-grpc").to_string();
    let node = Some(NodeInfo { node_id: 1, address });
    let request = v1::AddNodeRequest { node, ..Default::default() };
    let refusal = expect_refusal(async || cluster.add_node(request.clone()).await).await;
    assert_error(&refusal, Code::FailedPrecondition, "NODE_REMOVED", false);
    let removed = nodes.stores.remove(0);
    removed.server.shutdown().await;
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

/// A removed node receives no messages, so it must lose its vote in the meta group first.
#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_nodes_can_be_removed() {
    let dir = tempfile::tempdir().unwrap();
    let alone = StoreConfig { node_id: 1, ..config(dir.path()) };
    let store = start_configured(alone).await.expect("the store starts");
    store.server.ready().await;
    let mut nodes = TestStores { dirs: vec![dir], stores: vec![store] };
    for node_id in [2, 3] {
        add_node(&mut nodes, node_id).await;
        let first = &mut nodes.stores[0];
        wait_until("both nodes vote", async || {
            let listed = first.cluster.list_nodes(v1::ListNodesRequest {}).await.unwrap();
            listed.into_inner().nodes.iter().filter(|node| node.meta_voter).count() == 2
        })
        .await;
        let mut cluster = nodes.stores[0].cluster.clone();
        retry_unavailable(async || {
            cluster.remove_node(v1::RemoveNodeRequest { node_id, ..Default::default() }).await
        })
        .await;
        nodes.stores.remove(1).server.shutdown().await;
        nodes.dirs.remove(1);
        // The meta group still accepts changes.
        retry_unavailable(async || {
            let drain = v1::DrainNodeRequest { node_id: 1, undo: true, ..Default::default() };
            cluster.drain_node(drain).await
        })
        .await;
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_continue_when_the_leader_of_the_meta_group_restarts() {
    let mut nodes = start_with_spare_node().await;
    let leader = find_meta_leader_index(&mut nodes.stores[3]).await;
    let others = nodes.stores.iter().enumerate().filter(|(at, _)| *at != leader);
    let load = SendLoad::start(others.map(|(_, store)| store));
    let plan = plan_moves(&mut nodes.stores[3], 3).await;
    let v1::PlanRebalanceResponse { placement_version, moves, .. } = plan;
    assert_eq!(moves.iter().map(|one| one.to_node_id).collect::<Vec<_>>(), [4; 3]);
    let request = v1::ApplyPlanRequest {
        placement_version,
        moves,
        refuse_split: false,
        ..Default::default()
    };
    let mut cluster = nodes.stores[3].cluster.clone();
    let progress = retry_unavailable(async || cluster.apply_plan(request.clone()).await).await;
    // Node 4, which streams the progress, keeps running: it has no vote in the meta group yet, so
    // it is not the leader.
    restart(&mut nodes, leader, |_| {}).await;
    wait_for_end(progress.into_inner()).await;
    wait_until("node 4 has three replicas", async || {
        let mut replicas = 0;
        for shard in 0..4 {
            replicas += usize::from(replicas_of(&mut nodes.stores[1], shard).await.contains(&4));
        }
        replicas == 3
    })
    .await;
    // The plan was made for the placement before the moves.
    let refusal = expect_refusal(async || cluster.apply_plan(request.clone()).await).await;
    assert_error(&refusal, Code::FailedPrecondition, "PLACEMENT_MOVED_ON", false);
    load.assert_nothing_lost(&mut nodes.stores).await;
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_to_a_node_that_is_down_stalls_and_can_be_aborted() {
    let mut nodes = start_with_spare_node().await;
    let stopped = nodes.stores.remove(3);
    stopped.server.shutdown().await;
    let store = &mut nodes.stores[0];
    let mut cluster = store.cluster.clone();
    let request =
        v1::MoveShardRequest { replica: Some(replica_move(2, 1, 4)), ..Default::default() };
    let progress = retry_unavailable(async || cluster.move_shard(request).await).await.into_inner();
    let again = expect_refusal(async || cluster.move_shard(request).await).await;
    assert_error(&again, Code::FailedPrecondition, "MOVE_UNDER_WAY", false);
    wait_until("the move is stalled", async || {
        let moves = list_moves(store).await;
        moves.len() == 1 && moves[0].stalled == "node 4 does not answer"
    })
    .await;
    retry_unavailable(async || {
        cluster.abort_move(v1::AbortMoveRequest { shard: 2, ..Default::default() }).await
    })
    .await;
    wait_for_end(progress).await;
    wait_for_replicas(store, 2, |replicas| replicas == [1, 2, 3]).await;
    let refusal = expect_refusal(async || {
        cluster.abort_move(v1::AbortMoveRequest { shard: 2, ..Default::default() }).await
    })
    .await;
    assert_error(&refusal, Code::FailedPrecondition, "NO_MOVE", false);
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_almost_full_disk_gets_no_replicas() {
    let mut nodes = TestStores::start().await;
    let disk = GatedFiles::default();
    add_node_on(&mut nodes, 4, Arc::new(disk.clone())).await;
    disk.set_free_bytes(Some(switchboard_engine::internal::log::limits::RESERVE_BYTES / 2 + 1));
    let store = &mut nodes.stores[0];
    wait_until("node 4 reports an almost full disk", async || {
        let listed = store.cluster.list_nodes(v1::ListNodesRequest {}).await.unwrap().into_inner();
        let full = listed
            .nodes
            .into_iter()
            .filter(|node| node.status.as_ref().is_some_and(|status| status.disk_almost_full));
        full.filter_map(|node| Some(node.node?.node_id)).collect::<Vec<_>>() == [4]
    })
    .await;
    let mut cluster = store.cluster.clone();
    let plan = retry_unavailable(async || {
        cluster.plan_rebalance(v1::PlanRebalanceRequest::default()).await
    })
    .await;
    assert_eq!(plan.into_inner().moves, []);

    let request =
        v1::MoveShardRequest { replica: Some(replica_move(1, 2, 4)), ..Default::default() };
    let progress = retry_unavailable(async || cluster.move_shard(request).await).await.into_inner();
    wait_until("the move is stalled", async || {
        let moves = list_moves(store).await;
        moves.len() == 1 && moves[0].stalled == "the disk of node 4 is almost full"
    })
    .await;
    disk.set_free_bytes(None);
    wait_for_end(progress).await;
    wait_for_replicas(store, 1, |replicas| replicas == [1, 3, 4]).await;
    nodes.shutdown().await;
}

/// The old replica stays on node 1, because node 3 does not learn of the move.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_passes_over_a_replica_that_has_moved_away_beside_a_dead_voter() {
    let mut nodes = start_with_spare_node().await;
    let request = WatchRequest { users: vec![b"ann".to_vec().into()], ..Default::default() };
    let mut sessions = nodes.stores[0].sessions.clone();
    let mut watch = async || {
        retry_unavailable(async || sessions.watch(request.clone()).await).await.into_inner()
    };
    let mut events = watch().await;
    nodes.stores.remove(2).server.shutdown().await;
    move_shard(&mut nodes.stores[0], replica_move(shard_of(b"ann", 4), 1, 4)).await;
    let gateway = nodes.stores[0].register("gateway-1", Kind::Gateway).await;
    let mut connection = 0;
    wait_until("the watch reports a claim", async || {
        connection += 1;
        nodes.stores[1].claim(gateway, device("ann", 1), connection).await;
        match tokio::time::timeout(Duration::from_secs(1), events.message()).await {
            Ok(Ok(Some(event))) => return event.change() == Change::Claimed,
            Ok(_) => events = watch().await,
            Err(_) => {}
        }
        false
    })
    .await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_passes_over_a_node_whose_disk_hangs() {
    let mut nodes = TestStores::start().await;
    let disk = GatedFiles::default();
    add_node_on(&mut nodes, 4, Arc::new(disk.clone())).await;
    add_node(&mut nodes, 5).await;
    let blocked = disk.block_syncs();
    let mut cluster = nodes.stores[0].cluster.clone();
    let drain = v1::DrainNodeRequest { node_id: 3, ..Default::default() };
    retry_unavailable(async || cluster.drain_node(drain).await).await;
    // The hang is not known yet, so some moves go to node 4 first.
    for shard in 0..4 {
        wait_for_replicas(&mut nodes.stores[0], shard, |replicas| replicas == [1, 2, 5]).await;
    }
    drop(blocked);
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_replicas_answers_every_request() {
    let mut nodes = start_with_spare_node().await;
    let gateway = nodes.stores[0].register("gateway-1", Kind::Gateway).await;
    let through = &mut nodes.stores[3];
    let users = USERS.map(|user| user.as_bytes().to_vec().into()).to_vec();
    let request = WatchRequest { users, ..Default::default() };
    let mut events = through.sessions.watch(request).await.unwrap().into_inner();
    // The node has no replicas, so it gets the events of every shard from another node. Each of
    // these streams begins with COMPACTED.
    for change in [Change::Started, Change::Compacted] {
        let event = tokio::time::timeout(DEADLINE, events.message()).await.expect("an event");
        assert_eq!(event.unwrap().expect("the stream continues").change(), change);
    }
    for (user, n) in USERS.iter().zip(0..) {
        let claimed = through.claim(gateway, device(user, 1), n).await;
        assert_eq!(claimed.status(), ItemStatus::Ok);
        send_through(&mut through.mailboxes, user, n).await;
        assert_eq!(fetch_message_ids(through, user).await, [n]);
        let item = stat_request::Item { device: Some(device(user, 1)), ..Default::default() };
        let stat = v1::StatRequest { items: vec![item], ..Default::default() };
        let status = wait_for("a final result", async || {
            let stat = retry_unavailable(async || through.mailboxes.stat(stat.clone()).await).await;
            let status = stat.into_inner().results[0].status();
            (status != ItemStatus::Unavailable).then_some(status)
        })
        .await;
        assert_eq!(status, ItemStatus::Ok);
        for read in [Read::Local, Read::Lease, Read::Linearizable] {
            let users = vec![user.as_bytes().to_vec().into()];
            let request = v1::LocateRequest { users, read: read.into(), packed: false };
            wait_until("the user is located", async || {
                let located = through.locate_with(request.clone()).await;
                assert_eq!(located.status(), ItemStatus::Ok);
                // A local read may be older than the claim.
                let is_found = located.sessions.len() == 1;
                assert!(is_found || read == Read::Local, "{read:?}: {located:?}");
                is_found
            })
            .await;
        }
        // If the claim happened before the node subscribed to the shard's events, the watcher gets
        // COMPACTED instead of the claim's event.
        let event_or_gap = async {
            loop {
                let event = events.message().await.unwrap().expect("the stream continues");
                let session = event.session.clone().unwrap_or_default();
                match event.change() {
                    Change::Compacted => return,
                    Change::Claimed if session.device == Some(device(user, 1)) => return,
                    _ => {}
                }
            }
        };
        tokio::time::timeout(DEADLINE, event_or_gap).await.expect("an event for the claim");
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_that_would_lose_data_or_a_majority_are_refused() {
    let mut nodes = start_with_spare_node().await;
    let mut cluster = nodes.stores[1].cluster.clone();
    for (replica, code, reason) in [
        (replica_move(9, 1, 4), Code::NotFound, "UNKNOWN_SHARD"),
        (replica_move(0, 1, 9), Code::NotFound, "UNKNOWN_NODE"),
        (replica_move(0, 4, 0), Code::FailedPrecondition, "NO_REPLICA"),
        (replica_move(0, 1, 2), Code::FailedPrecondition, "HAS_REPLICA"),
    ] {
        let request = v1::MoveShardRequest { replica: Some(replica), ..Default::default() };
        let refusal = expect_refusal(async || cluster.move_shard(request).await).await;
        assert_error(&refusal, code, reason, false);
    }
    // While node 2 is down, a shard with replicas only on nodes 1 and 2 would have no majority.
    let stopped = nodes.stores.remove(1);
    stopped.server.shutdown().await;
    let store = &mut nodes.stores[0];
    let mut cluster = store.cluster.clone();
    let request =
        v1::MoveShardRequest { replica: Some(replica_move(0, 3, 0)), ..Default::default() };
    let refusal = expect_refusal(async || cluster.move_shard(request).await).await;
    assert_error(&refusal, Code::FailedPrecondition, "NO_MAJORITY", false);
    assert!(refusal.message().contains("[2]"), "{}", refusal.message());
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_replica_of_a_shard_is_not_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut cluster = store.cluster.clone();
    // The second move names no node, so there is no replica to remove.
    for (from, reason) in [(1, "LAST_REPLICA"), (0, "INVALID")] {
        let request =
            v1::MoveShardRequest { replica: Some(replica_move(0, from, 0)), ..Default::default() };
        let refusal = expect_refusal(async || cluster.move_shard(request).await).await;
        assert_error(&refusal, Code::FailedPrecondition, reason, false);
    }
    store.server.shutdown().await;
}

/// The index in `stores` of the node that leads the meta group.
async fn find_meta_leader_index(store: &mut TestStore) -> usize {
    wait_for("a leader of the meta group", async || {
        let status = store.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner();
        status.meta_leader_node_id.checked_sub(1).map(|at| at as usize)
    })
    .await
}

/// Node 4 has no replicas, so draining it changes only its state.
#[tokio::test(flavor = "multi_thread")]
async fn a_plan_of_any_node_includes_every_acknowledged_change() {
    let mut nodes = start_with_spare_node().await;
    let mut before = 0;
    for round in 0..20 {
        let mut cluster = nodes.stores[0].cluster.clone();
        let drain = v1::DrainNodeRequest { node_id: 4, undo: round % 2 == 1, ..Default::default() };
        let drained =
            retry_unavailable(async || cluster.drain_node(drain).await).await.into_inner();
        assert!(drained.placement_version > before);
        before = drained.placement_version;
        for store in &mut nodes.stores {
            let mut cluster = store.cluster.clone();
            let request = v1::PlanRebalanceRequest::default();
            let plan = retry_unavailable(async || cluster.plan_rebalance(request).await)
                .await
                .into_inner();
            assert_eq!(plan.placement_version, before);
        }
    }
    nodes.shutdown().await;
}

/// The node's own list may lack a move that the majority has begun.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_does_not_report_that_no_move_runs() {
    let mut nodes = TestStores::start().await;
    let leader_index = find_meta_leader_index(&mut nodes.stores[0]).await;
    let mut leader = nodes.stores.remove(leader_index);
    for follower in nodes.stores.drain(..) {
        follower.server.shutdown().await;
    }
    wait_until("the node asks for a retry", async || {
        let listed = leader.cluster.list_moves(v1::ListMovesRequest {}).await;
        listed.is_err_and(|status| status.code() == Code::Unavailable)
    })
    .await;
    leader.server.shutdown().await;
}

async fn refuse_drain(store: &TestStore, node_ids: &[u64], reason: &str) {
    let mut client = NodeSetServiceClient::new(store.channel.clone());
    let request = v1::DrainNodesRequest { node_ids: node_ids.to_vec(), ..Default::default() };
    let refusal = expect_refusal(async || client.drain(request.clone()).await).await;
    assert_error(&refusal, Code::FailedPrecondition, reason, false);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_of_no_nodes_is_refused() {
    let nodes = TestStores::start().await;
    refuse_drain(&nodes.stores[1], &[], "INVALID").await;
    nodes.shutdown().await;
}
