//! Clusters in a format that is no longer served: they rise by themselves, and hold clients until then.

use std::{
    io::{Cursor, Read},
    path::Path,
    sync::Arc,
    time::Instant,
};

use switchboard_api::{
    rpc::HOLD_MS_HEADER,
    v1::{self, ItemStatus},
};
use switchboard_engine::internal::{FORMAT_OLDEST, FORMAT_OLDEST_SERVED, fs::sim::SimFiles};
use switchboard_harness::{RespClient, free_addresses};
use switchboard_node::limits::HOLD_MAX;
use switchboard_store::{ClusterRestore, Environment, StoreConfig};
use tonic::{Code, Request};

use crate::{
    backup::back_up,
    cluster::{fetch_message_ids, send},
    harness::{
        TestStore, assert_error, config, member_config, message, start, start_configured, start_on,
    },
    retries::wait_until,
};

/// The newest format of release 0.7.0.
const OLD: u32 = FORMAT_OLDEST_SERVED - 1;

/// The node reads no format above `newest`. Below format 10, it creates a cluster that does not serve.
pub(crate) fn in_format(newest: u32, mut config: StoreConfig) -> StoreConfig {
    config.formats.newest = newest;
    config
}

fn format_of(store: &TestStore) -> u32 {
    store.server.node().replicas.active_format()
}

/// Restores an empty cluster in `format` onto three nodes, and returns their configurations.
async fn restore_three(format: u32, dir: &Path) -> Vec<StoreConfig> {
    let mut old = start_configured(in_format(format, config(&dir.join("old")))).await.unwrap();
    let backup = back_up(&mut old).await;
    old.server.shutdown().await;
    let mut peers = Vec::new();
    let mut configs = Vec::new();
    for (listen, node_id) in free_addresses(3).unwrap().into_iter().zip(1..) {
        peers.push(v1::NodeInfo { node_id, address: listen.to_string() });
        let data = dir.join(format!("node-{node_id}"));
        configs.push(StoreConfig { listen, ..member_config(&data, node_id) });
    }
    let mut open = || Ok(Box::new(Cursor::new(backup.clone())) as Box<dyn Read>);
    ClusterRestore::new(&peers, &[], dir).unwrap().run(&mut open, None).unwrap();
    configs
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_no_client_in_an_old_format_and_rises_at_its_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut old = start_configured(in_format(OLD, config(dir.path()))).await.unwrap();
    let items = vec![message("ann", "bob", 0, b"early")];
    let mut impatient = Request::new(v1::EnqueueRequest { items: items.clone() });
    impatient.metadata_mut().insert(HOLD_MS_HEADER, 0.into());
    let refusal = old.mailboxes.enqueue(impatient).await.unwrap_err();
    assert_error(&refusal, Code::Unavailable, "NOT_YET", true);
    let forwarded = old.server.messaging().answer_here(v1::EnqueueRequest { items }).await;
    assert_eq!(forwarded.unwrap().results[0].status(), ItemStatus::Unavailable);
    assert!(!old.server.readiness().is_ready());
    let status = old.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.format_active, OLD, "an operator's call passes");
    old.server.shutdown().await;

    let mut store = start(dir.path()).await;
    send(&mut store, "bob", 1).await;
    assert_eq!(fetch_message_ids(&mut store, "bob").await, [1]);
    assert_eq!(format_of(&store), FORMAT_OLDEST_SERVED, "and not the newest");
    store.server.shutdown().await;
}

