//! Batched look-ups: both forms of the reply, and the queue that the tasks of a client share.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::{FutureExt as _, future::try_join_all};
use switchboard_api::{
    limits::ITEMS_PER_BATCH_MAX,
    locate::LocateReply,
    rpc::{AnyMessage, Method as _, client},
    v1::{self, ItemStatus, Read, methods::SessionService, register_request::Kind},
};
use switchboard_sdk::{Client, ClientOptions, LocatedUser, internal::SessionCalls};
use tonic::{Code, Request, client::Grpc, transport::Endpoint};

use crate::{
    cells,
    harness::{TestStore, address, device, start},
    retries::{DEADLINE, wait_until},
    shard_moves::start_with_spare_node,
};

async fn connect(store: &TestStore) -> Client {
    let options = ClientOptions::default().with_deadline(Duration::from_secs(600));
    let client =
        Client::connect(&[address(&store.server, "store-grpc").to_string()], options).unwrap();
    client.ready(DEADLINE).await.unwrap();
    client
}

/// The status of each user, and the ids of the user's connections at the gateway `edge`.
fn summarize<'a>(users: impl Iterator<Item = LocatedUser<'a>>) -> Vec<(ItemStatus, Vec<u64>)> {
    let mut summary = Vec::new();
    for user in users {
        let named = user.sessions().filter(|(_, it)| user.gateway_name(it) == Some("edge"));
        summary.push((user.status(), named.map(|(_, it)| it.connection_id).collect()));
    }
    summary
}

#[tokio::test(flavor = "multi_thread")]
async fn results_keep_their_order_over_shards_and_nodes_with_repeated_and_invalid_users() {
    let mut nodes = start_with_spare_node().await;
    let edge = nodes.stores[0].register("edge", Kind::Gateway).await;
    for shard in 0..4 {
        let connection_id = 1 + u64::from(shard);
        nodes.stores[0].claim(edge, device(&cells::user_in(shard), 1), connection_id).await;
    }
    let mut users = Vec::new();
    let mut expected = Vec::new();
    for shard in [3, 0, 3, 2, 1, 0] {
        users.extend([cells::user_in(shard), "x".repeat(65), "nobody".into()].map(Bytes::from));
        expected.push((ItemStatus::Ok, vec![1 + u64::from(shard)]));
        expected.extend([(ItemStatus::Invalid, vec![]), (ItemStatus::Ok, vec![])]);
    }
    let client = connect(&nodes.stores[0]).await;
    for read in [Read::Local, Read::Lease, Read::Linearizable] {
        for store in &mut nodes.stores {
            for packed in [false, true] {
                let request = v1::LocateRequest { users: users.clone(), read: read.into(), packed };
                wait_until("the node answers for all shards", async || {
                    let Ok(response) = store.sessions.locate(request.clone()).await else {
                        return false;
                    };
                    assert_eq!(response.get_ref().results.is_empty(), packed);
                    let reply = LocateReply::from_response(response.into_inner(), users.len());
                    summarize(reply.unwrap().users()) == expected
                })
                .await;
            }
        }
        wait_until("the client joins the answers of all leaders", async || {
            summarize(client.locate_view(&users, read).await.unwrap().users()) == expected
        })
        .await;
        assert_eq!(client.locate_view(&users[..0], read).await.unwrap().users().len(), 0);
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_request_gets_an_error_and_the_connection_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let url = format!("http://{}", address(&store.server, "store-grpc"));
    let mut grpc = Grpc::new(Endpoint::from_shared(url).unwrap().connect_lazy());
    let mut locate = async |encoded: &'static [u8]| {
        let request = Request::new(AnyMessage::new(Bytes::from_static(encoded)).into());
        client::call(&mut grpc, SessionService::Locate::PATH, request).await
    };
    for malformed in [&b"\x0a\x04bob"[..], b"\x08\x01", b"\x0a\xff\xff\xff\xff\x0f", b"\0"] {
        assert_eq!(locate(malformed).await.unwrap_err().code(), Code::Internal);
    }
    assert!(locate(b"\x0a\x03bob").await.is_ok());
    store.server.shutdown().await;
}

/// The test has one thread, so no batch leaves before the queue is full.
#[tokio::test]
async fn more_calls_than_the_queue_holds_get_their_own_users_although_others_are_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let client = connect(&store).await;
    let directory = client.directory();
    let gateway = directory.gateway("edge").await.unwrap();
    let users = ["alice", "bob", "carol"];
    let mut connections = Vec::new();
    for (number, user) in (1..).zip(users) {
        connections.push(gateway.connect((user, number), SystemTime::now()).await.unwrap());
    }
    let mut calls = Vec::new();
    for _ in 0..SessionCalls::QUEUED_MAX / ITEMS_PER_BATCH_MAX - 1 {
        let filler = client.locate_view(&[""; ITEMS_PER_BATCH_MAX], Read::Lease);
        assert!(filler.now_or_never().is_none());
    }
    for index in 0..ITEMS_PER_BATCH_MAX {
        assert!(directory.locate("nobody").now_or_never().is_none());
        let mut call = Box::pin(directory.locate(users[index % 3]));
        assert!((&mut call).now_or_never().is_none());
        calls.push(call);
    }
    for (index, sessions) in try_join_all(calls).await.unwrap().iter().enumerate() {
        assert_eq!(usize::from(sessions[0].device.device), 1 + index % 3);
    }
    store.server.shutdown().await;
}
