//! A backlog of messages fills the memory of its nodes, and drains.

use switchboard_api::{
    reasons,
    v1::{self, ItemStatus, claim_request, message::Kind, register_request::Kind::Gateway},
};
use switchboard_harness::RespClient;
use switchboard_store::StoreConfig;
use tonic::Code;

use crate::{
    cluster::{TestStores, send},
    harness::{TestStore, assert_error, config, device, member_config, message},
    http_api::create_back_end,
    memory::Container,
    retries::{is_temporary, wait_until},
};

/// The default limit in a container of 10 MiB.
const LIMIT: u64 = (5 << 20) / 100 * 66;
const BATCH: u64 = 250;

fn recipient(number: u64) -> String {
    format!("user-{number:059}")
}

fn stored_bytes(store: &TestStore) -> u64 {
    store.server.admin().statuses.status().shards.iter().map(|shard| shard.memory_bytes).sum()
}

/// Sends a message to one new user after the other, until one is refused. Returns that user's number.
async fn fill(store: &mut TestStore) -> u64 {
    let mut first = 0;
    loop {
        assert!(first < LIMIT / 100, "{first} messages were accepted");
        let items = (first..first + BATCH).map(|n| message("shop", &recipient(n), n, b"shipped"));
        let results =
            match store.mailboxes.enqueue(v1::EnqueueRequest { items: items.collect() }).await {
                Ok(response) => response.into_inner().results,
                Err(error) if is_temporary(&error) && error.code() != Code::ResourceExhausted => {
                    continue;
                }
                Err(error) => {
                    assert_error(&error, Code::ResourceExhausted, reasons::MEMORY_FULL, true);
                    return first;
                }
            };
        let is_stored = |status| matches!(status, ItemStatus::Ok | ItemStatus::Duplicate);
        if results.iter().all(|result| is_stored(result.status())) {
            first += BATCH;
        } else if let Some(refused) = results.iter().position(|result| result.is_memory_full) {
            return first + refused as u64;
        }
    }
}

async fn purge_by_acks(store: &mut TestStore, users: std::ops::Range<u64>) {
    let ack = |number| v1::ack_request::Item {
        device: Some(device(&recipient(number), 1)),
        up_to_seq: u64::MAX,
        ..Default::default()
    };
    for users in Vec::from_iter(users).chunks(BATCH as usize) {
        let items = users.iter().copied().map(ack).collect();
        let request = v1::AckRequest { items, ..Default::default() };
        wait_until("the acks", async || {
            let acked = store.mailboxes.ack(request.clone()).await;
            acked
                .is_ok_and(|it| it.get_ref().results.iter().all(|it| it.status() == ItemStatus::Ok))
        })
        .await;
    }
}

/// Sends a receipt to this device of 500 users. Returns the status of the first, or that of the call.
async fn send_receipts(store: &mut TestStore, first: u64, to: u32) -> Result<ItemStatus, Code> {
    let receipt = |n| v1::enqueue_request::Item {
        kind: Kind::Receipt.into(),
        to: Some(device(&format!("sender-{n}"), to)),
        ..message("reader", "", n, b"")
    };
    let request = v1::EnqueueRequest { items: (first..first + 500).map(receipt).collect() };
    let response = store.mailboxes.enqueue(request).await;
    // This also renews the shares.
    assert!(refuses(store));
    response.map(|it| it.get_ref().results[0].status()).map_err(|error| error.code())
}