/// On a slow machine, the rise can take longer than a call is held. The call is then repeated.
async fn expect_no_early_refusal(mut is_served: impl AsyncFnMut() -> bool) {
    let began_at = Instant::now();
    if !is_served().await {
        assert!(began_at.elapsed() >= HOLD_MAX, "the call was not held");
        wait_until("the call is served", is_served).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_wait_while_two_of_three_nodes_rise_and_the_third_follows() {
    for format in [FORMAT_OLDEST, OLD] {
        let dir = tempfile::tempdir().unwrap();
        let configs = restore_three(format, dir.path()).await;
        let (first, second) = tokio::join!(
            start_configured(configs[0].clone()),
            start_configured(configs[1].clone())
        );
        let mut first = first.unwrap();
        let mut redis = RespClient::connect(&first).await;
        let mut scanner = RespClient::connect(&first).await;
        let request = v1::EnqueueRequest { items: vec![message("ann", "bob", 0, b"held")] };
        let mut mailboxes = first.mailboxes.clone();
        let enqueue = async || {
            let sent = mailboxes.enqueue(request.clone()).await;
            sent.is_ok_and(|it| it.get_ref().results[0].status() != ItemStatus::Unavailable)
        };
        tokio::join!(
            expect_no_early_refusal(enqueue),
            expect_no_early_refusal(async || redis.call("SET k 1").await == "OK"),
            expect_no_early_refusal(async || scanner.call("KEYS absent").await == "[]"),
        );
        assert_eq!(format_of(&first), FORMAT_OLDEST_SERVED);
        assert_eq!(fetch_message_ids(&mut first, "bob").await, [0]);

        let third = start_configured(configs[2].clone()).await.unwrap();
        third.server.ready().await;
        assert_eq!(format_of(&third), FORMAT_OLDEST_SERVED);
        for store in [first, second.unwrap(), third] {
            store.server.shutdown().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_among_those_of_release_0_7_0_names_the_step_and_raises_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let configs = restore_three(OLD, dir.path()).await;
    let new = start_configured(configs[0].clone()).await.unwrap();
    let second = start_configured(in_format(OLD, configs[1].clone())).await.unwrap();
    let third = start_configured(in_format(OLD, configs[2].clone())).await.unwrap();
    let has_alarm = |store: &TestStore, node: u64| {
        let words = format!("node {node} runs a release before 0.8.0");
        store.server.node().peers.alarms().iter().any(|(_, text)| text.contains(&words))
    };
    wait_until("both sides name the step", async || {
        has_alarm(&new, 2) && has_alarm(&new, 3) && has_alarm(&third, 3)
    })
    .await;
    assert!(!new.server.node().replicas.reaches_meta_majority());
    assert_eq!([&new, &second, &third].map(format_of), [OLD; 3]);

    second.server.shutdown().await;
    let mut second = start_configured(configs[1].clone()).await.unwrap();
    send(&mut second, "bob", 0).await;
    assert_eq!([&second, &third].map(format_of), [FORMAT_OLDEST_SERVED, OLD]);
    for store in [new, second, third] {
        store.server.shutdown().await;
    }
}

/// Each start gets one write or sync further than the one before, until one has risen.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_rises_although_its_power_fails_at_each_step() {
    let disk = SimFiles::new(1);
    let config = StoreConfig { shards: 1, ..config(Path::new("/data")) };
    let old = start_on(Arc::new(disk.clone()), in_format(OLD, config.clone())).await.unwrap();
    let cluster_id = old.server.node().replicas.cluster_id();
    old.server.shutdown().await;
    for step in 1.. {
        disk.crash_at(disk.operations() + step);
        let mut environment = Environment::default();
        environment.files = Arc::new(disk.clone());
        let mut has_risen = false;
        if let Ok(server) = switchboard_store::start_with(config.clone(), environment).await {
            has_risen = server.ready_or_refused().await.is_ok();
            server.shutdown().await;
        }
        assert!(has_risen || disk.is_down(), "the start fails after step {step}");
        disk.power_cut();
        if has_risen {
            break;
        }
    }
    let mut store = start_on(Arc::new(disk), config).await.unwrap();
    assert_eq!(format_of(&store), FORMAT_OLDEST_SERVED);
    assert_eq!(store.server.node().replicas.cluster_id(), cluster_id);
    send(&mut store, "bob", 0).await;
    store.server.shutdown().await;
}
