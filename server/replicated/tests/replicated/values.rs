//! Where the values of a cluster differ from those of an embedded store.

use std::time::Duration;

use futures::future::try_join_all;
use switchboard_admin::{ServerOptions, start_node};
use switchboard_engine::internal::Formats;
use switchboard_replicated::{
    AsyncValues, Batch, ClusterOptions, ReplicatedStore, ValueChange, ValueError,
};
use switchboard_sdk::{Client, ClientOptions};
use switchboard_service::bind;

use crate::copies::{Copies, close_all, read, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reports_the_changes_of_other_copies_and_ends_with_its_store() {
    let copies = Copies::new(3);
    let [one, two, three] = copies.start([1, 2, 3]).await;
    let mut watch = three.watch("a").await.unwrap();
    one.put("b", "", None).await.unwrap();
    let version = two.put("a", "", None).await.unwrap();
    one.touch("a", Duration::from_millis(1)).await.unwrap();
    for change in [ValueChange::Written, ValueChange::Touched, ValueChange::Expired] {
        let event = watch.wait().await.unwrap();
        assert_eq!((event.change, &*event.key, event.version), (change, &b"a"[..], version));
    }
    close_all([one, two, three]).await;
    assert!(matches!(watch.wait().await, Err(ValueError::WatchEnded)));
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_reads_go_on_without_a_majority_and_hide_what_has_expired() {
    let copies = Copies::new(3);
    let [one, two, three] = copies.start([1, 2, 3]).await;
    let stale = three.allow_stale(Duration::MAX);
    let large = "x".repeat(9_000);
    for (key, value) in [("small", "v"), ("large", &large)] {
        one.put(key, value, None).await.unwrap();
        wait_until("it is replicated", async || read(&stale, key).await.is_some()).await;
    }
    one.put("brief", "v", Duration::from_secs(1)).await.unwrap();
    close_all([one, two]).await;

    wait_until("it has expired", async || read(&stale, "brief").await.is_none()).await;
    assert_eq!(read(&stale, "small").await.as_deref(), Some("v"));
    assert_eq!(read(&stale, "large").await, Some(large));
    let is_waiting = async |values: &AsyncValues| {
        tokio::time::timeout(Duration::from_millis(100), values.get("small")).await.is_err()
    };
    wait_until("the lease has ended", async || is_waiting(&three).await).await;
    let bounded = three.allow_stale(Duration::from_millis(100));
    wait_until("the replica is too old", async || is_waiting(&bounded).await).await;
    three.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sliding_read_is_never_stale() {
    let copies = Copies::new(3);
    let [one, two, three] = copies.start([1, 2, 3]).await;
    let stale = three.allow_stale(Duration::MAX);
    let lifetime = Duration::from_hours(24);
    one.put("login", "ann", lifetime).await.unwrap();
    wait_until("it is replicated", async || read(&stale, "login").await.is_some()).await;
    close_all([one, two]).await;

    let is_refused = async || stale.get_sliding("login", lifetime).await.is_err();
    wait_until("the lease has ended", is_refused).await;
    assert_eq!(read(&stale, "login").await.as_deref(), Some("ann"));
    three.close().await.unwrap();
}

#[tokio::test]
async fn the_memory_limit_counts_a_value_with_about_80_bytes_beyond_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let options = ClusterOptions::new(1, dir.path(), [(1, "127.0.0.1:0")]);
    let store = ReplicatedStore::start(options.shards(1).memory_limit(1 << 20)).await.unwrap();
    let put = |n: u32| store.put(n.to_be_bytes(), [0; 940], None);
    // The replies to concurrent writes count too.
    for first in (0..1_000).step_by(100) {
        try_join_all((first..first + 100).map(put)).await.unwrap();
    }
    let refused = try_join_all((1_000..1_100).map(put)).await;
    assert!(matches!(refused, Err(ValueError::MemoryFull { bytes_max: 1_048_576 })));
    let client = Client::connect(&[store.address().to_string()], ClientOptions::default()).unwrap();
    let refused = client.values().put("k", [0; 4_000], None).await;
    assert!(matches!(refused, Err(ValueError::MemoryFull { bytes_max: 1_048_576 })));
    for values in [store.clone().into(), client.values()] {
        let scattered = values.apply(Batch::new().delete([0; 4]).delete("b")).await;
        assert!(matches!(scattered, Err(ValueError::ScatteredBatch)), "also with one shard");
        assert!(values.get([0; 4]).await.unwrap().is_some());
    }
    store.close().await.unwrap();
}

#[tokio::test]
async fn a_cluster_in_a_format_without_batches_rises_at_its_start() {
    let copies = Copies::new(1);
    let mut options = ServerOptions::new(&copies.dir(1), 1, copies.peers[0].1);
    options.single = true;
    options.raft.formats = Formats { oldest: 1, newest: 5 };
    let listener = bind("listen", options.listen).unwrap();
    start_node(options, listener).await.unwrap().close().await.unwrap();
    let [store] = copies.start([1]).await;
    store.put("k", "v", None).await.unwrap();
    store.apply(Batch::new().delete("k")).await.unwrap();
    assert_eq!(read(&store, "k").await, None);
    store.close().await.unwrap();
}
