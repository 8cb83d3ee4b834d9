//! Wake-ups for sessions that end with a message unread, and the event `message_stored`. The devices are
//! at a gateway that only calls the store.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use switchboard_api::{
    reasons, silent_message,
    v1::{
        AccessEntry, BeginSplitRequest, ChangeAccessRequest, ChangeCellsRequest, DeviceRef,
        ItemStatus, ack_request, change_access_request,
        change_cells_request::{Add, Change, Move, Settings},
        claim_request, enqueue_request,
        message::Kind,
        release_request,
    },
};
use switchboard_chat::{ChatConfig, ChatServer, PushConfig};
use switchboard_harness::with_timeout;
use switchboard_sdk::{Error, Lease, directory::Connection};
use switchboard_store::{StoreConfig, StoreServer};
use tokio::time::sleep;

use crate::{
    connection_events::EventCluster,
    gateway::device,
    in_process::{chat_config, single_store_config, start_chat, start_store},
    receiver::{WebhookAnswer, WebhookReceiver, WebhookRequest},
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
    fn configure_waking_chat(&self, webhook: &WebhookReceiver) -> ChatConfig {
        let push = PushConfig {
            webhook: Some(webhook.url()),
            webhook_secret_file: Some(self.data.path().join("secret")),
            interval_ms: 100,
            devices_max: 2_000,
            ..PushConfig::default()
        };
        let config = chat_config(self.addresses[0].parse().unwrap(), "chat-1");
        ChatConfig { store: self.addresses.clone(), push, ..config }
    }

    async fn start_waking_chat(&self, webhook: &WebhookReceiver) -> ChatServer {
        start_known_chat(self.configure_waking_chat(webhook), &self.stores).await
    }

    /// Adds a second cell, and moves the only shard there. Returns its node and its address.
    async fn move_to_new_cell(&self) -> (StoreServer, String) {
        let config = single_store_config(&self.data.path().join("far"), 1);
        let (far, address) = start_store(StoreConfig { lease_ms: 3_600_000, ..config }).await;
        far.ready().await;
        let address = address.to_string();
        let name = |name: &str| Settings { name: name.into(), ..<_>::default() };
        for change in [
            Change::Init(name("home")),
            Change::Add(Add { settings: Some(name("far")), address: address.clone() }),
            Change::BeginMove(Move { shard: 0, to: "far".into(), refuse_split: false }),
        ] {
            let request = ChangeCellsRequest { change: Some(change), ..<_>::default() };
            while let Err(error) = self.client.change_cells(request.clone()).await {
                if let Error::Rejected { reason, message } = error {
                    assert_eq!(reason, reasons::CELL_BUSY, "{message}");
                }
                sleep(CHECK_INTERVAL).await;
            }
        }
        loop {
            let list = self.client.list_cells().await.unwrap();
            let has_arrived = list.cells.iter().any(|it| it.name == "far" && it.shards == [0]);
            if has_arrived && list.moves.is_empty() {
                return (far, address);
            }
            sleep(CHECK_INTERVAL).await;
        }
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

/// Returns when every node knows the chat process.
async fn start_known_chat(config: ChatConfig, stores: &[StoreServer]) -> ChatServer {
    let (chat, _) = start_chat(config).await;
    for store in stores {
        while store.messaging().chats.choose_addresses().is_empty() {
            sleep(CHECK_INTERVAL).await;
        }
    }
    chat
}

async fn shut_down(stores: Vec<StoreServer>) {
    for store in stores {
        store.shutdown().await;
    }
}

async fn receive_id(connection: &Connection) -> u128 {
    with_timeout("a message", connection.next()).await.unwrap().unwrap().id()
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
async fn a_message_that_comes_just_after_a_session_counts_for_no_session() {
    let cluster = EventCluster::start(1).await;
    let mut webhook = WebhookReceiver::start().await;
    let chat = cluster.start_waking_chat(&webhook).await;
    for user in (0..30).map(|number| format!("user-{number}")) {
        let first_session = cluster.claim(vec![phone(&user)]).await;
        cluster.client.release(first_session).await.unwrap();
        cluster.enqueue(vec![text_to(&user)]).await;
        let second_session = cluster.claim(vec![phone(&user)]).await;
        cluster.client.release(second_session).await.unwrap();
    }
    let probe = cluster.claim(vec![phone("probe")]).await;
    cluster.enqueue(vec![text_to("probe")]).await;
    cluster.client.release(probe).await.unwrap();

    assert_woken(&mut webhook, chat, list_phones(["probe"])).await;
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
async fn a_failing_webhook_for_events_loses_no_event_and_neither_holds_nor_doubles_a_wake_up() {
    /// The events of this many claims hold a sweep.
    const CLAIMS: usize = 5_000;
    let mut cluster = EventCluster::start(1).await;
    let mut webhook = WebhookReceiver::start().await;
    let mut back_end = WebhookReceiver::start().await;
    back_end.add_answers([WebhookAnswer::Status(503); 10_000]);
    let chat = cluster.start_waking_chat(&webhook).await;
    let failing_chat = cluster.start_chat_at("chat-2", &back_end).await;
    while back_end.is_quiet() {
        cluster.claim(vec![phone("probe")]).await;
        sleep(CHECK_INTERVAL).await;
    }
    let users = Vec::from_iter((0..CLAIMS).map(|number| format!("user-{number}")));
    for users in users.chunks(1_000) {
        cluster.claim(users.iter().map(|user| phone(user)).collect()).await;
    }
    cluster.enqueue(vec![text_to("user-0"), receipt_to("user-1")]).await;
    cluster.replace_gateway().await;

    assert_eq!(list_woken(&webhook.next().await), list_phones(["user-0"]));
    let shard = cluster.stores[0].node().replicas.shard_replicas().remove(0);
    assert!(shard.shard().stats().sessions > CLAIMS as u64, "the sessions wait for their events");
    drop(shard);

    failing_chat.shutdown().await;
    let mut back_end = WebhookReceiver::start().await;
    let working_chat = cluster.start_chat_at("chat-3", &back_end).await;
    let mut connected = BTreeSet::from_iter(users);
    while !connected.is_empty() {
        let body = back_end.next().await.json();
        for event in body["events"].as_array().unwrap() {
            if event["type"] == "disconnected" {
                connected.remove(event["user"].as_str().unwrap());
            }
        }
    }

    // A second wake-up for a released session would come before this one.
    let gateway = cluster.client.directory().gateway("edge").await.unwrap();
    let last = gateway.connect_with_push_token(("last", 2), SystemTime::now(), "token").await;
    cluster.enqueue(vec![text_to("last")]).await;
    last.unwrap().close().await.unwrap();
    assert_woken(&mut webhook, chat, list_phones(["last"])).await;
    working_chat.shutdown().await;
    shut_down(cluster.stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_move_to_another_cell_messages_arrive_tabs_resume_and_devices_are_woken() {
    let cluster = EventCluster::start(1).await;
    let directory = cluster.client.directory();
    let gateway = directory.gateway("edge").await.unwrap();
    let send = async |id, to: &str| drop(directory.send(("alice", 1), id, to, "").await.unwrap());
    let login = SystemTime::now();
    let phone = gateway.connect_with_push_token(("bob", 2), login, "token").await.unwrap();
    let tab = gateway.connect_shared("carol", login).await.unwrap();
    let tab_number = tab.device().device;
    tab.close().await.unwrap();
    send(1, "carol").await;
    send(2, "bob").await;
    assert_eq!(receive_id(&phone).await, 2);

    let (far, address) = cluster.move_to_new_cell().await;
    let tab = gateway.resume_shared("carol", tab_number, login).await.unwrap();
    assert!(tab.is_resumed());
    assert_eq!(receive_id(&tab).await, 1);
    for id in 3..6 {
        let receipt = enqueue_request::Item {
            message_id: u128::to_be_bytes(id).to_vec().into(),
            ..receipt_to("bob")
        };
        cluster.enqueue(vec![receipt]).await;
        assert_eq!(receive_id(&phone).await, id);
    }

    // Only the text from before the move can wake the phone.
    let mut webhook = WebhookReceiver::start().await;
    let config = ChatConfig { store: vec![address], ..cluster.configure_waking_chat(&webhook) };
    let chat = start_known_chat(config, std::slice::from_ref(&far)).await;
    gateway.close().await.unwrap();
    assert_woken(&mut webhook, chat, list_phones(["bob"])).await;
    far.shutdown().await;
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
