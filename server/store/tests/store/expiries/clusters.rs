//! Kept expiries through elections, splits, moves between cells and an upgrade.

use switchboard_api::{rpc::HOLD_MS_HEADER, shard_of, v1};
use switchboard_engine::internal::{FORMAT_OLDEST_SERVED, Formats};
use tonic::{Code, Request, Status};

use super::{
    CARTS, LONG_WAIT_MS, ack, expire_all, expiries, keep, list_keys, list_rules, name_carts, rule,
    take, take_all, take_request, wait_for_notices,
};
use crate::{
    cells,
    cluster::TestStores,
    harness::{TestStore, assert_error},
    retries::{expect_refusal, wait_until},
    values::connect,
};

/// A take that neither waits for a notice nor for a leader.
async fn take_at_once(store: &TestStore) -> Result<Vec<v1::ExpiredValue>, Status> {
    let mut request = Request::new(take_request(0, 0));
    request.metadata_mut().insert(HOLD_MS_HEADER, 0.into());
    Ok(expiries(store).take(request).await?.into_inner().expired)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_take_outlasts_a_lost_leader_and_a_deposed_one_gives_nothing() {
    let mut nodes = TestStores::start().await;
    keep(&nodes.stores[1], rule(CARTS)).await;
    let keys = name_carts(24);
    expire_all(&nodes.stores[2], &keys).await;
    wait_for_notices(&nodes.stores[0], keys.len()).await;
    let taken = take_all(&nodes.stores[1], &keys).await;
    nodes.assert_equal_replicas().await;

    let leader = nodes.stores[0].server.node().leaders.leader_of(0).unwrap_or(1);
    let lost = nodes.stores.remove(leader as usize - 1);
    let waiting = take(&nodes.stores[0], take_request(0, LONG_WAIT_MS));
    let (again, _) = tokio::join!(waiting, lost.server.shutdown());
    assert!(!again.is_empty() && again.iter().all(|it| taken.contains(it)));
    ack(&nodes.stores[1], &taken).await;
    wait_for_notices(&nodes.stores[0], 0).await;

    expire_all(&nodes.stores[0], &keys).await;
    wait_for_notices(&nodes.stores[0], keys.len()).await;
    nodes.stores.remove(1).server.shutdown().await;
    let replicas = nodes.stores[0].server.node().replicas.shard_replicas();
    wait_until("the leases have ended", async || replicas.iter().all(|it| !it.has_lease())).await;
    assert!(take_at_once(&nodes.stores[0]).await.is_err());
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_and_receipts_reach_every_shard_during_a_split() {
    let mut nodes = TestStores::start().await;
    let client = connect(&nodes.stores[0]);
    keep(&nodes.stores[0], rule(CARTS)).await;
    let keys = name_carts(64);
    expire_all(&nodes.stores[1], &keys).await;
    let mut taken = take_all(&nodes.stores[2], &keys).await;
    let acked_later = taken.split_off(taken.len() / 2);

    client.begin_split(v1::BeginSplitRequest { to: 8, ..Default::default() }).await.unwrap();
    let mut rule_count = 1;
    wait_until("the split has ended", async || {
        let store = &nodes.stores[rule_count % 3];
        if rule_count < 200 {
            let namespace = format!("during {rule_count}").into();
            keep(store, v1::KeepExpiredRequest { namespace, ..Default::default() }).await;
            rule_count += 1;
        }
        ack(store, &Vec::from_iter(taken.pop())).await;
        client.split_progress().await.is_ok_and(|it| it.hand_overs_left == 0)
    })
    .await;
    let rules = list_rules(&nodes.stores[1]).await;
    assert_eq!(rules.len(), rule_count);
    assert!(rules.iter().all(|it| it.shards_without_rule == 0), "{rules:?}");

    ack(&nodes.stores[1], &[taken, acked_later].concat()).await;
    let is_empty = async || list_rules(&nodes.stores[2]).await.iter().all(|it| it.notices == 0);
    wait_until("all notices are gone", is_empty).await;
    expire_all(&nodes.stores[0], &keys).await;
    take_all(&nodes.stores[1], &keys).await;
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn notices_follow_their_shard_to_another_cell_whose_loss_neither_stalls_nor_hides() {
    let dir = tempfile::tempdir().unwrap();
    let a = cells::start(dir.path(), "a").await;
    let b = cells::start(dir.path(), "b").await;
    cells::join(&a, &b).await;
    keep(&b, rule(CARTS)).await;
    let keys = name_carts(24);
    expire_all(&a, &keys).await;
    let taken = take_all(&b, &keys).await;

    cells::change(&a, cells::begin_move(1, "b")).await.unwrap();
    keep(&a, rule("during the move")).await;
    cells::wait_for_owner(&a, 1, "b").await;
    let rules = list_rules(&b).await;
    assert!(rules.len() == 2 && rules.iter().all(|it| it.shards_without_rule == 0), "{rules:?}");
    keep(&b, v1::KeepExpiredRequest { off: true, ..rule("during the move") }).await;
    ack(&a, &taken).await;
    wait_for_notices(&a, 0).await;

    expire_all(&a, &keys).await;
    ack(&b, &take_all(&a, &keys).await).await;
    expire_all(&a, &keys).await;
    wait_for_notices(&a, keys.len()).await;
    b.server.shutdown().await;
    let mut reachable = keys;
    reachable.retain(|key| shard_of(key.as_bytes(), 4) != 1);
    assert_eq!(list_keys(&take_at_once(&a).await.unwrap()), reachable);
    let silence = take_at_once(&a).await.unwrap_err();
    assert_error(&silence, Code::Unavailable, "NOT_LEADER", true);
    assert!(silence.message().starts_with("shard 1 does not answer"), "{silence:?}");
    a.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn before_the_upgrade_a_rule_and_a_take_are_refused_with_that_advice() {
    let new = Formats::OF_THIS_BUILD;
    let old = Formats { newest: FORMAT_OLDEST_SERVED, ..new };
    let nodes = TestStores::start_with_formats([new, new, old]).await;
    let store = &nodes.stores[0];
    for refusal in [
        expect_refusal(async || expiries(store).keep(rule(CARTS)).await).await,
        expect_refusal(async || expiries(store).take(take_request(0, 0)).await).await,
    ] {
        assert_error(&refusal, Code::FailedPrecondition, "FORMAT_TOO_OLD", false);
        assert!(refusal.message().contains("switchboard cluster upgrade"), "{refusal:?}");
    }
    assert_eq!(list_rules(store).await, []);
    nodes.shutdown().await;
}
