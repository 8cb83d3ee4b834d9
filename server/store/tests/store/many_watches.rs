//! Watches by the thousand: their limits, and what they leave to other calls.

use std::time::SystemTime;

use bytes::Bytes;
use futures::future::try_join_all;
use switchboard_api::{
    limits::WATCHES_PER_CONNECTION_MAX,
    v1::{
        self, ValueRef, ValueWrite, WatchPresenceRequest, WatchPresenceResponse,
        presence_service_client::PresenceServiceClient, register_request::Kind,
        value_service_client::ValueServiceClient, watch_presence_response::EndedGateway,
    },
};
use switchboard_sdk::{Client, ClientOptions, DirectoryError, directory::PresenceWatch};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::{
    cells,
    cluster::send,
    harness::{TestStore, address, assert_error, config, device, start},
    memory::Container,
    retries::{DEADLINE, retry_unavailable, wait_for, wait_until},
    shard_moves::{move_shard, replica_move, start_with_spare_node},
};

/// A plain client of `PresenceService.Watch`.
pub(crate) struct PresenceClient {
    requests: mpsc::UnboundedSender<WatchPresenceRequest>,
    pub(crate) responses: Streaming<WatchPresenceResponse>,
}

impl PresenceClient {
    pub(crate) async fn open(store: &TestStore) -> Self {
        retry_unavailable(async || {
            let (requests, unsent) = mpsc::unbounded_channel();
            let mut service = PresenceServiceClient::new(store.channel.clone());
            let responses = service.watch(UnboundedReceiverStream::new(unsent)).await?;
            Ok(Self { requests, responses: responses.into_inner() })
        })
        .await
    }

    pub(crate) fn change_users(&self, added: &[&str], removed: &[&str]) {
        let copy = |users: &[&str]| users.iter().map(|it| Bytes::from(it.to_string())).collect();
        let request =
            WatchPresenceRequest { added_users: copy(added), removed_users: copy(removed) };
        self.requests.send(request).unwrap();
    }

    /// Skips heartbeats.
    async fn next_news(&mut self) -> Result<WatchPresenceResponse, Status> {
        loop {
            let response = timeout(DEADLINE, self.responses.message()).await.unwrap()?.unwrap();
            if response != WatchPresenceResponse::default() {
                return Ok(response);
            }
        }
    }

    /// Skips other news: a new cluster may report gaps, and a registration ends a gateway.
    async fn next_changed(&mut self) -> Vec<Bytes> {
        loop {
            let changed = self.next_news().await.unwrap().changed_users;
            if !changed.is_empty() {
                return changed;
            }
        }
    }
}

fn connect(store: &TestStore) -> Client {
    let address = address(&store.server, "store-grpc").to_string();
    let mut options = ClientOptions::default().with_deadline(DEADLINE);
    // A busy machine must not end a watch of values.
    options.keep_alive_timeout = DEADLINE;
    Client::connect(&[address], options).unwrap()
}

fn reserved_bytes(store: &TestStore) -> u64 {
    store.server.node().watches.limits.reserved_bytes()
}

