//! Tests wake-ups with a store and a webhook.

use std::{io::Write as _, net::SocketAddr, time::Duration};

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use axum::http::StatusCode;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use switchboard_api::v1::{
    AccessEntry, ChangeAccessRequest, ItemStatus, Read, RouteRequest, change_access_request,
    claim_request, register_request::Kind, release_request, stat_request,
};
use switchboard_chat::{ApnsConfig, ChatConfig, EventsConfig, PushConfig};
use switchboard_device::{DeviceOptions, Offline, Outgoing};
use switchboard_gateway::GatewayConfig;
use switchboard_harness::ANY_PORT;
use switchboard_sdk::{Client, ClientOptions, Lease, Load, Registration};
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::gateway::{RouteClient, device, item_from_user, send};
use crate::in_process::{
    TestGateway, chat_config, gateway_config, single_store_config, start_chat, start_store,
};
use crate::receiver::{WebhookAnswer, WebhookReceiver, WebhookRequest, push_service::PushService};
use crate::test_device::{TestDevice, outgoing};

const SECRET: &str = "a secret of more than thirty-two bytes";

struct ClusterWithWebhook {
    store: switchboard_store::StoreServer,
    chat: switchboard_chat::ChatServer,
    client: Client,
    store_address: SocketAddr,
    _data: TempDir,
}

impl ClusterWithWebhook {
    /// Starts a cluster that wakes up each device at most once an hour, through `webhook`.
    async fn start(webhook: String) -> Self {
        let push = PushConfig { interval_ms: 3_600_000, ..PushConfig::default() };
        Self::start_with(webhook, push).await
    }

    async fn start_with(webhook: String, push: PushConfig) -> Self {
        Self::start_with_events(webhook, push, None).await
    }

    /// Like [`Self::start_with`], but with a webhook for events.
    async fn start_with_events(webhook: String, push: PushConfig, events: Option<String>) -> Self {
        let data = tempfile::tempdir().unwrap();
        let secret = data.path().join("secret");
        std::fs::write(&secret, SECRET).unwrap();
        let (store, store_address) =
            start_store(single_store_config(&data.path().join("store"), 1)).await;
        let config = ChatConfig {
            push: PushConfig {
                webhook: Some(webhook),
                webhook_secret_file: Some(secret.clone()),
                attempts_max: 20,
                backoff_ms: 5,
                backoff_max_ms: 2_000,
                ..push
            },
            events: EventsConfig {
                webhook_secret_file: events.is_some().then_some(secret),
                webhook: events,
            },
            ..chat_config(store_address, "chat-1")
        };
        let (chat, _) = start_chat(config).await;
        let client =
            Client::connect(&[store_address.to_string()], ClientOptions::default()).unwrap();
        Self { store, chat, client, store_address, _data: data }
    }

    fn chat_address(&self) -> SocketAddr {
        self.chat.addresses()[0].1
    }

    /// Connects users with a push token for the webhook, and disconnects them again.
    async fn register_offline_users(&self, users: &[&str]) {
        let tokens: Vec<String> = users.iter().map(|user| format!("apns:{user}")).collect();
        self.register_offline_users_with(users, &tokens).await;
    }

    /// Connects users with these push tokens, and disconnects them again.
    async fn register_offline_users_with(&self, users: &[&str], tokens: &[String]) {
        let registration = Registration::start(
            self.client.clone(),
            "gateway-1",
            &ANY_PORT.to_string(),
            Kind::Gateway,
            Load::default,
        )
        .unwrap();
        let lease = *registration.lease().wait_for(Lease::is_held).await.unwrap();
        let claim = |(user, push_token): (&&str, &String)| claim_request::Item {
            device: device(user),
            connection_id: 5,
            push_token: push_token.clone(),
            ..claim_request::Item::default()
        };
        let claims = users.iter().zip(tokens).map(claim).collect();
        let claimed = self.client.claim(lease.gateway_id, lease.incarnation, claims).await.unwrap();
        let release = |(user, claimed): (&&str, &switchboard_api::v1::claim_response::Result)| {
            release_request::Item { device: device(user), epoch: claimed.epoch }
        };
        let releases = users.iter().zip(&claimed).map(release).collect();
        for released in self.client.release(releases).await.unwrap() {
            assert_eq!(released.status(), ItemStatus::Ok);
        }
        registration.deregister().await;
    }

