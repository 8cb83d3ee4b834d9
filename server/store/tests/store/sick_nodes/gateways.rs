//! The loss of a node, as gateways, chat processes and watchers see it.

use std::{
    net::SocketAddr,
    time::{Duration, Instant, SystemTime},
};

use futures::{StreamExt as _, stream::FuturesOrdered};
use switchboard_api::v1::{
    self, ItemStatus, Read, mailbox_service_client::MailboxServiceClient, register_request::Kind,
    watch_response::Change,
};
use switchboard_sdk::{Client, ClientOptions};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::{sleep, timeout},
};
use tonic::{Code, Streaming, transport::Channel};

use super::{
    SickCluster,
    links::{ALL_CLIENTS, CLIENT_REQUESTS, NO_NODE},
};
use crate::{
    cluster::{fetch_message_ids, send_through},
    harness::{TestStore, address, assert_error, device, message, single},
    http_api::{create_back_end, send_request},
    many_watches::PresenceClient,
    retries::{DEADLINE, retry_unavailable, wait_for, wait_until},
};

/// A node gives a call up only after this time, however busy the machine is.
const HELD_AT_LEAST: Duration = Duration::from_secs(2);

/// Passes each new connection to the node that is set.
async fn start_balancer(node: watch::Receiver<SocketAddr>) -> Channel {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let node = *node.borrow();
            tokio::spawn(async move {
                let mut node = TcpStream::connect(node).await?;
                tokio::io::copy_bidirectional(&mut client, &mut node).await
            });
        }
    });
    Channel::from_shared(uri).unwrap().connect_lazy()
}

async fn watch_bob(store: &TestStore, resume_version: u64) -> Streaming<v1::WatchResponse> {
    let request = v1::WatchRequest { users: vec!["bob".into()], gateway_id: 0, resume_version };
    retry_unavailable(async || store.sessions.clone().watch(request.clone()).await)
        .await
        .into_inner()
}

