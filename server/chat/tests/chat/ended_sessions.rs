//! Wake-ups for sessions that end with a message unread, and the event `message_stored`. The devices are
//! at a gateway that only calls the store.

use std::{collections::BTreeSet, time::Duration};

use switchboard_api::{
    silent_message,
    v1::{
        AccessEntry, BeginSplitRequest, ChangeAccessRequest, DeviceRef, ItemStatus, ack_request,
        change_access_request, claim_request, enqueue_request, message::Kind, release_request,
    },
};
use switchboard_chat::{ChatConfig, ChatServer, PushConfig};
use switchboard_sdk::Lease;
use switchboard_store::StoreServer;
use tokio::time::sleep;

use crate::{
    connection_events::EventCluster,
    gateway::device,
    in_process::{chat_config, start_chat},
    receiver::{WebhookReceiver, WebhookRequest},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Users with the numbers of their devices.
type DeviceSet = BTreeSet<(String, u64)>;

fn phone(user: &str) -> claim_request::Item {
    claim_request::Item {
        device: Some(DeviceRef { user: user.to_owned().into(), device: 2 }),
        push_token: "token".to_owned(),
        ..claim_request::Item::default()
    }
}

fn tab(user: &str, tab_number: u32) -> claim_request::Item {
    let device = Some(DeviceRef { user: user.to_owned().into(), device: 0 });
    claim_request::Item { device, tab_number, connection_id: tab_number.into(), ..phone(user) }
}

/// No chat process learns of this message, so only the end of a session can cause its wake-up.
fn text_to(user: &str) -> enqueue_request::Item {
    enqueue_request::Item {
        from: device("alice"),
        to: Some(DeviceRef { user: user.to_owned().into(), device: 0 }),
        message_id: switchboard_device::new_message_id().to_vec().into(),
        body: "hello".into(),
        ..enqueue_request::Item::default()
    }
}

fn receipt_to(user: &str) -> enqueue_request::Item {
    enqueue_request::Item { kind: Kind::Receipt.into(), ..text_to(user) }
}

fn list_phones<S: ToString>(users: impl IntoIterator<Item = S>) -> DeviceSet {
    users.into_iter().map(|user| (user.to_string(), 2)).collect()
}

impl EventCluster {
    /// Returns when every node knows the chat process.
    async fn start_waking_chat(&self, webhook: &WebhookReceiver) -> ChatServer {
        let push = PushConfig {
            webhook: Some(webhook.url()),
            webhook_secret_file: Some(self.data.path().join("secret")),
            interval_ms: 100,
            devices_max: 2_000,
            ..PushConfig::default()
        };
        let config = chat_config(self.addresses[0].parse().unwrap(), "chat-1");
        let (chat, _) =
            start_chat(ChatConfig { store: self.addresses.clone(), push, ..config }).await;
        for store in &self.stores {
            while store.messaging().chats.choose_addresses().is_empty() {
                sleep(CHECK_INTERVAL).await;
            }
        }
        chat
    }

    /// Returns what releases the sessions.
    async fn claim(&self, claims: Vec<claim_request::Item>) -> Vec<release_request::Item> {
        let Lease { gateway_id, incarnation, .. } = self.lease;
        let results = loop {
            let results = self.client.claim(gateway_id, incarnation, claims.clone()).await.unwrap();
            if results.iter().all(|result| result.status() != ItemStatus::Unavailable) {
                break results;
            }
        };
        let mut sessions = Vec::new();
        for (claim, result) in claims.into_iter().zip(results) {
            assert_eq!(result.status(), ItemStatus::Ok);
            let DeviceRef { user, device } = claim.device.unwrap();
            let device = device.max(claim.tab_number).max(claim.resumed_tab_number);
            let device = Some(DeviceRef { user, device });
            sessions.push(release_request::Item { device, epoch: result.epoch });
        }
        sessions
    }

    async fn enqueue(&self, items: Vec<enqueue_request::Item>) {
        for result in self.client.enqueue(items).await.unwrap() {
            assert!(
                matches!(result.status(), ItemStatus::Ok | ItemStatus::Duplicate),
                "{result:?}"
            );
        }
    }

    async fn mute_alice(&self, user: &str) {
        let alice = AccessEntry { user: "alice".into(), muted: Some(true), ..<_>::default() };
        let mute = change_access_request::Item {
            user: user.to_owned().into(),
            entries: vec![alice],
            is_from_device: true,
            ..<_>::default()
        };
        let request = ChangeAccessRequest { items: vec![mute], ..<_>::default() };
        let results = self.client.change_access(request).await.unwrap();
        assert_eq!(results[0].status(), ItemStatus::Ok);
    }
}

async fn shut_down(stores: Vec<StoreServer>) {
    for store in stores {
        store.shutdown().await;
    }
}

fn list_woken(request: &WebhookRequest) -> DeviceSet {
    let mut devices = DeviceSet::new();
    for wake_up in request.json()["wake_ups"].as_array().unwrap() {
        let user = wake_up["user"].as_str().unwrap().to_owned();
        devices.insert((user, wake_up["device"].as_u64().unwrap()));
    }
    devices
}

/// Waits for the expected wake-ups. The shutdown of `chat` then sends all others that it has.
async fn assert_woken(webhook: &mut WebhookReceiver, chat: ChatServer, expected: DeviceSet) {
    let mut woken = DeviceSet::new();
    while !expected.is_subset(&woken) {
        woken.extend(list_woken(&webhook.next().await));
    }
    chat.shutdown().await;
    while let Ok(request) = webhook.requests.try_recv() {
        woken.extend(list_woken(&request));
    }
    assert_eq!(woken, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_unread_text_of_the_session_wakes_its_device() {
    let cluster = EventCluster::start(1).await;
    let mut webhook = WebhookReceiver::start().await;
    let chat = cluster.start_waking_chat(&webhook).await;
    let first_session = cluster.claim(vec![phone("earlier")]).await;
    cluster.client.release(first_session).await.unwrap();
    cluster.enqueue(vec![text_to("earlier")]).await;
    let users = [
        "read",
        "earlier",
        "receipt",
        "reaction",
        "muted",
        "revoked",
        "tunnel",
        "text-after-muted",
    ];
    let sessions = cluster.claim(users.map(phone).into()).await;

    cluster.enqueue(["read", "revoked", "tunnel"].map(text_to).into()).await;
    let message_id = silent_message::mark([0x70; 16]).to_vec().into();
    let reaction = enqueue_request::Item { message_id, ..text_to("reaction") };
    cluster.enqueue(vec![receipt_to("receipt"), reaction]).await;
    for user in ["muted", "text-after-muted"] {
        cluster.mute_alice(user).await;
        cluster.enqueue((0..40).map(|_| text_to(user)).collect()).await;
    }
    let from_carol = enqueue_request::Item { from: device("carol"), ..text_to("text-after-muted") };
    cluster.enqueue(vec![from_carol]).await;

    let release_request::Item { device, epoch } = sessions[0].clone();
    let ack = ack_request::Item { device, epoch, up_to_seq: u64::MAX, seqs: Vec::new() };
    cluster.client.ack(vec![ack]).await.unwrap();
    cluster.client.revoke(vec![phone("revoked").device.unwrap()]).await.unwrap();
    cluster.client.release(sessions).await.unwrap();

    assert_woken(&mut webhook, chat, list_phones(["tunnel", "text-after-muted"])).await;
    shut_down(cluster.stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_phone_or_tab_that_returns_without_reading_is_woken_when_it_leaves_again() {
    let cluster = EventCluster::start(1).await;
    let mut webhook = WebhookReceiver::start().await;
    let chat = cluster.start_waking_chat(&webhook).await;
    cluster.claim(vec![phone("bob"), tab("carol", 700)]).await;
    let probe = cluster.claim(vec![phone("probe")]).await;
    cluster.enqueue(["bob", "carol", "probe"].map(text_to).into()).await;
    let resumed =
        claim_request::Item { resumed_tab_number: 700, connection_id: 701, ..tab("carol", 0) };
    let successors = cluster.claim(vec![phone("bob"), resumed]).await;

    // This wake-up shows that the store has decided about the replaced sessions.
    cluster.client.release(probe).await.unwrap();
    assert_eq!(list_woken(&webhook.next().await), list_phones(["probe"]));
    cluster.client.release(successors).await.unwrap();

    assert_woken(&mut webhook, chat, [("bob".to_owned(), 2), ("carol".to_owned(), 1)].into()).await;
    shut_down(cluster.stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_tab_that_closes_with_a_message_unread_wakes_the_primary_device() {
    let cluster = EventCluster::start(1).await;
    let mut webhook = WebhookReceiver::start().await;
    let chat = cluster.start_waking_chat(&webhook).await;
    cluster.claim(vec![tab("stays", 700)]).await;
    let closing = cluster.claim(vec![tab("stays", 701), tab("leaves", 702)]).await;
    cluster.enqueue(vec![text_to("stays"), text_to("leaves")]).await;
    cluster.client.release(closing).await.unwrap();

    assert_woken(&mut webhook, chat, [("leaves".to_owned(), 1)].into()).await;
    shut_down(cluster.stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ended_gateway_wakes_more_devices_than_the_chat_process_has_room_for() {
    let cluster = EventCluster::start(1).await;
    let mut webhook = WebhookReceiver::start().await;
    let chat = cluster.start_waking_chat(&webhook).await;
    let users = Vec::from_iter((0..9_000).map(|number| format!("user-{number}")));
    for users in users.chunks(1_000) {
        cluster.claim(users.iter().map(|user| phone(user)).collect()).await;
        cluster.enqueue(users.iter().map(|user| text_to(user)).collect()).await;
    }
    cluster.gateway.deregister().await;

    assert_woken(&mut webhook, chat, list_phones(users)).await;
    shut_down(cluster.stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wake_up_outlives_its_leader_while_no_chat_process_runs() {
    let mut cluster = EventCluster::start(3).await;
    let mut webhook = WebhookReceiver::start().await;
    let first_chat = cluster.start_waking_chat(&webhook).await;
    let session = cluster.claim(vec![phone("bob")]).await;
    cluster.enqueue(vec![text_to("bob")]).await;
    first_chat.shutdown().await;
    cluster.client.release(session).await.unwrap();

    let leads = |store: &StoreServer| store.node().replicas.shard_replicas()[0].is_leader();
    let leader = cluster.stores.iter().position(leads).unwrap_or(0);
    cluster.stores.remove(leader).shutdown().await;
    let chat = cluster.start_waking_chat(&webhook).await;

    assert_woken(&mut webhook, chat, list_phones(["bob"])).await;
    shut_down(cluster.stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wake_ups_that_wait_during_a_split_reach_the_users_of_both_halves() {
    let cluster = EventCluster::start(1).await;
    let mut webhook = WebhookReceiver::start().await;
    let first_chat = cluster.start_waking_chat(&webhook).await;
    let name_users = |prefix: &str| Vec::from_iter((0..16).map(|it| format!("{prefix}-{it}")));
    let with_receipt = name_users("receipt");
    let with_text = name_users("text");
    let claims = with_receipt.iter().chain(&with_text).map(|user| phone(user));
    let sessions = cluster.claim(claims.collect()).await;
    cluster.enqueue(with_receipt.iter().map(|user| receipt_to(user)).collect()).await;
    cluster.enqueue(with_text.iter().map(|user| text_to(user)).collect()).await;
    first_chat.shutdown().await;
    cluster.client.release(sessions).await.unwrap();

    let split = BeginSplitRequest { to: 2, force: true, ..BeginSplitRequest::default() };
    cluster.client.begin_split(split).await.unwrap();
    while cluster.client.split_progress().await.unwrap().hand_overs_left > 0 {
        sleep(CHECK_INTERVAL).await;
    }
    let chat = cluster.start_waking_chat(&webhook).await;

    assert_woken(&mut webhook, chat, list_phones(with_text)).await;
    shut_down(cluster.stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_stored_fires_after_a_lost_answer_but_not_beside_an_open_tab() {
    let cluster = EventCluster::start(1).await;
    let mut webhook = WebhookReceiver::start().await;
    let chat = cluster.start_chat_at("chat-1", &webhook).await;
    cluster.claim(vec![tab("bob", 700)]).await;
    let first_attempt = text_to("carol");
    cluster.enqueue(vec![first_attempt.clone()]).await;
    let announce = |item| enqueue_request::Item { is_from_user: true, ..item };
    cluster.enqueue(vec![announce(text_to("bob")), announce(first_attempt)]).await;

    // Events keep their order, so one for Bob would come first.
    let stored = loop {
        let body = webhook.next().await.json();
        let mut events = body["events"].as_array().unwrap().iter();
        if let Some(event) = events.find(|event| event["type"] == "message_stored") {
            break event.clone();
        }
    };
    assert_eq!((&stored["user"], &stored["device"]), (&"carol".into(), &1.into()));
    assert_ne!(stored["at_ms"], 0);
    chat.shutdown().await;
    shut_down(cluster.stores).await;
}
