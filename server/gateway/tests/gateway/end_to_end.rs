//! Messages between devices, through a gateway, a chat and a store in one process.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use crate::in_process::{TestCluster, gateway_config, start_gateway};
use crate::support::login_tokens::{token, write_secret_file};
use crate::test_device::{TestDevice, outgoing};
use switchboard_device::{
    Code, Device, DeviceOptions, Event, Offline, ReceiptState, new_message_id,
};
use switchboard_harness::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_delivered_and_its_receipts_return() {
    let cluster = TestCluster::start().await;
    let mut alice = TestDevice::start("alice", vec![cluster.gateway.tcp_address()]);
    let mut bob = TestDevice::start("bob", vec![cluster.gateway.web_socket_address()]);
    assert_eq!(alice.wait_until_online().await.1, 0);
    alice.wait_for_backlog().await;
    bob.wait_for_backlog().await;

    let id = new_message_id();
    let accepted =
        with_timeout("Accepted", alice.device.send(outgoing(id, "bob", "hello"))).await.unwrap();
    assert!(!accepted.duplicate && accepted.at_ms > 0);
    let message = bob.next_message().await;
    assert_eq!((message.message_id, message.from_user.as_ref()), (id, &b"alice"[..]));
    assert_eq!(message.body.as_ref(), b"hello");

    let receipt = |wanted: ReceiptState| {
        move |event| match event {
            Event::Receipt { message_id, state, by_user, .. } if state == wanted => {
                Some((message_id, by_user))
            }
            _ => None,
        }
    };
    let delivered = alice.wait_for("a delivered receipt", receipt(ReceiptState::Delivered)).await;
    assert_eq!(delivered, (id, bob.user.clone()));
    bob.device.read(&alice.user, vec![id]);
    let read = alice.wait_for("a read receipt", receipt(ReceiptState::Read)).await;
    assert_eq!(read, (id, bob.user.clone()));
    let ids = bob
        .wait_for("ReadAccepted", |event| match event {
            Event::ReadAccepted { ids } => Some(ids),
            _ => None,
        })
        .await;

    assert_eq!(ids, [id]);
    // A message with the same id is not stored again.
    let again =
        with_timeout("Accepted", alice.device.send(outgoing(id, "bob", "hello"))).await.unwrap();
    assert!(again.duplicate);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backlog_is_delivered_first_and_in_order() {
    let cluster = TestCluster::start().await;
    let gateways = vec![cluster.gateway.tcp_address()];
    let alice = TestDevice::start("alice", gateways.clone());
    let mut sends = Vec::new();
    for n in 0..300 {
        let text = n.to_string();
        sends.push(alice.device.send(outgoing(new_message_id(), "bob", &text)));
    }
    for send in sends {
        with_timeout("Accepted", send).await.unwrap();
    }
    let mut bob = TestDevice::start_with("bob", gateways, |options| options.window = 7);
    assert_eq!(bob.wait_until_online().await.1, 300);
    for n in 0..300 {
        let Event::Message(message) = bob.next_event().await else {
            panic!("the backlog is incomplete")
        };
        assert_eq!(message.body, n.to_string());
    }
    assert_eq!(bob.next_event().await, Event::Drained);
    alice.send_text("bob", "live");
    assert_eq!(bob.next_message().await.body.as_ref(), b"live");

    // The mailbox becomes empty. An ack that was lost with the connection is sent again.
    loop {
        bob.device.go_offline(Offline::Goodbye).await;
        bob.device.go_online();
        if bob.wait_until_online().await.1 == 0 {
            break;
        }
        bob.wait_for_backlog().await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_connection_replaces_the_old_one() {
    let cluster = TestCluster::start().await;
    let other = start_gateway(gateway_config(cluster.store_address, "gateway-2")).await;
    let mut first = TestDevice::start("bob", vec![cluster.gateway.tcp_address()]);
    let (first_epoch, _) = first.wait_until_online().await;
    for gateway in [&other, &cluster.gateway, &cluster.gateway] {
        let mut second = TestDevice::start("bob", vec![gateway.tcp_address()]);
        let (second_epoch, _) = second.wait_until_online().await;
        assert!(second_epoch > first_epoch);
        let replaced = first.wait_for("a replaced connection", |event| match event {
            Event::Offline { replaced, .. } => Some(replaced),
            _ => None,
        });
        assert!(replaced.await);
        first = second;
    }
    with_timeout("the shutdown", other.server.shutdown()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_is_lost_repeated_or_reordered_when_connections_break() {
    const MESSAGES: usize = 400;
    let cluster = TestCluster::start().await;
    let gateways = vec![cluster.gateway.tcp_address(), cluster.gateway.web_socket_address()];
    let mut alice = TestDevice::start("alice", gateways.clone());
    let mut bob = TestDevice::start("bob", gateways);
    let ids: Vec<[u8; 16]> =
        (0..MESSAGES).map(|n| alice.send_text("bob", &n.to_string())).collect();
    let mut seen = Vec::new();
    let mut delivered = HashSet::new();
    with_timeout("all messages and receipts", async {
        while seen.len() < MESSAGES || delivered.len() < MESSAGES {
            tokio::select! {
                event = bob.events.recv() => if let Some(Event::Message(message)) = event {
                    seen.push(message.message_id);
                    if seen.len() % 50 == 25 {
                        bob.device.go_offline(Offline::Drop).await;
                        bob.device.go_online();
                    }
                },
                event = alice.events.recv() => {
                    if let Some(Event::Receipt { message_id, .. }) = event {
                        delivered.insert(message_id);
                        if delivered.len() % 90 == 45 {
                            alice.device.go_offline(Offline::Drop).await;
                            alice.device.go_online();
                        }
                    }
                },
            }
        }
    })
    .await;
    assert_eq!(seen, ids);
    assert!(alice.device.stats().connects > 2 && bob.device.stats().connects > 4);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_gets_its_tokens_from_the_application_and_renews_them() {
    let dir = tempfile::tempdir().unwrap();
    let secret = write_secret_file(dir.path());
    let cluster = TestCluster::start_with(|config| config.auth_secret_file = Some(secret)).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let options = DeviceOptions::new("alice", 1, vec![cluster.gateway.tcp_address()]);
    let (device, events) = Device::start_with_tokens(options, move || {
        let call = counted.fetch_add(1, Ordering::Relaxed);
        async move {
            match call {
                0 => Err("the back end is restarting"),
                1 => Ok(token("alice", -200.0, -100.0)),
                // This token expires now. It is accepted only because clocks may differ by a
                // minute, and it is renewed at once.
                2 => Ok(token("alice", -1.0, 0.0)),
                3 => Ok(token("alice", 0.0, 3_600.0)),
                _ => Ok("no token".to_owned()),
            }
        }
    });
    let mut alice = TestDevice { device, events, user: "alice".into() };
    let offline = |event| match event {
        Event::Offline { code, fatal, .. } => Some((code, fatal)),
        _ => None,
    };
    assert_eq!(alice.wait_for("a failed callback", offline).await, (None, false));
    let expired = (Some(Code::ExpiredToken), false);
    assert_eq!(alice.wait_for("an expired token", offline).await, expired);
    alice.wait_until_online().await;
    with_timeout("the renewal", async {
        while calls.load(Ordering::Relaxed) < 4 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let sent = alice.device.send(outgoing(new_message_id(), "bob", "still here"));
    with_timeout("Accepted", sent).await.unwrap();
    assert_eq!(alice.device.stats().connects, 1);

    alice.device.go_offline(Offline::Goodbye).await;
    alice.device.go_online();
    alice.wait_for("the end", offline).await;
    let invalid = (Some(Code::Unauthenticated), true);
    assert_eq!(alice.wait_for("an invalid token", offline).await, invalid);
    cluster.shutdown().await;
}
