//! A client in the store's own process.

use std::time::Duration;

use switchboard_api::v1::{ItemStatus, ack_request};
use switchboard_sdk::{Client, ClientOptions};
use switchboard_store::Environment;
use tokio::{
    runtime::{Handle, Runtime},
    sync::oneshot,
};

use crate::harness::{address, assert_status, config, device, message, single, start};

#[tokio::test(flavor = "multi_thread")]
async fn messages_pass_in_memory_and_are_answered_on_the_runtime_of_their_call() {
    let dir = tempfile::tempdir().unwrap();
    // gRPC would get no answer at this address.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut config = config(dir.path());
    let environment = Environment::default();
    config.advertise = silent.local_addr().unwrap().to_string();
    let options = ClientOptions::default().with_in_process_network(environment.local.clone());
    let client =
        Client::connect(&[config.advertise.clone()], options.with_stream_per_runtime()).unwrap();
    let server = switchboard_store::start_with(config, environment).await.unwrap();
    let other = Runtime::new().unwrap();
    for (number, runtime) in (0..).zip([Handle::current(), other.handle().clone()]) {
        let (sender, answer) = oneshot::channel();
        let client = client.clone();
        runtime.spawn(async move {
            client.enqueue_then(vec![message("alice", "bob", number, b"hi")], |results| {
                sender.send((single(results).status(), Handle::current().id())).unwrap();
            })
        });
        assert_eq!(answer.await.unwrap(), (ItemStatus::Ok, runtime.id()));
    }
    assert!(server.shutdown().await);
    other.shutdown_background();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ack_that_may_wait_forever_is_applied_without_another_write() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let addresses = [address(&store.server, "store-grpc").to_string()];
    let client = Client::connect(&addresses, ClientOptions::default()).unwrap();
    client.enqueue(vec![message("alice", "bob", 1, b"hi")]).await.unwrap();
    assert_eq!(store.fetch(device("bob", 1)).await.messages.len(), 1);
    let ack = ack_request::Item {
        device: Some(device("bob", 1)),
        up_to_seq: u64::MAX,
        ..Default::default()
    };
    let result = single(client.ack_within(vec![ack], Duration::MAX).await.unwrap());
    assert_status(result.status, ItemStatus::Ok);
    assert!(store.fetch(device("bob", 1)).await.messages.is_empty());
}
