//! Tests the chat process with a store, also while the store restarts.

use bytes::Bytes;
use switchboard_api::v1::{
    FetchRequest, ItemStatus, Message, RouteRequest, claim_request, register_request::Kind,
};
use switchboard_harness::free_address;
use switchboard_sdk::{Client, ClientOptions, Lease, Load, Registration};
use switchboard_store::StoreConfig;

use crate::gateway::{RouteClient, SimulatedGateway, device, item_from_user, send, send_in_order};
use crate::in_process::{chat_config, single_store_config, start_chat, start_store};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_pushed_to_the_gateway_of_its_recipient() {
    let data = tempfile::tempdir().unwrap();
    let (store, store_address) = start_store(single_store_config(data.path(), 4)).await;
    let (chat, chat_address) = start_chat(chat_config(store_address, "chat-1")).await;
    let client = Client::connect(&[store_address.to_string()], ClientOptions::default()).unwrap();
    let mut gateway = SimulatedGateway::start().await;
    let address = gateway.address.to_string();
    let registration =
        Registration::start(client.clone(), "gateway-1", &address, Kind::Gateway, Load::default)
            .unwrap();
    let lease = *registration.lease().wait_for(Lease::is_held).await.unwrap();
    let claim =
        claim_request::Item { device: device("bob"), connection_id: 5, ..Default::default() };
    let claimed = client.claim(lease.gateway_id, lease.incarnation, vec![claim]).await.unwrap();
    assert_eq!(claimed[0].status(), ItemStatus::Ok);

    let mut route = RouteClient::open(chat_address).await.unwrap();
    let sends = vec![send(1, "alice", "bob", 1), send(2, "alice", "bob", 2)];
    route.send(RouteRequest { sends, ..RouteRequest::default() }).await;
    assert_eq!(route.results().await, [(1, ItemStatus::Ok), (2, ItemStatus::Ok)]);
    let first = gateway.pushes.recv().await.unwrap();
    assert_eq!((first.connection_id, first.epoch), (5, claimed[0].epoch));
    let first = first.message.unwrap();
    assert_eq!((first.body.as_ref(), first.prev_seq), (&b"alice:1"[..], 0));
    let second = gateway.pushes.recv().await.unwrap().message.unwrap();
    assert_eq!((second.body.as_ref(), second.prev_seq), (&b"alice:2"[..], first.seq));
    assert!(second.seq > first.seq);

    // A gateway of the user's own enqueues without a chat. The push then makes the gateway fetch.
    let stored = client.enqueue(vec![item_from_user("bob")]).await.unwrap()[0].stored[0].seq;
    let third = gateway.pushes.recv().await.unwrap().message.unwrap();
    assert_eq!((third.seq, third.prev_seq), (stored, stored));

    drop(route);
    registration.deregister().await;
    chat.shutdown().await;
    store.shutdown().await;
}

/// Returns all messages in the mailbox of a user.
async fn fetch_mailbox(client: &Client, user: &str) -> Vec<Message> {
    let mut messages: Vec<Message> = Vec::new();
    loop {
        let after_seq = messages.last().map_or(0, |message| message.seq);
        let device = device(user);
        let request = FetchRequest { device, after_seq, messages_max: 1_024, ..Default::default() };
        let page = client.fetch(request).await.unwrap();
        messages.extend(page.messages);
        if !page.more {
            return messages;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_is_lost_or_reordered_while_the_store_restarts() {
    const SENDERS: usize = 4;
    const COUNT: u64 = 400;
    let data = tempfile::tempdir().unwrap();
    let config = StoreConfig { listen: free_address(), ..single_store_config(data.path(), 4) };
    let (mut running, address) = start_store(config.clone()).await;
    let (chat, chat_address) = start_chat(chat_config(address, "chat-1")).await;
    let client = Client::connect(&[address.to_string()], ClientOptions::default()).unwrap();
    let senders: Vec<_> = (0..SENDERS)
        .map(|n| {
            let from = format!("sender-{n}");
            let to = format!("user-{}", n % 2);
            tokio::spawn(send_in_order(chat_address, from, to, COUNT, 4))
        })
        .collect();
    for restart in 1..4 {
        // Restarts the store while messages are in flight.
        while fetch_mailbox(&client, "user-0").await.len() < restart * 100 {}
        running.shutdown().await;
        (running, _) = start_store(config.clone()).await;
    }
    for sender in senders {
        sender.await.unwrap();
    }
    for user in 0..2 {
        let messages = fetch_mailbox(&client, &format!("user-{user}")).await;
        assert_eq!(messages.len(), SENDERS / 2 * COUNT as usize);
        for n in (0..SENDERS).filter(|n| n % 2 == user) {
            let prefix = format!("sender-{n}:");
            let of_sender = messages
                .iter()
                .map(|message| &message.body)
                .filter(|body| body.starts_with(prefix.as_bytes()));
            let expected: Vec<_> =
                (0..COUNT).map(|n| Bytes::from(format!("{prefix}{n}"))).collect();
            assert!(of_sender.eq(expected.iter()), "{prefix}");
        }
    }
    chat.shutdown().await;
    running.shutdown().await;
}
