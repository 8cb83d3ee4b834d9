//! The messages in the event stream of a gateway.

use switchboard_api::{
    franking::append_commitment,
    v1::{
        self, GatewayEvent, ItemStatus, gateway_event,
        gateway_event_service_client::GatewayEventServiceClient, register_request::Kind,
    },
};
use tonic::{Streaming, transport::Channel};

use crate::harness::{
    LONG_LEASE_MS, TestStore, address, assert_status, config, device, message, start,
    start_configured,
};

async fn watch(
    channel: &Channel,
    (gateway_id, incarnation): (u32, u64),
    accepts_messages: bool,
) -> Streaming<GatewayEvent> {
    let shards = Vec::new();
    let request =
        v1::WatchGatewayEventsRequest { gateway_id, incarnation, shards, accepts_messages };
    let response = GatewayEventServiceClient::new(channel.clone()).watch(request).await;
    let mut events = response.unwrap().into_inner();
    assert_eq!(next_event(&mut events).await.kind(), gateway_event::Kind::Started);
    events
}

async fn next_event(events: &mut Streaming<GatewayEvent>) -> GatewayEvent {
    events.message().await.unwrap().expect("the stream is open")
}

/// Registers a gateway at which a device is connected.
async fn connect(store: &mut TestStore, user: &str, number: u32) -> (u32, u64) {
    let gateway = store.register(&format!("{user}-{number}"), Kind::Gateway).await;
    assert_status(store.claim(gateway, device(user, number), 1).await.status, ItemStatus::Ok);
    gateway
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_has_a_small_message_as_a_fetch_returns_it_if_the_gateway_asks() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = connect(&mut store, "bob", 1).await;
    let mut with_messages = watch(&store.channel, gateway, true).await;
    let mut without_messages = watch(&store.channel, gateway, false).await;

    let mut franked = b"\xffSBE".to_vec();
    append_commitment(&mut franked, &[7; 32]);
    for (id, body) in (0..).zip([&franked[..], &[0; 4_096], &[0; 4_097]]) {
        store.enqueue(message("alice", "bob", id, body)).await;
    }
    let fetched = store.fetch(device("bob", 1)).await.messages;
    assert!(fetched.len() == 3 && !fetched[0].franking_tag.is_empty());
    for stored in fetched {
        let event = next_event(&mut with_messages).await;
        assert_eq!(event.seq, stored.seq);
        assert_eq!(event.message, Some(stored).filter(|it| it.body.len() <= 4_096));
        assert_eq!(
            next_event(&mut without_messages).await,
            GatewayEvent { message: None, ..event }
        );
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_has_no_message_that_the_devices_mailbox_has_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut configured = config(dir.path());
    configured.lease_ms = LONG_LEASE_MS;
    configured.limits.mailbox_messages_max = 10;
    let mut store = start_configured(configured).await.unwrap();
    let with_phone = connect(&mut store, "bob", 1).await;
    let with_laptop = connect(&mut store, "bob", 2).await;
    for id in 0..10 {
        let to = Some(device("bob", 2));
        store.enqueue(v1::enqueue_request::Item { to, ..message("alice", "bob", id, b"") }).await;
    }
    let mut phone_events = watch(&store.channel, with_phone, true).await;
    let mut laptop_events = watch(&store.channel, with_laptop, true).await;

    store.enqueue(message("alice", "bob", 10, b"for both")).await;
    let for_phone = next_event(&mut phone_events).await.message.unwrap();
    assert_eq!((&for_phone.body[..], for_phone.prev_seq), (&b"for both"[..], 0));
    // A stream may begin with events from just before its call.
    let for_laptop = loop {
        let event = next_event(&mut laptop_events).await;
        if event.seq == for_phone.seq {
            break event;
        }
    };
    assert_eq!(for_laptop.message, None);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_stream_omits_messages_skips_no_event_and_holds_up_no_other() {
    /// Their bodies exceed what a stream may hold of messages.
    const MESSAGES: u64 = 4_000;
    const PER_REQUEST: u64 = 500;
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let stalled = connect(&mut store, "bob", 1).await;
    let healthy = connect(&mut store, "carol", 1).await;
    let url = format!("http://{}", address(&store.server, "store-grpc"));
    let own_connection = Channel::from_shared(url).unwrap().connect().await.unwrap();
    let mut unread = watch(&own_connection, stalled, true).await;
    let mut read = watch(&store.channel, healthy, true).await;

    let mut seqs = Vec::new();
    for first in (0..MESSAGES).step_by(PER_REQUEST as usize) {
        let ids = first..first + PER_REQUEST;
        let items = ids.map(|id| message("alice", "bob", id, &[0; 4_096])).collect();
        let response = store.mailboxes.enqueue(v1::EnqueueRequest { items }).await.unwrap();
        seqs.extend(response.into_inner().results.iter().map(|result| result.stored[0].seq));
    }
    store.enqueue(message("alice", "carol", 0, b"hello")).await;
    assert!(next_event(&mut read).await.message.is_some());

    let mut has_message = Vec::new();
    for seq in seqs {
        let event = next_event(&mut unread).await;
        assert_eq!(event.seq, seq);
        has_message.push(event.message.is_some());
    }
    assert!(has_message[0] && has_message.contains(&false));
    store.server.shutdown().await;
}
