//! The events `connected` and `disconnected`, from the store's log to the back end.

use std::{collections::BTreeMap, time::Duration};

use switchboard_api::{
    NO_ADDRESS,
    v1::{
        self, ItemStatus, claim_request, cluster_service_client::ClusterServiceClient,
        register_request::Kind, release_request,
    },
};
use switchboard_chat::{ChatConfig, ChatServer, EventsConfig};
use switchboard_sdk::{Client, ClientOptions, Lease, Load, Registration};
use switchboard_store::{StoreConfig, StoreServer};
use tempfile::TempDir;

use crate::{
    gateway::device,
    in_process::{chat_config, node_config, start_chat, start_store},
    receiver::{WebhookAnswer, WebhookReceiver},
};

/// A store with one shard, and a gateway that has no devices.
pub(crate) struct EventCluster {
    pub(crate) stores: Vec<StoreServer>,
    pub(crate) addresses: Vec<String>,
    pub(crate) client: Client,
    pub(crate) gateway: Registration,
    pub(crate) lease: Lease,
    pub(crate) data: TempDir,
}

impl EventCluster {
    pub(crate) async fn start(nodes: u64) -> Self {
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("secret"), "a secret of more than thirty-two bytes")
            .unwrap();
        let mut stores = Vec::new();
        let mut peers = Vec::new();
        for node_id in 1..=nodes {
            let dir = data.path().join(format!("node-{node_id}"));
            let config = StoreConfig { node_id, lease_ms: 3_600_000, ..node_config(&dir) };
            let (store, address) = start_store(config).await;
            peers.push(v1::NodeInfo { node_id, address: address.to_string() });
            stores.push(store);
        }
        let addresses = Vec::from_iter(peers.iter().map(|peer| peer.address.clone()));
        let uri = format!("http://{}", addresses[0]);
        let channel = tonic::transport::Channel::from_shared(uri).unwrap().connect_lazy();
        let request = v1::InitClusterRequest { peers, shards: 1 };
        ClusterServiceClient::new(channel).init_cluster(request).await.unwrap();
        let client = Client::connect(&addresses, ClientOptions::default()).unwrap();
        let (gateway, lease) = register_gateway(&client, "own").await;
        Self { stores, addresses, client, gateway, lease, data }
    }

    /// Ends the gateway, whose sessions are then left to the sweep.
    pub(crate) async fn replace_gateway(&mut self) {
        let (successor, lease) = register_gateway(&self.client, "successor").await;
        self.lease = lease;
        std::mem::replace(&mut self.gateway, successor).deregister().await;
    }

    /// Returns when the webhook has got an event, so that the store is known to collect them.
    async fn start_chat(&self, name: &str, webhook: &mut WebhookReceiver) -> ChatServer {
        let chat = self.start_chat_at(name, webhook).await;
        for connection_id in 1.. {
            self.connect("probe", connection_id).await;
            let request = webhook.requests.recv();
            if tokio::time::timeout(Duration::from_millis(200), request).await.is_ok() {
                break;
            }
        }
        chat
    }

    pub(crate) async fn start_chat_at(&self, name: &str, webhook: &WebhookReceiver) -> ChatServer {
        let events = EventsConfig {
            webhook: Some(webhook.url()),
            webhook_secret_file: Some(self.data.path().join("secret")),
        };
        let config = chat_config(self.addresses[0].parse().unwrap(), name);
        let (chat, _) =
            start_chat(ChatConfig { store: self.addresses.clone(), events, ..config }).await;
        chat
    }

    /// Returns the epoch.
    async fn connect(&self, user: &str, connection_id: u64) -> u64 {
        let item = claim_request::Item { device: device(user), connection_id, ..<_>::default() };
        let Lease { gateway_id, incarnation, .. } = self.lease;
        loop {
            let results = self.client.claim(gateway_id, incarnation, vec![item.clone()]).await;
            let claimed = results.unwrap().remove(0);
            if claimed.status() != ItemStatus::Unavailable {
                assert_eq!(claimed.status(), ItemStatus::Ok);
                return claimed.epoch;
            }
        }
    }
}

async fn register_gateway(client: &Client, name: &str) -> (Registration, Lease) {
    let gateway =
        Registration::start(client.clone(), name, NO_ADDRESS, Kind::Gateway, Load::default);
    let gateway = gateway.unwrap();
    let lease = *gateway.lease().wait_for(Lease::is_held).await.unwrap();
    (gateway, lease)
}

/// The times of a user's events by epoch and by whether the session has ended. Repeats count once.
type EventTimes = BTreeMap<(u64, bool), u64>;

async fn receive_events(webhook: &mut WebhookReceiver, user: &str, count: usize) -> EventTimes {
    let mut times = EventTimes::new();
    while times.len() < count {
        let body = webhook.next().await.json();
        for event in body["events"].as_array().unwrap().iter().filter(|it| it["user"] == user) {
            let epoch = event["epoch"].as_str().unwrap().parse().unwrap();
            times
                .insert((epoch, event["type"] == "disconnected"), event["at_ms"].as_u64().unwrap());
        }
    }
    times
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_end_of_a_session_gives_its_event_and_the_times_agree_with_the_epochs() {
    let cluster = EventCluster::start(1).await;
    let mut webhook = WebhookReceiver::start().await;
    let chat = cluster.start_chat("chat-1", &mut webhook).await;

    let replaced = cluster.connect("bob", 1).await;
    let released = cluster.connect("bob", 2).await;
    let session = release_request::Item { device: device("bob"), epoch: released };
    cluster.client.release(vec![session]).await.unwrap();
    let revoked = cluster.connect("bob", 3).await;
    cluster.client.revoke(vec![device("bob").unwrap()]).await.unwrap();
    let abandoned = cluster.connect("bob", 4).await;
    cluster.gateway.deregister().await;

    let times = receive_events(&mut webhook, "bob", 8).await;
    let epochs = [replaced, released, revoked, abandoned];
    let expected = epochs.into_iter().flat_map(|epoch| [(epoch, false), (epoch, true)]);
    assert!(times.keys().copied().eq(expected), "{times:?}");
    // At the same time, `connected` counts as the later event.
    let by_time = times.iter().map(|((_, has_ended), at_ms)| (at_ms, !has_ended));
    assert!(by_time.is_sorted(), "{times:?}");
    chat.shutdown().await;
    for store in cluster.stores {
        store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_outlives_the_leader_and_the_chat_process_that_had_it() {
    let mut cluster = EventCluster::start(3).await;
    let mut stuck = WebhookReceiver::start().await;
    let first_chat = cluster.start_chat("chat-1", &mut stuck).await;
    // Each node collects events from the moment it knows of the chat process.
    for store in &cluster.stores {
        while store.messaging().chats.choose_addresses().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    stuck.add_answers([WebhookAnswer::Status(503); 1_000]);
    let epoch = cluster.connect("bob", 1).await;

    let leads = |store: &StoreServer| store.node().replicas.shard_replicas()[0].is_leader();
    let leader = cluster.stores.iter().position(leads).unwrap_or(0);
    cluster.stores.remove(leader).shutdown().await;
    first_chat.shutdown().await;
    let mut webhook = WebhookReceiver::start().await;
    let second_chat = cluster.start_chat_at("chat-2", &webhook).await;

    let times = receive_events(&mut webhook, "bob", 1).await;
    assert!(times.keys().eq([&(epoch, false)]), "{times:?}");
    second_chat.shutdown().await;
    for store in cluster.stores {
        store.shutdown().await;
    }
}
