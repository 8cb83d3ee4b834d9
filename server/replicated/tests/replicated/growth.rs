//! A program begins with a `Store`, and grows into a cluster.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use futures::future::join_all;
use switchboard_api::v1;
use switchboard_engine::{
    Clock as _, DeviceId, Durability, ManualClock, MessageKind, Options, Store, SystemClock,
    internal::{Enqueue, StoreCommands as _, limits::VALUE_BYTES_MAX, log::WriterMode},
};
use switchboard_replicated::{ClusterError, ClusterOptions, ReplicatedStore};

use crate::copies::{Copies, HOUR, close_all, read, refusal, start_all, wait_until};

/// Where the `Store` would be on the machine of a copy.
fn store_dir(copies: &Copies, id: u64) -> PathBuf {
    copies.root.path().join(format!("store-{id}"))
}

fn growing(copies: &Copies, id: u64) -> ClusterOptions {
    copies.options(id).shards(1).grow_from(store_dir(copies, id))
}

fn write_store(copies: &Copies, id: u64, value: &str) -> Store {
    let store = Store::open(store_dir(copies, id), Options::default()).unwrap();
    store.put("login", value, HOUR).unwrap();
    store
}

#[tokio::test(flavor = "multi_thread")]
async fn store_grows_into_cluster() {
    let copies = Copies::new(1);
    let source = store_dir(&copies, 1);
    assert!(matches!(refusal(growing(&copies, 1)).await, ClusterError::WrongDirectory(_)));
    let store = write_store(&copies, 1, "ann");
    store.compact().unwrap();
    assert!(
        matches!(refusal(growing(&copies, 1)).await, ClusterError::InUse { dir } if dir == source)
    );
    store.close().unwrap();
    assert!(matches!(
        refusal(growing(&copies, 1).shards(2)).await,
        ClusterError::InvalidOption { .. }
    ));
    assert!(!copies.dir(1).exists());

    let in_place = ClusterOptions::new(1, &source, copies.peers.clone());
    for options in [in_place.clone(), in_place.grow_from(&source)] {
        assert!(refusal(options).await.to_string().contains("`ClusterOptions::grow_from`"));
    }
    let [node] = start_all([growing(&copies, 1)]).await;
    assert_eq!(read(&node, "login").await.as_deref(), Some("ann"));
    node.delete("login").await.unwrap();
    node.close().await.unwrap();

    let store = Store::open(&source, Options::default()).unwrap();
    assert!(store.get("login").unwrap().is_some());
    let [node] = start_all([growing(&copies, 1)]).await;
    assert_eq!(read(&node, "login").await, None);
    node.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn three_copies_take_everything_from_the_killed_store_of_the_last_one() {
    let copies = Copies::new(3);
    let mut options = Options::default();
    // Without a writer thread, the last writes stay in the mapped tail, as after a kill.
    options.log.writer = WriterMode::Stepped;
    let store = Store::open_with(store_dir(&copies, 3), options, Durability::Mapped).unwrap();
    store.put("largest", vec![7; VALUE_BYTES_MAX], None).unwrap();
    let bob = DeviceId::new("bob", 1);
    let claim = store.claim(&bob, 7, 1).unwrap();
    let message = Enqueue {
        to_user: bob.user.clone(),
        to_device: bob.device,
        message_id: [1; 16],
        from: DeviceId::new("ann", 1),
        ttl_ms: 3_600_000,
        kind: MessageKind::Content,
        body: "hello".into(),
    };
    let enqueued = store.enqueue(&[message]).unwrap().remove(0);
    store.put("login", "ann", HOUR).unwrap();
    let login = store.get("login").unwrap().unwrap();
    let last_version = store.put("logout", "bob", None).unwrap();
    store.delete("logout").unwrap();
    drop(store);

    let without_option = copies.options(1).shards(1);
    let [one, two, three] =
        start_all([without_option, growing(&copies, 2), growing(&copies, 3)]).await;
    three.close().await.unwrap();
    let found = one.get("login").await.unwrap().unwrap();
    assert_eq!(found.version(), login.version());
    assert_eq!(found.info().expires_at_ms(), login.info().expires_at_ms());
    assert!(*two.get("largest").await.unwrap().unwrap() == vec![7; VALUE_BYTES_MAX]);
    assert_eq!(read(&two, "logout").await, None);
    assert!(two.put("login", "again", None).await.unwrap() > last_version);

    let operator = copies.operator(1);
    let device = Some(v1::DeviceRef { user: bob.user.clone(), device: 1 });
    let page = operator.fetch(v1::FetchRequest { device, ..Default::default() }).await.unwrap();
    assert_eq!(page.messages[0].body, "hello");
    assert_eq!(page.messages[0].expires_at_ms, enqueued.expires_at_ms);
    let located = operator.locate(vec![bob.user], Default::default()).await.unwrap();
    assert_eq!(located.results[0].sessions[0].epoch, claim.epoch);

    fs::remove_dir_all(store_dir(&copies, 3)).unwrap();
    let [three] = start_all([growing(&copies, 3)]).await;
    assert_eq!(read(&three, "login").await.as_deref(), Some("again"));
    close_all([one, two, three]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_share_a_store_take_its_latest_state_once() {
    let copies = Copies::new(3);
    let sharing = |id| growing(&copies, id).grow_from(store_dir(&copies, 1));
    write_store(&copies, 1, "before the attempt");
    let attempt = refusal(sharing(1).start_timeout(Duration::ZERO)).await;
    assert!(matches!(attempt, ClusterError::Timeout { .. }), "{attempt}");
    write_store(&copies, 1, "after the attempt");

    let waiting = tokio::spawn(ReplicatedStore::start(sharing(2)));
    wait_until("copy 2 imports", async || copies.dir(2).join("store-import").exists()).await;
    Store::open(store_dir(&copies, 1), Options::default()).unwrap_err();
    let two = async { waiting.await.unwrap().unwrap() };
    let (two, [one, three]) = tokio::join!(two, start_all([1, 3].map(sharing)));
    one.close().await.unwrap();
    assert_eq!(read(&two, "login").await.as_deref(), Some("after the attempt"));
    close_all([two, three]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founding_that_is_interrupted_goes_on_with_the_store() {
    let copies = Copies::new(3);
    write_store(&copies, 2, "ann");
    let start = async |id| loop {
        // The node of a dropped start frees its port and its directory in the background.
        match ReplicatedStore::start(growing(&copies, id)).await {
            Err(error) if error.to_string().contains("in use") => tokio::task::yield_now().await,
            started => return started.unwrap(),
        }
    };
    let interrupted = async {
        for evidence in [copies.dir(2).join("peers.json"), copies.dir(1).join("ids/1")] {
            tokio::select! {
                () = wait_until("the founding advances", async || evidence.exists()) => {}
                started = start(2) => return started,
            }
        }
        start(2).await
    };
    let stores: [_; 3] = tokio::join!(start(1), interrupted, start(3)).into();
    for store in &stores {
        assert_eq!(read(&store.allow_stale(Duration::MAX), "login").await.as_deref(), Some("ann"));
    }
    close_all(stores).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_find_no_store_or_different_ones_found_nothing() {
    let copies = Copies::new(2);
    for error in join_all([copies.options(1).shards(1), growing(&copies, 2)].map(refusal)).await {
        assert!(error.to_string().contains("no copy has found a `Store`"), "{error}");
    }
    write_store(&copies, 1, "ann");
    write_store(&copies, 2, "bob");
    for error in join_all([1, 2].map(|id| refusal(growing(&copies, id)))).await {
        assert!(error.to_string().contains("another `Store`"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_began_empty_does_not_ignore_the_store() {
    let copies = Copies::new(1);
    write_store(&copies, 1, "ann");
    close_all(copies.start([1]).await).await;
    let error = refusal(growing(&copies, 1)).await;
    assert!(matches!(error, ClusterError::InvalidOption { option: "grow_from", .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lifetimes_go_on_although_the_clock_of_the_store_was_once_ahead() {
    let copies = Copies::new(3);
    let hour_ms = HOUR.as_millis() as u64;
    let now_ms = SystemClock.unix_ms();
    let clock = Arc::new(ManualClock::at_unix_ms(now_ms + 1_000 * hour_ms));
    let options = Options { clock: clock.clone(), ..Options::default() };
    let store = Store::open(store_dir(&copies, 1), options).unwrap();
    clock.set_unix_ms(now_ms - 2 * hour_ms);
    store.put("ended", "ann", HOUR).unwrap();
    store.put("login", "bob", 3 * HOUR).unwrap();
    store.close().unwrap();

    let stores = start_all([1, 2, 3].map(|id| growing(&copies, id))).await;
    assert_eq!(read(&stores[1], "ended").await, None);
    let login = stores[1].get("login").await.unwrap().unwrap();
    assert_eq!(login.info().expires_at_ms(), Some(now_ms + hour_ms));
    close_all(stores).await;
}
