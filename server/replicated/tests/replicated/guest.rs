//! What a node may ask of the program that contains it, and what it tells that program.

use std::{collections::BTreeSet, process::Command, thread};

use futures::FutureExt as _;
use switchboard_engine::internal::{fs::RealFiles, log::Log};
use switchboard_harness::TIMEOUT;
use switchboard_replicated::{ClusterError, ReplicatedStore, ValueError};
use tokio::{
    runtime::{Builder, Runtime},
    time::timeout,
};

use crate::{
    copies::{Copies, close_all, read, start_all, wait_until},
    panicking_metric::PanickingMetric,
};

fn runtime_on_this_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn a_program_compiles_nothing_of_the_process_and_chooses_the_provider_of_rustls() {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--package", "switchboard-replicated", "--edges", "no-dev"])
        .args(["--prefix", "none", "--format", "{p} {f}"])
        .output()
        .unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let mut crates = BTreeSet::new();
    for line in str::from_utf8(&tree.stdout).unwrap().lines() {
        let words = Vec::from_iter(line.split([' ', ',']));
        let of_process = ["toml", "rcgen", "metrics-exporter-prometheus", "tonic-reflection"];
        assert!(!of_process.contains(&words[0]), "{line}");
        let has_provider = words.contains(&"aws_lc_rs") || words.contains(&"ring");
        assert!(words[0] != "rustls" || !has_provider, "{line}");
        crates.insert((words[0], words[1]));
    }
    assert!((100..=200).contains(&crates.len()), "{} crates", crates.len());
}

#[test]
fn the_end_of_the_runtime_fails_the_calls_of_other_threads_and_frees_the_directory() {
    let copies = Copies::new(3);
    let later = runtime_on_this_thread();
    for _ in 0..2 {
        let runtime = Runtime::new().unwrap();
        let stores = runtime.block_on(copies.start([1, 2, 3]));
        runtime.block_on(stores[0].increment("starts", 1, None)).unwrap();
        let writers = stores.clone().map(|store| {
            thread::spawn(move || {
                runtime_on_this_thread().block_on(async {
                    while timeout(TIMEOUT, store.put("k", "v", None)).await.unwrap().is_ok() {}
                });
            })
        });
        runtime.block_on(wait_until("a write", async || stores[0].delete("k").await.unwrap()));
        drop(runtime);
        for writer in writers {
            writer.join().unwrap();
        }
        later.block_on(async {
            for (id, store) in (1..).zip(stores) {
                assert!(!store.is_ready());
                assert!(matches!(store.put("k", "v", None).await, Err(ValueError::Cluster(_))));
                let is_free = async || Log::is_closed(&RealFiles, &copies.dir(id));
                wait_until("a free directory", is_free).await;
                assert!(store.get("k").await.is_err());
                assert!(store.close().await.is_err());
            }
        });
    }
    later.block_on(async {
        let stores = copies.start([1, 2, 3]).await;
        assert_eq!(read(&stores[0], "starts").await.as_deref(), Some("2"));
        close_all(stores).await;
    });
}

#[test]
fn a_write_that_an_ended_runtime_has_left_behind_holds_up_no_later_one() {
    let copies = Copies::new(1);
    let runtime = Runtime::new().unwrap();
    let [store] = runtime.block_on(copies.start([1]));
    runtime_on_this_thread().block_on(async { store.put("k", "old", None).now_or_never() });
    runtime.block_on(async {
        timeout(TIMEOUT, store.put("k", "new", None)).await.unwrap().unwrap();
        assert_eq!(read(&store, "k").await.as_deref(), Some("new"));
        store.close().await.unwrap();
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_ready_only_while_it_has_a_majority() {
    let copies = Copies::new(3);
    let [first, second, third] = copies.start([1, 2, 3]).await;
    assert!(first.is_ready());
    close_all([second, third]).await;
    wait_until("not ready", async || !first.is_ready()).await;
    let [second] = copies.start([2]).await;
    wait_until("ready again", async || first.is_ready()).await;
    close_all([first, second]).await;
}

#[tokio::test]
async fn a_copy_reports_full_memory_and_its_stop() {
    let copies = Copies::new(1);
    let [store] = start_all([copies.options(1).memory_limit(1 << 20)]).await;
    let list_alarms = || Vec::from_iter(store.alarms().into_iter().map(|alarm| alarm.name));
    assert!(list_alarms().is_empty());
    let mut count = 0;
    while store.put(count.to_string(), [0; 4000], None).await.is_ok() {
        count += 1;
    }
    assert_eq!(list_alarms(), ["memory"]);
    store.clone().close().await.unwrap();
    assert_eq!(list_alarms(), ["stopped"]);
    assert!(!store.is_ready());
}

#[tokio::test]
async fn a_task_that_cannot_go_on_stops_the_node_and_not_the_program() {
    let copies = Copies::new(1);
    let [store] = copies.start([1]).await;
    store.put("k", "v", None).await.unwrap();
    let metric = PanickingMetric::new("switchboard_store_revoked_sessions", u32::MAX);
    let installed = metric.install();
    wait_until("a panic", async || metric.count_uses() > 0).await;
    let stopped = timeout(TIMEOUT, store.stopped()).await.unwrap();
    let is_named = |reason: &str| reason.contains("`revocations`");
    assert!(matches!(&stopped, Err(ClusterError::Failed { reason }) if is_named(reason)));
    assert!(!store.is_ready());

    drop(installed);
    let store = ReplicatedStore::start(copies.options(1)).await.unwrap();
    assert_eq!(read(&store, "k").await.as_deref(), Some("v"));
    assert_eq!(store.alarms(), []);
    store.close().await.unwrap();
}
