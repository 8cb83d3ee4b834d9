//! One suite for the calls of `AsyncValues`, on an embedded, a replicated and a remote store.

mod calls;
mod meeting_calls;

use futures::FutureExt as _;
use switchboard_engine::{Durability, Options, Store};
use switchboard_replicated::AsyncValues;

use crate::copies::{Copies, close_all};

/// Three ways into the same values: clones, copies or clients.
type Handles = [AsyncValues; 3];

async fn run_suite(handles: Handles) {
    let within = |namespace: &str| handles.each_ref().map(|values| values.in_namespace(namespace));
    calls::check_namespaces(&handles).await;
    for first in 0..handles.len() {
        let mut rotated = within(&format!("calls {first}"));
        rotated.rotate_left(first);
        calls::check_single_calls(&rotated).await;
        calls::check_batches(&rotated).await;
        meeting_calls::check_dropped_writes(&rotated).await;
        meeting_calls::check_sliding_read_beside_writes(&rotated).await;
        meeting_calls::check_sliding_reads_write_rarely(&rotated).await;
    }
    calls::check_lifetime_of_update(&within("lifetimes")).await;
    calls::check_pages(&within("pages")).await;
    calls::check_ranges(&within("ranges")).await;
    calls::check_json(&within("json")).await;
    calls::check_kept_expiries(&within("expiries")).await;
    meeting_calls::check_many_updates_of_one_key(&within("updates")).await;
    meeting_calls::check_fair_updates(&within("fairness")).await;
    meeting_calls::check_scan_beside_batches(&within("scans")).await;
    meeting_calls::check_watch_beside_a_burst(&within("bursts")).await;
}

async fn run_embedded(durability: Durability) {
    let dir = tempfile::tempdir().unwrap();
    let values = AsyncValues::from(Store::open_with(&dir, Options::default(), durability).unwrap());
    run_suite([values.clone(), values.clone(), values]).await;
}

#[tokio::test]
async fn embedded() {
    run_embedded(Durability::Synced).await;
}

#[tokio::test]
async fn embedded_and_mapped() {
    run_embedded(Durability::Mapped).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicated_on_one_node() {
    let copies = Copies::new(1);
    let [store] = copies.start([1]).await;
    run_suite([(); 3].map(|()| store.clone().into())).await;
    store.close().await.unwrap();
}

#[tokio::test]
async fn replicated_on_three_nodes_and_one_thread() {
    let copies = Copies::new(3);
    let stores = copies.start([3, 2, 1]).await;
    run_suite(stores.clone().map(AsyncValues::from)).await;
    close_all(stores).await;
    assert!(metrics::set_global_recorder(metrics::NoopRecorder).is_ok(), "none was installed");
    assert!(!tracing::dispatcher::has_been_set());
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_on_one_node() {
    let copies = Copies::new(1);
    let stores = copies.start([1]).await;
    run_suite([1, 1, 1].map(|id| copies.operator(id).into())).await;
    close_all(stores).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_on_three_nodes() {
    let copies = Copies::new(3);
    let stores = copies.start([1, 2, 3]).await;
    run_suite([1, 2, 3].map(|id| copies.operator(id).into())).await;
    close_all(stores).await;
}

#[test]
fn an_embedded_store_outlives_a_runtime_that_ends_amid_its_calls() {
    let dir = tempfile::tempdir().unwrap();
    let values = AsyncValues::from(Store::open(&dir, Options::default()).unwrap());
    let mut watch = values.watch("").now_or_never().unwrap().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for _ in 0..20 {
        let values = values.clone();
        runtime
            .spawn(async move { while values.update("k", None, |_| Some("v")).await.is_ok() {} });
    }
    runtime.block_on(watch.wait()).unwrap();
    drop(runtime);
    futures::executor::block_on(values.update("k", None, |_| Some("last"))).unwrap();
    drop(values);
    let store = Store::open(&dir, Options::default()).unwrap();
    assert_eq!(&*store.get("k").unwrap().unwrap(), b"last");
}
