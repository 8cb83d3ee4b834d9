//! Tests the chat process with a simulated gateway and a simulated store, and with failures of
//! both.

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    device::v1::{Receipt, receipt::State},
    shard_of,
    v1::{
        GatewayInfo, ItemStatus, RouteRequest, SessionInfo, message::Kind, route_request::Receipts,
    },
};

use crate::fake_store::{
    FakeStore,
    cells::{FAR_SHARD, HOME_SHARD, THIRD_SHARD, user_in},
    silent_node,
};
use crate::gateway::{RouteClient, SimulatedGateway, device, send, send_in_order};
use crate::in_process::{chat_config, start_chat};

/// Registers a gateway at the store, with a session of `user`.
fn register_gateway(store: &FakeStore, gateway: &SimulatedGateway, user: &str) {
    store.shared.change_gateways(|stored| {
        let session = SessionInfo {
            device: device(user),
            gateway_id: 70,
            incarnation: 7,
            connection_id: 5,
            epoch: 6,
            connected_at_ms: 1,
        };
        stored.sessions.insert(Bytes::copy_from_slice(user.as_bytes()), session);
        stored.gateways.push(GatewayInfo {
            gateway_id: 70,
            incarnation: 7,
            name: "gateway-70".into(),
            address: gateway.address.to_string(),
            live: true,
            ..GatewayInfo::default()
        });
    });
}