fn refuses(store: &TestStore) -> bool {
    store.server.node().values.refuses_for_memory()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_refused_before_the_memory_is_gone_and_nothing_blocks_its_drain() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(10);
    let config = StoreConfig { shards: 1, lease_ms: 3_600_000, ..config(dir.path()) };
    let mut store = container.start(config).await;
    let gateway = store.register("gateway", Gateway).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    let accepted = fill(&mut store).await;
    assert!((LIMIT..LIMIT * 9 / 8).contains(&stored_bytes(&store)), "{}", stored_bytes(&store));
    assert!(refuses(&store));

    let refusal =
        shop.expect_refusal("POST", "/v1/messages", r#"{"to": "bob", "text": "hi"}"#).await;
    assert_eq!(refusal, (429, reasons::MEMORY_FULL.to_owned()));
    let mut redis = RespClient::connect(&store).await;
    redis.expect("SET session x => -OOM").await;

    let receipt =
        v1::enqueue_request::Item { kind: Kind::Receipt.into(), ..message("a", "shop", 0, b"") };
    let items =
        vec![message("shop", "bob", 0, b""), receipt, message("shop", &recipient(0), 0, b"")];
    let results =
        store.mailboxes.enqueue(v1::EnqueueRequest { items }).await.unwrap().into_inner().results;
    let answers = Vec::from_iter(results.iter().map(|it| (it.status(), it.is_memory_full)));
    assert_eq!(
        answers,
        [(ItemStatus::Overloaded, true), (ItemStatus::Ok, false), (ItemStatus::Duplicate, false)]
    );

    let login = |user: &str| claim_request::Item {
        device: Some(device(user, 1)),
        connection_id: 1,
        ..Default::default()
    };
    let items = vec![login("bob"), login(&recipient(0))];
    let request = v1::ClaimRequest { items, gateway_id: gateway.0, incarnation: gateway.1 };
    let results = store.sessions.claim(request).await.unwrap().into_inner().results;
    let answers = Vec::from_iter(results.iter().map(|it| (it.status(), it.is_memory_full)));
    assert_eq!(answers, [(ItemStatus::Overloaded, true), (ItemStatus::Ok, false)]);
    assert_eq!(store.fetch(device(&recipient(0), 1)).await.messages.len(), 1);

    purge_by_acks(&mut store, 0..accepted / 8).await;
    assert!(!refuses(&store));
    redis.expect("SET session x => OK").await;
    send(&mut store, "bob", 0).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_far_beyond_the_limit_starts_and_drains_with_receipts() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(10);
    let config = StoreConfig { shards: 1, lease_ms: 3_600_000, ..config(dir.path()) };
    let mut store = container.start(config.clone()).await;
    let accepted = fill(&mut store).await;
    store.server.shutdown().await;

    container.resize(5);
    let mut store = container.start(config).await;
    let gateway = store.register("gateway", Gateway).await;
    let claimed = store.claim(gateway, device(&recipient(1), 1), 1).await;
    assert_eq!((claimed.status(), claimed.backlog), (ItemStatus::Ok, 1));
    assert!(refuses(&store));

    // A receipt for all devices is a read receipt, which can wait.
    assert_eq!(send_receipts(&mut store, 0, 0).await, Ok(ItemStatus::Ok));
    assert_eq!(send_receipts(&mut store, 500, 0).await, Err(Code::ResourceExhausted));
    for first in [500, 1_000] {
        assert_eq!(send_receipts(&mut store, first, 1).await, Ok(ItemStatus::Ok));
    }
    let revocation = v1::RevokeRequest { devices: vec![device("eve", 1)], ..Default::default() };
    let mut users = v1::user_service_client::UserServiceClient::new(store.channel.clone());
    let revoked = users.revoke(revocation).await.unwrap();
    assert_eq!(revoked.get_ref().results[0].status(), ItemStatus::Ok);
    purge_by_acks(&mut store, 0..accepted).await;
    send(&mut store, "bob", 0).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_has_to_fit_the_smallest_node_also_while_that_is_down() {
    let containers = [1_000, 2_000, 10].map(Container::with_mib);
    let mut nodes = TestStores::default();
    for (node_id, container) in (1..).zip(&containers) {
        let dir = tempfile::tempdir().unwrap();
        nodes.push(container.start(member_config(dir.path(), node_id)).await, dir);
    }
    let init = nodes.init_request();
    nodes.stores[0].cluster.init_cluster(init).await.unwrap();
    for store in &nodes.stores {
        store.server.ready().await;
        let values = &store.server.node().values;
        wait_until("the limit", async || values.memory_bytes_max() <= LIMIT).await;
    }
    nodes.stores.pop().unwrap().server.shutdown().await;
    fill(&mut nodes.stores[0]).await;
    let stored = stored_bytes(&nodes.stores[0]);
    assert!((LIMIT * 7 / 8..LIMIT * 9 / 8).contains(&stored), "{stored}");
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_process_stops_a_backlog_that_is_within_its_limit() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(10);
    let mut config = StoreConfig { shards: 1, ..config(dir.path()) };
    config.limits.value_memory_bytes_max = 1 << 30;
    container.set_resident_kib(9_500);
    let mut store = container.start(config).await;
    send(&mut store, "bob", 0).await;
    for first in (0..7_000).step_by(1_000) {
        let items =
            (first..first + 1_000).map(|n| message("shop", &recipient(n), n, b"")).collect();
        // The last ones may be refused already.
        let _ = store.mailboxes.enqueue(v1::EnqueueRequest { items }).await;
    }
    wait_until("a refusal", async || refuses(&store)).await;
    let request = v1::EnqueueRequest { items: vec![message("shop", "ann", 0, b"")] };
    let error = store.mailboxes.enqueue(request).await.unwrap_err();
    assert_error(&error, Code::ResourceExhausted, reasons::MEMORY_FULL, true);
    container.set_resident_kib(4_000);
    wait_until("room", async || !refuses(&store)).await;
    send(&mut store, "ann", 0).await;
    store.server.shutdown().await;
}
