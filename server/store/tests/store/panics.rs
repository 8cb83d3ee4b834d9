//! Nodes whose task for leases panics whenever it finds an expired lease.

use futures::future::select_all;
use switchboard_api::v1::{self, register_request::Kind};
use switchboard_harness::with_timeout;
use switchboard_store::StoreConfig;

use crate::{
    cluster::TestStores,
    harness::{TestStore, config, start_configured},
    panicking_metric::PanickingMetric,
    retries::wait_until,
};

const LAPSED_LEASES: &str = "switchboard_store_lapsed_leases_total";
const LEASE_MS: u64 = 1_000;

fn has_alarm(store: &TestStore) -> bool {
    store.server.admin().statuses.status().alarm_names.iter().any(|name| name == "task_failed")
}

/// Returns the index of the first node that has to stop, and the reason.
async fn wait_for_stop(stores: &mut [TestStore]) -> (usize, String) {
    let waits = stores.iter_mut().map(|store| Box::pin(store.server.wait()));
    let (failure, index, _) = select_all(waits).await;
    (index, failure.reason)
}

#[tokio::test]
async fn a_task_that_panics_raises_an_alarm_and_then_does_its_work() {
    let metric = PanickingMetric::new(LAPSED_LEASES, 2);
    let _installed = metric.install();
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig { lease_ms: LEASE_MS, ..config(dir.path()) };
    let mut store = start_configured(config).await.unwrap();
    assert!(!has_alarm(&store));
    store.register("silent", Kind::Gateway).await;

    let request = v1::ListRequest { kind: Kind::Gateway.into(), include_ended: false };
    wait_until("the lease has ended", async || {
        store.gateways.list(request).await.unwrap().into_inner().gateways.is_empty()
    })
    .await;
    assert!(metric.count_uses() > 2);
    assert!(has_alarm(&store));
    let alarms = store.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner().alarms;
    assert!(alarms.iter().any(|text| text.contains("`leases`")), "{alarms:?}");
    store.server.shutdown().await;
}

#[tokio::test]
async fn data_that_makes_each_leader_panic_stops_only_one_node() {
    let metric = PanickingMetric::new(LAPSED_LEASES, u32::MAX);
    let _installed = metric.install();
    let nodes = TestStores::start_unjoined_with(|config| config.lease_ms = LEASE_MS).await;
    let mut nodes = nodes.form_cluster().await;
    nodes.stores[0].register("silent", Kind::Gateway).await;

    let (first, reason) = with_timeout("a stop", wait_for_stop(&mut nodes.stores)).await;
    assert_eq!(reason, "the essential task `leases` has panicked 5 times in a row");
    nodes.stores.remove(first).server.shutdown().await;

    // The next leader decides after its fifth panic.
    let panics = metric.count_uses() + 6;
    tokio::select! {
        stop = wait_for_stop(&mut nodes.stores) => panic!("a second node stops: {stop:?}"),
        () = wait_until("further panics", async || metric.count_uses() >= panics) => {}
    }
    assert!(nodes.stores.iter().any(has_alarm));
    nodes.stores[0].register("after", Kind::Gateway).await;
    nodes.shutdown().await;
}
