//! The calls on values, at leaders and at followers.

use std::time::Duration;

use futures::future::try_join_all;
use switchboard_admin::{ServerOptions, start_node};
use switchboard_engine::Formats;
use switchboard_replicated::{
    AsyncValues, Batch, ClusterOptions, Expiry, ReplicatedStore, ValueChange, ValueError,
};
use switchboard_service::bind;

use crate::copies::{Copies, HOUR, close_all, read, wait_until};

async fn check_single_calls(writer: &AsyncValues, reader: &AsyncValues) {
    let version = writer.put("k", "v", HOUR).await.unwrap();
    let found = reader.get("k").await.unwrap().unwrap();
    assert_eq!((&*found, found.key(), found.version()), (&b"v"[..], &b"k"[..], version));
    let conflict = writer.put_if_absent("k", "w", None).await;
    assert!(matches!(conflict, Err(ValueError::Conflict { version: it }) if it == version));
    let version = writer.put_if_version("k", version, "w", Expiry::Keep).await.unwrap();
    let expiry = async || reader.get("k").await.unwrap().unwrap().info().expires_at_ms();
    assert_eq!(expiry().await, found.info().expires_at_ms());

    reader.get_sliding("k", 2 * HOUR).await.unwrap().unwrap();
    assert!(expiry().await >= found.info().expires_at_ms().map(|it| it + 3_600_000));
    assert!(writer.touch("k", None).await.unwrap());
    assert_eq!(expiry().await, None);
    assert!(matches!(writer.increment("k", 1, None).await, Err(ValueError::NotAnInteger)));
    writer.delete_if_version("k", version).await.unwrap();
    assert!(!writer.delete("k").await.unwrap());

    assert_eq!(writer.increment("n", 5, None).await.unwrap(), 5);
    writer.update("n", None, |old| old.map(|it| [it, b"0"].concat())).await.unwrap();
    assert_eq!(reader.get_json::<u32>("n").await.unwrap(), Some(50));
    assert!(matches!(reader.get_json::<bool>("n").await, Err(ValueError::WrongType { .. })));
    writer.put("n", "gone", Duration::ZERO).await.unwrap();
    assert_eq!(read(reader, "n").await, None);

    let large = vec![7; 300_000];
    writer.put("large", &large, None).await.unwrap();
    assert!(*reader.get("large").await.unwrap().unwrap() == large);
    assert!(matches!(writer.put("k", vec![0; 2 << 20], None).await, Err(ValueError::TooLong(_))));
}

async fn check_batches(writer: &AsyncValues, reader: &AsyncValues) {
    let (ann, read_ann) = (writer.of_user("ann"), reader.of_user("ann"));
    let version = ann.put("old", "1", None).await.unwrap();
    let mut rotation = Batch::new();
    rotation.increment("count", 1, None).require_version("old", version).delete("old");
    rotation.put("large", [1; 9_000], HOUR).put("new", "2", HOUR);
    ann.apply(&rotation).await.unwrap();
    assert!(matches!(ann.apply(&rotation).await, Err(ValueError::Conflict { version: 0 })));
    assert_eq!(read(&read_ann, "count").await.as_deref(), Some("1"));
    assert_eq!(*read_ann.get("large").await.unwrap().unwrap(), [1; 9_000]);
    assert_eq!(ann.delete_all().await.unwrap(), 3);

    writer.apply(Batch::new().require_absent("a").put("a", "1", None)).await.unwrap();
    let scattered = writer.apply(Batch::new().delete("a").put("b", "2", None)).await;
    assert!(matches!(scattered, Err(ValueError::ScatteredBatch)));
    assert_eq!((read(reader, "a").await.as_deref(), read(reader, "b").await), (Some("1"), None));
}

#[tokio::test]
async fn each_copy_has_all_calls_on_a_runtime_of_one_thread() {
    let copies = Copies::new(3);
    let stores = copies.start([3, 2, 1]).await;
    for at in 0..3 {
        let [writer, reader] = [at, (at + 1) % 3].map(|it| stores[it].in_namespace([at as u8]));
        check_single_calls(&writer, &reader).await;
        check_batches(&writer, &reader).await;
    }

    let keys: Vec<_> = (0..1_100).map(|n| format!("key-{n:04}")).collect();
    try_join_all(keys.iter().map(|key| stores[0].put(key, key, None))).await.unwrap();
    let page = stores[1].scan("key-", Some(b"key-0009"), 1_050).await.unwrap();
    assert!(page.iter().map(|it| it.key()).eq(keys[10..1_060].iter().map(String::as_bytes)));
    assert!(page.iter().all(|it| it.key() == &**it));
    assert_eq!(stores[2].clear().await.unwrap(), 1_100);
    assert!(stores[0].scan("", None, usize::MAX).await.unwrap().is_empty());
    close_all(stores).await;
    assert!(metrics::set_global_recorder(metrics::NoopRecorder).is_ok(), "none was installed");
    assert!(!tracing::dispatcher::has_been_set());
}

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

#[tokio::test]
async fn the_memory_limit_counts_a_value_with_about_80_bytes_beyond_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let options = ClusterOptions::new(1, dir.path(), [(1, "127.0.0.1:0")]);
    let store = ReplicatedStore::start(options.shards(1).memory_limit(1 << 20)).await.unwrap();
    let put = |n: u32| store.put(n.to_be_bytes(), [0; 940], None);
    try_join_all((0..1_000).map(put)).await.unwrap();
    let refused = try_join_all((1_000..1_100).map(put)).await;
    assert!(matches!(refused, Err(ValueError::MemoryFull { bytes_max: 1_048_576 })));
    let scattered = store.apply(Batch::new().delete("a").delete("b")).await;
    assert!(matches!(scattered, Err(ValueError::ScatteredBatch)), "also with one shard");
    store.close().await.unwrap();
}

#[tokio::test]
async fn a_cluster_in_the_format_of_an_earlier_release_refuses_only_batches() {
    let copies = Copies::new(1);
    let mut options = ServerOptions::new(&copies.dir(1), 1, copies.peers[0].1);
    options.single = true;
    options.raft.formats = Formats { oldest: 1, newest: 5 };
    let listener = bind("listen", options.listen).unwrap();
    start_node(options, listener).await.unwrap().close().await.unwrap();
    let [store] = copies.start([1]).await;
    store.put("k", "v", None).await.unwrap();
    let error = store.apply(Batch::new().delete("k")).await.unwrap_err();
    assert!(error.to_string().contains("switchboard cluster upgrade"), "{error}");
    assert_eq!(read(&store, "k").await.as_deref(), Some("v"));
    store.close().await.unwrap();
}