async fn wait_for_error<T>(mut stream: Streaming<T>) -> tonic::Status {
    let error = async {
        loop {
            if let Err(error) = stream.next().await.expect("an error ends the stream") {
                return error;
            }
        }
    };
    timeout(DEADLINE, error).await.expect("the stream ends")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_that_cannot_reach_the_leader_sends_through_another_node_and_in_order() {
    let mut cluster = SickCluster::start().await;
    let addresses = Vec::from_iter(cluster.relays.iter().map(|relay| relay.address.to_string()));
    let client = Client::connect(&addresses, ClientOptions::default().with_deadline(DEADLINE));
    let gateway = client.unwrap().directory().gateway("edge").await.unwrap();
    let mut connections = Vec::new();
    for number in 0..20 {
        let device = (format!("user-{number}"), 1);
        connections.push(gateway.connect(device, SystemTime::now()).await.unwrap());
    }

    cluster.relays[0].cut_from.send_replace(ALL_CLIENTS);
    let mut sends = FuturesOrdered::new();
    for id in 1..=15 {
        for (number, connection) in connections.iter().enumerate() {
            sends.push_back(connection.send(id, format!("friend-{number}"), "hi"));
        }
    }
    while let Some(sent) = sends.next().await {
        sent.unwrap();
    }
    for (number, connection) in connections.iter().enumerate() {
        assert_eq!(connection.end_reason(), None);
        let friend = format!("friend-{number}");
        let waiting = fetch_message_ids(&mut cluster.nodes.stores[1], &friend).await;
        assert_eq!(waiting, Vec::from_iter(1..=15));
    }
    cluster.relays[0].cut_from.send_replace(NO_NODE);
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_notices_that_its_requests_are_lost_while_its_events_still_arrive() {
    let cluster = SickCluster::start().await;
    let addresses = Vec::from_iter(cluster.relays.iter().map(|relay| relay.address.to_string()));
    let client = Client::connect(&addresses, ClientOptions::default().with_deadline(DEADLINE));
    let directory = client.unwrap().directory();
    let gateway = directory.gateway("edge").await.unwrap();
    let bob = gateway.connect(("bob", 1), SystemTime::now()).await.unwrap();
    let mut mailboxes = cluster.store(1).mailboxes.clone();
    send_through(&mut mailboxes, "bob", 1).await;
    assert!(timeout(DEADLINE, bob.next()).await.unwrap().unwrap().is_some());

    cluster.relays[0].cut_from.send_replace(CLIENT_REQUESTS);
    let cause_events = async {
        for id in 2..u64::MAX {
            send_through(&mut mailboxes, "bob", id).await;
            sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        removed = directory.remove_device(("carol", 1)) => assert!(removed.is_ok(), "{removed:?}"),
        () = cause_events => unreachable!("the messages have no end"),
    }
    cluster.relays[0].cut_from.send_replace(NO_NODE);
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_held_through_an_election_and_keep_their_order() {
    let mut cluster = SickCluster::start().await;
    cluster.isolate_first();
    let request = |id| v1::EnqueueStreamRequest {
        id,
        request: Some(v1::EnqueueRequest { items: vec![message("alice", "bob", id, b"hello")] }),
    };
    let sent_at = Instant::now();
    let requests = futures::stream::iter((0..300).map(request));
    let responses = cluster.store(1).mailboxes.clone().enqueue_stream(requests).await;
    let mut responses = responses.map(tonic::Response::into_inner);
    let mut stored = Vec::new();
    while let Ok(stream) = &mut responses
        && let Ok(Some(response)) = stream.message().await
    {
        match single(response.response.unwrap().results).status() {
            ItemStatus::Ok | ItemStatus::Duplicate => stored.push(response.id),
            status => assert!(sent_at.elapsed() > HELD_AT_LEAST, "{status:?}"),
        }
    }
    assert!(stored.len() == 300 || sent_at.elapsed() > HELD_AT_LEAST, "{stored:?}");
    let waiting = fetch_message_ids(&mut cluster.nodes.stores[2], "bob").await;
    assert!(waiting.is_sorted_by(|earlier, later| earlier < later), "{waiting:?}");
    assert!(stored.iter().all(|id| waiting.contains(id)), "{stored:?} {waiting:?}");
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_look_ups_and_fetches_are_held_through_an_election() {
    let mut cluster = SickCluster::start().await;
    let (gateway_id, incarnation) = cluster.nodes.stores[1].register("one", Kind::Gateway).await;
    cluster.nodes.stores[1].claim((gateway_id, incarnation), device("carol", 1), 1).await;
    cluster.isolate_first();
    let store = cluster.store(1);
    let bob = Some(device("bob", 1));
    let item = v1::claim_request::Item { device: bob.clone(), connection_id: 2, ..<_>::default() };
    let claim = v1::ClaimRequest { items: vec![item], gateway_id, incarnation };
    let locate =
        v1::LocateRequest { users: vec!["carol".into()], read: Read::Lease.into(), packed: false };
    let fetch = v1::FetchRequest { device: bob, ..Default::default() };
    let sent_at = Instant::now();
    let check = |is_answered: bool| assert!(is_answered || sent_at.elapsed() > HELD_AT_LEAST);
    tokio::join!(
        async {
            let claimed = store.sessions.clone().claim(claim).await;
            check(claimed.is_ok_and(|it| single(it.into_inner().results).epoch > 0));
        },
        async {
            let located = store.sessions.clone().locate(locate).await;
            check(located.is_ok_and(|it| single(it.into_inner().results).sessions.len() == 1));
        },
        async { check(store.mailboxes.clone().fetch(fetch).await.is_ok()) },
    );
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_lets_a_balancer_move_its_grpc_clients() {
    let cluster = SickCluster::start().await;
    let grpc_address = |index| address(&cluster.store(index).server, "store-grpc");
    let (choice, chosen) = watch::channel(grpc_address(0));
    let mut mailboxes = MailboxServiceClient::new(start_balancer(chosen).await);
    send_through(&mut mailboxes, "bob", 1).await;
    cluster.isolate_first();
    choice.send_replace(grpc_address(1));
    let request = v1::EnqueueRequest { items: vec![message("alice", "bob", 2, b"hello")] };
    wait_until("another node stores the message", async || {
        let response = mailboxes.enqueue(request.clone()).await;
        response.is_ok_and(|it| !single(it.into_inner().results).stored.is_empty())
    })
    .await;
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_ends_watches_and_serves_only_stale_reads_and_operators() {
    let cluster = SickCluster::start().await;
    let lone = cluster.store(0);
    let sessions = watch_bob(lone, 0).await;
    let request = v1::WatchGatewaysRequest::default();
    let processes = retry_unavailable(async || lone.gateways.clone().watch(request).await).await;
    let maps = lone.cluster.clone().watch_shard_map(v1::WatchShardMapRequest {}).await.unwrap();
    let values = v1::value_service_client::ValueServiceClient::new(lone.channel.clone());
    let watch_values = async || values.clone().watch(v1::WatchValuesRequest::default()).await;
    let changes = retry_unavailable(watch_values).await.into_inner();
    cluster.isolate_first();
    assert_eq!(wait_for_error(changes).await.code(), Code::Unavailable);
    assert_eq!(wait_for_error(sessions).await.code(), Code::Unavailable);
    assert_eq!(wait_for_error(processes.into_inner()).await.code(), Code::Unavailable);
    assert_error(
        &wait_for_error(maps.into_inner()).await,
        Code::Unavailable,
        "OUT_OF_SERVICE",
        false,
    );

    let connect = async || {
        let uri = format!("http://{}", address(&lone.server, "store-grpc"));
        Channel::from_shared(uri).unwrap().connect().await.unwrap()
    };
    let locate = async |read: Read| {
        let request =
            v1::LocateRequest { users: vec!["bob".into()], read: read.into(), packed: false };
        v1::session_service_client::SessionServiceClient::new(connect().await).locate(request).await
    };
    wait_until("out of service", async || lone.server.readiness().explain_outage().is_some()).await;
    assert_error(
        &locate(Read::Lease).await.unwrap_err(),
        Code::Unavailable,
        "OUT_OF_SERVICE",
        true,
    );
    let stale = locate(Read::Local).await.unwrap().into_inner();
    assert_eq!(single(stale.results).status(), ItemStatus::Ok);
    let mut operator = v1::cluster_service_client::ClusterServiceClient::new(connect().await);
    operator.status(v1::StatusRequest {}).await.unwrap();
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_lets_go_of_its_http_clients() {
    let cluster = SickCluster::start().await;
    let lone = cluster.store(0);
    let (back_end, _) = create_back_end(lone, &["users:read"]).await;
    let mut pooled = TcpStream::connect(address(&lone.server, "store-http")).await.unwrap();
    pooled.write_all(b"GET /healthz HTTP/1.1\r\nhost: node\r\n\r\n").await.unwrap();
    pooled.read_exact(&mut [0; 12]).await.unwrap();
    cluster.isolate_first();
    wait_until("out of service", async || lone.server.readiness().explain_outage().is_some()).await;
    // An idle connection would otherwise stay for a minute.
    drop(timeout(DEADLINE, pooled.read_to_end(&mut Vec::new())).await.unwrap());
    let headers = format!("Host: store\r\nAuthorization: Bearer {}", back_end.key);
    let refusal = send_request(back_end.store, ("GET", "/v1/users/bob"), &headers, "").await;
    assert_eq!(refusal.status, 503);
    assert_eq!(refusal.json["reason"], "OUT_OF_SERVICE");
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_resumes_at_another_node_says_that_changes_are_missing() {
    let mut cluster = SickCluster::start().await;
    let gateway = cluster.nodes.stores[0].register("one", Kind::Gateway).await;
    for (connection_id, (from, to)) in (1..).step_by(1000).zip([(2, 0), (0, 2)]) {
        let started = watch_bob(cluster.store(from), 0).await.message().await.unwrap().unwrap();
        let mut connection_ids = connection_id..;
        // A busy machine may interrupt a watch.
        wait_for("an event after the gap", async || {
            let mut resumed = watch_bob(cluster.store(to), started.version).await;
            assert_eq!(resumed.message().await.ok()??.change(), Change::Started);
            assert_eq!(resumed.message().await.ok()??.change(), Change::Compacted);
            let connection_id = connection_ids.next()?;
            cluster.nodes.stores[1].claim(gateway, device("bob", 1), connection_id).await;
            while resumed.message().await.ok()??.change() != Change::Claimed {}
            Some(())
        })
        .await;
    }
    cluster.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_ends_a_presence_stream_instead_of_sending_heartbeats() {
    let cluster = SickCluster::start().await;
    let stream = PresenceClient::open(cluster.store(0)).await;
    stream.change_users(&["bob"], &[]);
    cluster.isolate_first();
    assert_eq!(wait_for_error(stream.responses).await.code(), Code::Unavailable);
    cluster.nodes.shutdown().await;
}