async fn wait_for_report(watch: &mut PresenceWatch, user: &str, gateways: &[&str]) {
    loop {
        let presence = timeout(DEADLINE, watch.next()).await.expect(user).unwrap();
        let names = presence.sessions.iter().map(|session| &*session.gateway);
        if presence.user == user && names.eq(gateways.iter().copied()) {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_names_its_users_when_they_are_added_and_when_they_change() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let gateway = store.register("one", Kind::Gateway).await;
    store.claim(gateway, device("dave", 1), 1).await;
    let mut stream = PresenceClient::open(&store).await;
    stream.change_users(&["ann", "bob", "ann"], &[]);
    assert_eq!(stream.next_changed().await, ["ann", "bob"]);
    store.claim(gateway, device("carol", 1), 2).await;
    store.claim(gateway, device("bob", 1), 3).await;
    assert_eq!(stream.next_changed().await, ["bob"]);

    stream.change_users(&["carol"], &["bob", "stranger"]);
    assert_eq!(stream.next_changed().await, ["carol"]);
    store.claim(gateway, device("bob", 2), 4).await;
    store.claim(gateway, device("ann", 1), 5).await;
    assert_eq!(stream.next_changed().await, ["ann"]);
    for _ in 0..2 {
        let heartbeat = stream.responses.message().await.unwrap();
        assert_eq!(heartbeat, Some(WatchPresenceResponse::default()));
    }

    let (gateway_id, incarnation) = gateway;
    store.gateways.deregister(v1::DeregisterRequest { gateway_id, incarnation }).await.unwrap();
    let ended = stream.next_news().await.unwrap().ended_gateways;
    assert_eq!(ended, [EndedGateway { gateway_id, incarnation }]);

    for (users, reason) in [(&[""][..], "USER_LENGTH"), (&["bob"; 1_025], "TOO_MANY_ITEMS")] {
        let mut invalid = PresenceClient::open(&store).await;
        invalid.change_users(users, &[]);
        assert_error(&invalid.next_news().await.unwrap_err(), Code::InvalidArgument, reason, false);
    }
    drop(stream);
    wait_until("the node has forgotten the streams", async || reserved_bytes(&store) == 0).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_go_on_beside_a_connection_that_is_full_of_watches() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(1_024);
    let mut store = container.start(config(dir.path())).await;
    store.server.ready().await;
    let request = |number| v1::WatchRequest {
        users: vec![format!("contact-{number}").into()],
        ..Default::default()
    };
    let mut watches = Vec::new();
    for number in 0..WATCHES_PER_CONNECTION_MAX {
        watches.push(store.sessions.watch(request(number)).await.unwrap());
    }
    let mut values = ValueServiceClient::new(store.channel.clone());
    let refusals = [
        store.sessions.watch(request(0)).await.unwrap_err(),
        values.watch(v1::WatchValuesRequest::default()).await.unwrap_err(),
    ];
    for refusal in refusals {
        assert_error(&refusal, Code::ResourceExhausted, "TOO_MANY_WATCHES", true);
        assert!(refusal.message().contains("this connection: the limit is 4096"), "{refusal}");
    }
    send(&mut store, "bob", 1).await;
    assert_eq!(store.fetch(device("bob", 1)).await.messages.len(), 1);
    connect(&store).directory().watch(["bob"]).await.expect("another connection has room");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_that_fill_their_memory_leave_room_for_gateways_and_operators() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(8);
    let mut store = container.start(config(dir.path())).await;
    let directory = connect(&store).directory();
    let contacts = |watch: usize| (0..1_000).map(move |contact| format!("{watch}-{contact}"));
    let mut watches = Vec::new();
    let error = loop {
        match directory.watch(contacts(watches.len())).await {
            Ok(watch) => watches.push(watch),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, DirectoryError::TooManyWatchedUsers { users_max: 8_192 }), "{error}");
    assert_eq!(watches.len(), 8);
    directory.watch(contacts(0)).await.expect("the node has these users already");
    watches[0].set_users(contacts(8)).await.unwrap_err();

    let request = v1::WatchRequest { users: vec!["bob".into()], ..Default::default() };
    let refusal = store.sessions.watch(request).await.unwrap_err();
    assert_error(&refusal, Code::ResourceExhausted, "TOO_MANY_WATCHES", true);
    assert!(refusal.message().contains("the limit is 2097152 bytes"), "{refusal}");
    store.cluster.watch_shard_map(v1::WatchShardMapRequest {}).await.unwrap();
    store.gateways.watch(v1::WatchGatewaysRequest::default()).await.unwrap();
    let plan = store.cluster.apply_plan(v1::ApplyPlanRequest::default()).await;
    assert!(plan.err().is_none_or(|status| status.code() != Code::ResourceExhausted));

    let gateway = directory.gateway("edge").await.unwrap();
    let _connection = gateway.connect(("0-7", 1), SystemTime::now()).await.unwrap();
    wait_for_report(&mut watches[0], "0-7", &["edge"]).await;
    watches.pop();
    wait_for("room", async || directory.watch(contacts(9)).await.ok()).await;
    drop(watches);
    wait_until("the node has forgotten the watches", async || reserved_bytes(&store) == 0).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_has_more_watches_of_values_than_a_connection_takes() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(1_024);
    let store = container.start(config(dir.path())).await;
    store.server.ready().await;
    let values = connect(&store).values();
    let mut watches = Vec::new();
    for number in 0..WATCHES_PER_CONNECTION_MAX + 100 {
        watches.push(values.watch(format!("{number}:")).await.unwrap());
    }
    for number in [0, watches.len() - 1] {
        let key = format!("{number}:name");
        values.put(&key, "bob", None).await.unwrap();
        assert_eq!(watches[number].wait().await.unwrap().key, key.as_bytes());
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_that_are_not_read_block_neither_calls_nor_other_watches() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    store.server.ready().await;
    let client = connect(&store);
    let values = client.values();
    let _unread = try_join_all((0..10).map(|_| values.watch("long"))).await.unwrap();
    let mut read = values.watch("short").await.unwrap();
    // Together, the unread watches get more than the window of a connection for calls.
    let put = |number| ValueWrite::put(ValueRef::new(format!("long{number:0500}")), "");
    for first in (0..4_000).step_by(500) {
        client.write_values((first..first + 500).map(put).collect()).await.unwrap();
    }
    values.put("short", "", None).await.unwrap();
    assert_eq!(timeout(DEADLINE, read.wait()).await.unwrap().unwrap().key, b"short");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_go_on_while_their_shards_move_and_a_node_is_lost() {
    let mut nodes = start_with_spare_node().await;
    let gateway = nodes.stores[1].register("edge", Kind::Gateway).await;
    let users = Vec::from_iter((0..4).map(cells::user_in));
    // Each client chooses the node of its stream at random.
    let directories = Vec::from_iter((0..12).map(|_| connect(&nodes.stores[1]).directory()));
    let mut watches = try_join_all(directories.iter().map(|it| it.watch(&users))).await.unwrap();
    for (shard, user) in (0..).zip(&users) {
        if shard < 3 {
            move_shard(&mut nodes.stores[1], replica_move(shard, 1 + u64::from(shard), 4)).await;
        } else {
            nodes.stores.remove(0).server.shutdown().await;
        }
        nodes.stores[1].claim(gateway, device(user, 1), 1 + u64::from(shard)).await;
        for watch in &mut watches {
            wait_for_report(watch, user, &["edge"]).await;
        }
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_replicas_names_the_gateways_of_forwarded_look_ups_once() {
    let mut nodes = start_with_spare_node().await;
    let east = nodes.stores[0].register("east", Kind::Gateway).await;
    let west = nodes.stores[0].register("west", Kind::Gateway).await;
    nodes.stores[0].register("unused", Kind::Gateway).await;
    let users = Vec::from_iter((0..4).map(cells::user_in));
    for (connection, (user, gateway)) in (1..).zip(users.iter().zip([east, west, east, west])) {
        nodes.stores[0].claim(gateway, device(user, 1), connection).await;
    }
    let users = users.into_iter().map(Bytes::from).collect();
    let request = v1::LocateRequest { users, read: v1::Read::Lease.into(), packed: false };
    let expected = [(east.0, "east"), (west.0, "west")];
    for store in &mut nodes.stores {
        wait_until("the answer has both names", async || {
            let Ok(located) = store.sessions.locate(request.clone()).await else { return false };
            let gateways = &located.get_ref().gateways;
            gateways.iter().map(|it| (it.gateway_id, it.name.as_str())).eq(expected)
        })
        .await;
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reports_a_user_of_another_cell_with_the_number_of_its_gateway() {
    let dir = tempfile::tempdir().unwrap();
    let home = cells::start(dir.path(), "a").await;
    let mut far = cells::start(dir.path(), "b").await;
    let user = cells::user_in(1);
    let mut watch = connect(&home).directory().watch([&user]).await.unwrap();
    cells::join(&home, &far).await;
    cells::move_shard(&home, 1, "b").await;
    let gateway = far.register("edge", Kind::Gateway).await;
    far.claim(gateway, device(&user, 1), 1).await;
    wait_for_report(&mut watch, &user, &[&gateway.0.to_string()]).await;
    home.server.shutdown().await;
    far.server.shutdown().await;
}