    async fn query_push_token(&self, user: &str) -> String {
        let item = stat_request::Item { device: device(user), with_push_token: true };
        self.client.stat(vec![item]).await.unwrap().remove(0).push_token
    }

    async fn start_gateway(&self) -> TestGateway {
        let config = GatewayConfig {
            listen_ws: None,
            reconcile_ms: GatewayConfig::default().reconcile_ms,
            ..gateway_config(self.store_address, "gateway-1")
        };
        let server = switchboard_gateway::start(config).await.unwrap();
        server.ready().await;
        TestGateway { server }
    }

    async fn shut_down(self) {
        self.chat.shutdown().await;
        self.store.shutdown().await;
    }
}

async fn send_messages(route: &mut RouteClient, to: &str, numbers: std::ops::Range<u64>) {
    for n in numbers {
        let sends = vec![send(n, "alice", to, n)];
        route.send(RouteRequest { sends, ..RouteRequest::default() }).await;
        assert_eq!(route.results().await, [(n, ItemStatus::Ok)]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_and_slow_requests_are_retried_with_new_signatures() {
    let mut receiver = WebhookReceiver::start().await;
    receiver.add_answers([
        WebhookAnswer::Status(500),
        WebhookAnswer::Status(503),
        WebhookAnswer::Delay(Duration::from_secs(3600)),
        WebhookAnswer::Status(429),
    ]);
    let push = PushConfig { interval_ms: 3_600_000, timeout_ms: 3_000, ..PushConfig::default() };
    let cluster = ClusterWithWebhook::start_with(receiver.url(), push).await;
    cluster.register_offline_users(&["bob"]).await;
    let mut route = RouteClient::open(cluster.chat_address()).await.unwrap();
    send_messages(&mut route, "bob", 1..2).await;
    let first = receiver.next().await;
    let body = first.json();
    assert_eq!(body["wake_ups"][0]["user"], "bob");
    assert_eq!(body["wake_ups"][0]["push_token"], "apns:bob");
    assert_eq!(body["wake_ups"][0]["messages"], 1);
    for _ in 0..4 {
        let again = receiver.next().await;
        assert_eq!(again.body, first.body, "retries have the same id");
        let time: u64 = again.header("switchboard-timestamp").parse().unwrap();
        assert!(time >= first.header("switchboard-timestamp").parse().unwrap());
        let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, SECRET.as_bytes());
        let signed = [format!("{time}.").as_bytes(), &again.body].concat();
        let tag = aws_lc_rs::hmac::sign(&key, &signed);
        let hex: String = tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(again.header("switchboard-signature"), format!("v1={hex}"));
        let id = again.header("webhook-id");
        assert_eq!(id, body["id"]);
        assert_eq!(again.header("webhook-timestamp"), time.to_string());
        let signed = [format!("{id}.{time}.").as_bytes(), &again.body].concat();
        let signature = STANDARD.encode(aws_lc_rs::hmac::sign(&key, &signed));
        assert_eq!(again.header("webhook-signature"), format!("v1,{signature}"));
    }
    cluster.shut_down().await;
    assert!(receiver.is_quiet(), "an accepted request was repeated");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_from_a_gateway_of_the_users_own_wakes_a_phone() {
    let mut receiver = WebhookReceiver::start().await;
    let cluster = ClusterWithWebhook::start(receiver.url()).await;
    cluster.register_offline_users(&["bob"]).await;
    cluster.client.enqueue(vec![item_from_user("bob")]).await.unwrap();
    assert_eq!(receiver.next().await.json()["wake_ups"][0]["push_token"], "apns:bob");
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_that_starts_later_gets_earlier_wake_ups() {
    let unused_address = switchboard_harness::free_address();
    let cluster = ClusterWithWebhook::start(format!("http://{unused_address}/wake")).await;
    cluster.register_offline_users(&["bob", "carol"]).await;
    let mut route = RouteClient::open(cluster.chat_address()).await.unwrap();
    send_messages(&mut route, "bob", 1..2).await;
    send_messages(&mut route, "carol", 2..3).await;
    let mut receiver = WebhookReceiver::start_at(unused_address).await;
    let mut users = Vec::new();
    while users.len() < 2 {
        for wake_up in receiver.next().await.json()["wake_ups"].as_array().unwrap() {
            users.push(wake_up["user"].as_str().unwrap().to_owned());
        }
    }
    users.sort();
    assert_eq!(users, ["bob", "carol"]);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_is_final_and_a_shutdown_sends_pending_wake_ups() {
    let mut receiver = WebhookReceiver::start().await;
    receiver.add_answers([WebhookAnswer::Status(400)]);
    let cluster = ClusterWithWebhook::start(receiver.url()).await;
    cluster.register_offline_users(&["bob"]).await;
    let mut route = RouteClient::open(cluster.chat_address()).await.unwrap();
    send_messages(&mut route, "bob", 1..2).await;
    assert_eq!(receiver.next().await.json()["wake_ups"][0]["messages"], 1);
    send_messages(&mut route, "bob", 2..4).await;
    // The shutdown cuts the one-hour interval between wake-ups short.
    drop(route);
    cluster.shut_down().await;
    let last = receiver.next().await.json();
    assert_eq!(last["wake_ups"].as_array().unwrap().len(), 1);
    assert_eq!(last["wake_ups"][0]["messages"], 3);
    assert!(receiver.is_quiet());
}

fn message_to_bob(n: u32) -> Outgoing {
    outgoing(switchboard_device::new_message_id(), "bob", &n.to_string())
}

/// Starts a device that has a push token, and acknowledges no message by itself.
fn start_device(user: &str, gateway: &TestGateway) -> TestDevice {
    TestDevice::from_options(DeviceOptions {
        push_token: format!("apns:{user}"),
        manual_ack: true,
        ..DeviceOptions::new(user.to_owned(), 1, vec![gateway.tcp_address()])
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_a_lost_connection_did_not_deliver_wakes_the_device_up() {
    let mut receiver = WebhookReceiver::start().await;
    let push = PushConfig { interval_ms: 100, ..PushConfig::default() };
    let cluster = ClusterWithWebhook::start_with(receiver.url(), push).await;
    let gateway = cluster.start_gateway().await;
    let alice = start_device("alice", &gateway);
    let mut bob = start_device("bob", &gateway);
    bob.wait_until_online().await;
    alice.device.send(message_to_bob(1)).await.unwrap();
    bob.next_message().await;
    assert!(receiver.is_quiet(), "the connection is alive");
    // The phone kills the app before the app has stored the message.
    bob.device.go_offline(Offline::Drop).await;
    assert_eq!(receiver.next().await.json()["wake_ups"][0]["user"], "bob");

    // The user signs out. From now on, waiting messages do not wake up the device.
    bob.device.set_push_token("").await;
    bob.device.go_online();
    bob.wait_until_online().await;
    bob.device.go_offline(Offline::Goodbye).await;
    assert_eq!(cluster.query_push_token("bob").await, "");
    while receiver.requests.try_recv().is_ok() {}
    alice.device.send(message_to_bob(2)).await.unwrap();
    alice.device.shutdown().await;
    gateway.server.shutdown().await;
    cluster.shut_down().await;
    assert!(receiver.is_quiet(), "a device was woken up after it had removed its push token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_muted_sender_wakes_no_device_that_is_away_or_loses_its_connection() {
    let mut receiver = WebhookReceiver::start().await;
    let cluster = ClusterWithWebhook::start(receiver.url()).await;
    cluster.register_offline_users(&["bob", "carol"]).await;
    let mute = change_access_request::Item {
        user: "bob".into(),
        entries: vec![AccessEntry { user: "alice".into(), muted: Some(true), ..<_>::default() }],
        is_from_device: true,
        ..<_>::default()
    };
    let request = ChangeAccessRequest { items: vec![mute], ..Default::default() };
    assert_eq!(cluster.client.change_access(request).await.unwrap()[0].status(), ItemStatus::Ok);
    let mut route = RouteClient::open(cluster.chat_address()).await.unwrap();
    send_messages(&mut route, "bob", 1..2).await;
    send_messages(&mut route, "carol", 2..3).await;
    let woken = receiver.next().await.json()["wake_ups"].clone();
    assert_eq!((woken.as_array().unwrap().len(), &woken[0]["user"]), (1, &"carol".into()));

    let gateway = cluster.start_gateway().await;
    let mut bob = start_device("bob", &gateway);
    bob.next_message().await;
    send_messages(&mut route, "bob", 3..4).await;
    bob.next_message().await;
    bob.device.go_offline(Offline::Drop).await;
    gateway.server.shutdown().await;
    // A shutdown sends all wake-ups that are scheduled.
    cluster.shut_down().await;
    assert!(receiver.is_quiet());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_push_service_gets_a_wake_up_again_and_an_unknown_subscription_is_forgotten() {
    let mut service = PushService::start().await;
    let key = PrivateKey::generate(&ECDH_P256).unwrap();
    let files = [
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(),
        service.certificate_pem.clone(),
    ]
    .map(|pem| {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(pem.as_bytes()).unwrap();
        file
    });
    let push = PushConfig {
        vapid_key_file: Some(files[0].path().to_owned()),
        vapid_subject: "mailto:ops@example.org".to_owned(),
        web_push_hosts: vec![service.host.clone()],
        ca_file: Some(files[1].path().to_owned()),
        ..PushConfig::default()
    };
    let webhook = WebhookReceiver::start().await;
    let cluster = ClusterWithWebhook::start_with(webhook.url(), push).await;
    // The token is as long as the longest subscriptions of browsers.
    let token = service.subscription(&"b".repeat(500), &key, [7; 16]);
    cluster.register_offline_users_with(&["bob"], std::slice::from_ref(&token)).await;
    assert_eq!(cluster.query_push_token("bob").await, token);
    let busy = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE];
    service.answers.lock().extend(busy.into_iter().chain([StatusCode::GONE]));
    let mut route = RouteClient::open(cluster.chat_address()).await.unwrap();
    send_messages(&mut route, "bob", 1..2).await;
    for _ in 0..3 {
        service.next().await;
    }
    while !cluster.query_push_token("bob").await.is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    drop(route);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offline_device_gets_one_wake_up_and_then_its_messages() {
    let mut receiver = WebhookReceiver::start().await;
    let cluster = ClusterWithWebhook::start(receiver.url()).await;
    let gateway = cluster.start_gateway().await;
    let mut bob = start_device("bob", &gateway);
    bob.wait_until_online().await;
    let alice = start_device("alice", &gateway);
    // The device is connected, so it gets no wake-up.
    alice.device.send(message_to_bob(0)).await.unwrap();
    let message = bob.next_message().await;
    bob.device.acknowledge(message.seq);
    bob.device.go_offline(Offline::Goodbye).await;
    while !cluster.client.locate(vec!["bob".into()], Read::Lease).await.unwrap().results[0]
        .sessions
        .is_empty()
    {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for n in 1..=20 {
        alice.device.send(message_to_bob(n)).await.unwrap();
    }
    let wake_up = receiver.next().await.json();
    assert_eq!(wake_up["wake_ups"][0]["user"], "bob");
    assert_eq!(wake_up["wake_ups"][0]["device"], 1);
    assert_eq!(wake_up["wake_ups"][0]["push_token"], "apns:bob");

    bob.device.go_online();
    for n in 1..=20_u32 {
        let message = bob.next_message().await;
        assert_eq!(message.body, n.to_string());
        bob.device.acknowledge(message.seq);
    }
    bob.device.shutdown().await;
    alice.device.shutdown().await;
    gateway.server.shutdown().await;
    cluster.shut_down().await;
    assert!(receiver.is_quiet(), "more than one wake-up for twenty messages");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_back_end_is_told_who_connects_and_for_whom_messages_wait() {
    let wake_ups = WebhookReceiver::start().await;
    let mut events = WebhookReceiver::start().await;
    let push = PushConfig::default();
    let url = Some(events.url());
    let cluster = ClusterWithWebhook::start_with_events(wake_ups.url(), push, url).await;
    let gateway = cluster.start_gateway().await;
    let mut bob = start_device("bob", &gateway);
    bob.wait_until_online().await;
    bob.device.go_offline(Offline::Goodbye).await;
    let first = events.next().await;
    assert!(!first.header("webhook-signature").is_empty());
    let mut received: Vec<serde_json::Value> = Vec::new();
    let mut add = |request: WebhookRequest| {
        received.extend(request.json()["events"].as_array().unwrap().clone());
        received.last().unwrap().clone()
    };
    let mut last = add(first);
    while last["type"] != "disconnected" {
        last = add(events.next().await);
    }
    let alice = start_device("alice", &gateway);
    alice.device.send(message_to_bob(1)).await.unwrap();
    while last["type"] != "message_stored" {
        last = add(events.next().await);
    }
    assert_eq!((&last["user"], &last["device"]), (&"bob".into(), &1.into()), "{last}");
    assert_eq!(last["message_id"].as_str().map(str::len), Some(36), "{last}");
    let of_bob: Vec<_> = received.iter().filter(|event| event["user"] == "bob").collect();
    for pair in of_bob.windows(2) {
        assert!(pair[0]["at_ms"].as_u64() <= pair[1]["at_ms"].as_u64(), "{pair:?}");
        assert_ne!(pair[0]["type"], pair[1]["type"], "{pair:?}");
    }
    alice.device.shutdown().await;
    bob.device.shutdown().await;
    gateway.server.shutdown().await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn apns_gets_its_tokens_and_only_an_unregistered_one_is_forgotten() {
    let (sender, mut paths) = mpsc::unbounded_channel();
    let answer = async move |uri: axum::http::Uri| {
        sender.send(uri.path().to_owned()).unwrap();
        match uri.path() {
            "/3/device/0a" => (StatusCode::BAD_REQUEST, r#"{"reason":"BadDeviceToken"}"#),
            _ => (StatusCode::GONE, r#"{"reason":"Unregistered","timestamp":1}"#),
        }
    };
    let listener = tokio::net::TcpListener::bind(ANY_PORT).await.unwrap();
    let url = Some(format!("http://{}", listener.local_addr().unwrap()));
    tokio::spawn(async move { axum::serve(listener, axum::Router::new().fallback(answer)).await });
    let mut key = tempfile::NamedTempFile::new().unwrap();
    key.write_all(
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem()
            .as_bytes(),
    )
    .unwrap();
    let key_file = Some(key.path().to_owned());
    let topic = "org.example.chat".to_owned();
    let apns = ApnsConfig { key_file, topic, url, ..ApnsConfig::default() };
    let mut webhook = WebhookReceiver::start().await;
    let push = PushConfig { apns, ..PushConfig::default() };
    let cluster = ClusterWithWebhook::start_with(webhook.url(), push).await;
    let tokens = ["apns:0a", "apns:0b", "fcm:c"].map(str::to_owned);
    cluster.register_offline_users_with(&["bob", "carol", "dave"], &tokens).await;

    let mut route = RouteClient::open(cluster.chat_address()).await.unwrap();
    send_messages(&mut route, "bob", 1..2).await;
    assert_eq!(paths.recv().await.unwrap(), "/3/device/0a");
    while !format!("{:?}", cluster.client.list_gateways(Kind::Chat, false).await)
        .contains("apns.sandbox")
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    send_messages(&mut route, "carol", 2..3).await;
    while !cluster.query_push_token("carol").await.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(cluster.query_push_token("bob").await, "apns:0a");
    send_messages(&mut route, "dave", 3..4).await;
    assert_eq!(webhook.next().await.json()["wake_ups"][0]["push_token"], "fcm:c");
    cluster.shut_down().await;
}