fn request_with_sends(sends: Vec<switchboard_api::v1::route_request::Send>) -> RouteRequest {
    RouteRequest { sends, ..RouteRequest::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_stored_answered_and_pushed_to_its_recipient() {
    let store = FakeStore::start().await;
    let (chat, address) = start_chat(chat_config(store.shared.address, "chat-1")).await;
    let mut gateway = SimulatedGateway::start().await;
    register_gateway(&store, &gateway, "bob");
    let mut route = RouteClient::open(address).await.unwrap();
    route
        .send(request_with_sends(vec![send(1, "alice", "bob", 1), send(2, "alice", "bob", 2)]))
        .await;
    assert_eq!(route.results().await, [(1, ItemStatus::Ok), (2, ItemStatus::Ok)]);
    let first = gateway.pushes.recv().await.unwrap();
    let second = gateway.pushes.recv().await.unwrap();
    assert_eq!((first.device, first.connection_id, first.epoch), (device("bob"), 5, 6));
    let first = first.message.unwrap();
    let second = second.message.unwrap();
    assert_eq!((first.body.as_ref(), first.prev_seq), (&b"alice:1"[..], 0));
    assert_eq!((second.body.as_ref(), second.prev_seq), (&b"alice:2"[..], first.seq));

    // A duplicate is pushed again. Its `prev_seq` makes the gateway fetch from the mailbox.
    route.send(request_with_sends(vec![send(3, "alice", "bob", 1)])).await;
    assert_eq!(route.results().await, [(3, ItemStatus::Duplicate)]);
    let repeat = gateway.pushes.recv().await.unwrap().message.unwrap();
    assert_eq!((repeat.seq, repeat.prev_seq), (first.seq, first.seq));
    chat.shutdown().await;
    assert!(!store.shared.stored.lock().gateways.iter().any(|g| g.name == "chat-1" && g.live));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_does_not_delay_messages_for_another() {
    let store = FakeStore::start().await;
    let (_silent, silent_address) = silent_node();
    *store.shared.other.lock() = Some(silent_address);
    let (_chat, address) = start_chat(chat_config(store.shared.address, "chat-1")).await;
    let recipient = |odd: u32| {
        let mut names = (0..).map(|n| format!("bob-{n}"));
        names.find(|name| shard_of(name.as_bytes(), 4) % 2 == odd).unwrap()
    };
    let answering = recipient(0);
    let silent = recipient(1);
    let mut route = RouteClient::open(address).await.unwrap();
    // Until the chat process has the shard map, it sends both messages to one node.
    for n in 0.. {
        let to = [send(2 * n, "alice", &answering, n), send(2 * n + 1, "carol", &silent, n)];
        route.send(request_with_sends(to.into())).await;
        let results = route.results().await;
        assert!(results.iter().all(|(_, status)| *status == ItemStatus::Ok), "{results:?}");
        if results == [(2 * n, ItemStatus::Ok)] {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipts_are_merged_and_answered_when_they_are_durable() {
    let store = FakeStore::start().await;
    let (_chat, address) = start_chat(chat_config(store.shared.address, "chat-1")).await;
    let mut route = RouteClient::open(address).await.unwrap();
    let receipts = |id, state: State, messages: std::ops::Range<u8>| Receipts {
        id,
        by: device("bob"),
        to: device("alice"),
        state: state.into(),
        message_ids: messages.map(|m| Bytes::from(vec![m; 16])).collect(),
        at_ms: 44,
    };
    let request = RouteRequest {
        receipts: vec![receipts(1, State::Delivered, 0..3), receipts(2, State::Read, 1..3)],
        ..RouteRequest::default()
    };
    route.send(request).await;
    let mut results = Vec::new();
    while results.len() < 2 {
        results.extend(route.results().await);
    }
    results.sort_by_key(|(id, _)| *id);
    assert_eq!(results, [(1, ItemStatus::Ok), (2, ItemStatus::Ok)]);
    let stored = store.shared.stored.lock();
    let mailbox = &stored.mailboxes[&b"alice"[..]];
    let mut read = Vec::new();
    for message in mailbox {
        assert_eq!((message.kind(), message.from.clone()), (Kind::Receipt, device("bob")));
        let receipt = Receipt::decode(message.body.clone()).unwrap();
        assert_eq!((receipt.by_user.as_ref(), receipt.by_device, receipt.seq), (&b"bob"[..], 1, 0));
        if receipt.state() == State::Read {
            read.push(receipt.message_id[0]);
        }
    }
    read.sort_unstable();
    assert_eq!(read, [1, 2]);
    // Only the higher state is stored for messages 1 and 2, because both arrived in one request.
    assert_eq!(mailbox.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_items_are_refused_one_by_one() {
    let store = FakeStore::start().await;
    let (_chat, address) = start_chat(chat_config(store.shared.address, "chat-1")).await;
    let mut route = RouteClient::open(address).await.unwrap();
    let mut short_id = send(1, "alice", "bob", 1);
    short_id.message_id.truncate(15);
    let mut large = send(2, "alice", "bob", 2);
    large.body = Bytes::from(vec![0; 65_537]);
    let no_user = send(3, "alice", "", 3);
    let good = send(4, "alice", "bob", 4);
    let receipts = vec![Receipts { id: 5, ..Receipts::default() }];
    let sends = vec![short_id, large, no_user, good];
    route.send(RouteRequest { sends, receipts, ..RouteRequest::default() }).await;
    let mut results = Vec::new();
    while results.len() < 5 {
        results.extend(route.results().await);
    }
    results.sort_by_key(|(id, _)| *id);
    let statuses: Vec<_> = results.into_iter().map(|(_, status)| status).collect();
    use ItemStatus::{Invalid, Ok, TooLarge};
    assert_eq!(statuses, [Invalid, TooLarge, Invalid, Ok, Invalid]);
    assert_eq!(store.bodies("bob").len(), 1);

    let many = (0..1_025).map(|n| send(n, "alice", "bob", n)).collect();
    route.send(request_with_sends(many)).await;
    let refused = route.responses.message().await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_is_lost_or_reordered_when_the_store_is_killed() {
    const SENDERS: usize = 6;
    const COUNT: u64 = 300;
    let mut store = FakeStore::start().await;
    let (chat, address) = start_chat(chat_config(store.shared.address, "chat-1")).await;
    let senders: Vec<_> = (0..SENDERS)
        .map(|n| {
            tokio::spawn(send_in_order(address, format!("sender-{n}"), "bob".into(), COUNT, 8 + n))
        })
        .collect();
    for _ in 0..6 {
        store.fall_silent_after(SENDERS * COUNT as usize / 8);
        store.wait_until_silent().await;
        store.kill();
        store.restart();
    }
    for sender in senders {
        sender.await.unwrap();
    }
    let bodies = store.bodies("bob");
    assert_eq!(bodies.len(), SENDERS * COUNT as usize);
    for n in 0..SENDERS {
        let prefix = format!("sender-{n}:");
        let of_sender = bodies.iter().filter(|body| body.starts_with(prefix.as_bytes()));
        let expected: Vec<_> = (0..COUNT).map(|n| Bytes::from(format!("{prefix}{n}"))).collect();
        assert!(of_sender.eq(expected.iter()));
    }
    assert!(
        store.shared.stored.lock().duplicates > 0,
        "no message was in flight when the store was killed"
    );
    chat.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_gateway_delays_no_answers_and_gets_pushes_after_its_restart() {
    let store = FakeStore::start().await;
    let (_chat, address) = start_chat(chat_config(store.shared.address, "chat-1")).await;
    let mut gateway = SimulatedGateway::start().await;
    register_gateway(&store, &gateway, "bob");
    let mut route = RouteClient::open(address).await.unwrap();
    route.send(request_with_sends(vec![send(1, "alice", "bob", 1)])).await;
    assert_eq!(route.results().await, [(1, ItemStatus::Ok)]);
    gateway.pushes.recv().await.unwrap();
    gateway.kill();
    for n in 2..50 {
        route.send(request_with_sends(vec![send(n, "alice", "bob", n)])).await;
        assert_eq!(route.results().await, [(n, ItemStatus::Ok)]);
    }
    gateway.restart();
    // The pushes that waited for the gateway arrive before new pushes. Each push arrives once.
    route.send(request_with_sends(vec![send(50, "alice", "bob", 50)])).await;
    let mut last = 0;
    loop {
        let message = gateway.pushes.recv().await.unwrap().message.unwrap();
        assert!(message.seq > last);
        last = message.seq;
        if message.body == "alice:50" {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_answers_requests_in_flight() {
    let store = FakeStore::start().await;
    let (chat, address) = start_chat(chat_config(store.shared.address, "chat-1")).await;
    let mut route = RouteClient::open(address).await.unwrap();
    for n in 0..20 {
        route.send(request_with_sends(vec![send(n, "alice", "bob", n)])).await;
    }
    let mut answered = route.results().await.len();
    let shutdown = tokio::spawn(chat.shutdown());
    while let Ok(Some(response)) = route.responses.message().await {
        assert!(response.results.iter().all(|result| result.status() == ItemStatus::Ok));
        answered += response.results.len();
    }
    drop(route);
    shutdown.await.unwrap();
    // Every stored message was answered. The gateway sends unread requests again.
    assert_eq!(store.bodies("bob").len(), answered);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cell_that_hangs_uses_up_only_its_own_concurrency_limit() {
    let store = FakeStore::start().await;
    store.shared.cells.add_with_far_hanging();
    let (chat, address) = start_chat(chat_config(store.shared.address, "chat-1")).await;
    let mut stuck = RouteClient::open(address).await.unwrap();
    let far = user_in(FAR_SHARD, 0);
    for request in 0..12 {
        let ids = request * 512..(request + 1) * 512;
        let from = format!("sender-{request}");
        stuck.send(request_with_sends(ids.map(|n| send(n, &from, &far, n)).collect())).await;
    }
    // The chat refuses this item itself, so its answer shows that the others were read.
    stuck.send(request_with_sends(vec![send(u64::MAX, "", &far, 0)])).await;
    let response = stuck.responses.message().await.unwrap().unwrap();
    assert_eq!((response.results.len(), response.results[0].id), (1, u64::MAX));
    for (n, shard) in [(1, HOME_SHARD), (2, THIRD_SHARD)] {
        let mut route = RouteClient::open(address).await.unwrap();
        route.send(request_with_sends(vec![send(n, "alice", &user_in(shard, 0), n)])).await;
        let response = route.responses.message().await.unwrap().unwrap();
        assert_eq!(response.results[0].status(), ItemStatus::Ok);
        assert_eq!(response.in_flight_max, 1_024, "the stream has the whole window of its cell");
    }
    store.shared.cells.heal();
    chat.shutdown().await;
}
