//! What only a client of the SDK meets: a network that loses and delays its writes.

use std::{net::SocketAddr, time::Duration};

use switchboard_api::v1::WriteOutcome;
use switchboard_harness::TIMEOUT;
use switchboard_replicated::{ReplicatedStore, ValueError};
use switchboard_sdk::{Client, ClientOptions};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use crate::copies::{Copies, read, wait_until};

const DELAYED: &[u8] = b"delayed";

/// A connection that the proxy has stopped, with the bytes that the node has not got.
struct HeldConnection {
    client: TcpStream,
    node: TcpStream,
    unsent: Vec<u8>,
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

async fn read_chunk(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut chunk = Vec::with_capacity(64 << 10);
    (stream.read_buf(&mut chunk).await.ok()? > 0).then_some(chunk)
}

/// Passes bytes on until the client sends [`DELAYED`].
async fn relay(mut client: TcpStream, node: SocketAddr) -> Option<HeldConnection> {
    let mut node = TcpStream::connect(node).await.ok()?;
    loop {
        tokio::select! {
            chunk = read_chunk(&mut node) => client.write_all(&chunk?).await.ok()?,
            chunk = read_chunk(&mut client) => {
                let unsent = chunk?;
                if contains(&unsent, DELAYED) {
                    return Some(HeldConnection { client, node, unsent });
                }
                node.write_all(&unsent).await.ok()?;
            }
        }
    }
}

/// Starts a node behind a proxy, and returns the address of the proxy too.
async fn start_behind_proxy(
    copies: &Copies,
    held: mpsc::Sender<HeldConnection>,
) -> (ReplicatedStore, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = listener.local_addr().unwrap();
    let (id, node) = copies.peers[0];
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let held = held.clone();
            tokio::spawn(async move { held.send(relay(client, node).await?).await.ok() });
        }
    });
    let options = copies.options_with(id, &[(id, proxy)]).listen(node);
    (ReplicatedStore::start(options).await.unwrap(), proxy.to_string())
}

#[tokio::test]
async fn a_dropped_write_that_the_network_delivers_late_does_not_undo_a_logout() {
    let copies = Copies::new(1);
    let (sender, mut connections) = mpsc::channel(1);
    let (store, proxy) = start_behind_proxy(&copies, sender).await;
    let values = Client::connect(&[proxy], ClientOptions::default()).unwrap().values();
    values.put("login", "ann", None).await.unwrap();
    let mut held = tokio::select! {
        result = values.put("login", DELAYED, None) => panic!("not delayed: {result:?}"),
        held = connections.recv() => held.unwrap(),
    };
    drop(held.client);
    assert!(values.delete("login").await.unwrap());

    held.node.write_all(&held.unsent).await.unwrap();
    // The protobuf of a response with one result, which has only its outcome.
    let superseded = [0x0a, 2, 0x10, WriteOutcome::Superseded as u8];
    let refusal =
        async { while !contains(&read_chunk(&mut held.node).await.unwrap(), &superseded) {} };
    tokio::time::timeout(TIMEOUT, refusal).await.expect("the node refuses the late write");
    assert_eq!(read(&values, "login").await, None);
    drop(held.node);
    store.close().await.unwrap();
}

#[tokio::test]
async fn an_unanswered_write_may_have_taken_effect_and_an_unsent_one_has_not() {
    let copies = Copies::new(1);
    let options = ClientOptions::default().with_deadline(Duration::from_secs(1));
    let put_through = async |address: String| {
        let client = Client::connect(&[address], options.clone()).unwrap();
        client.values().put("k", DELAYED, None).await.unwrap_err()
    };
    let unsent = put_through(copies.peers[0].1.to_string()).await;
    assert!(
        matches!(unsent, ValueError::Cluster(_)) && !unsent.may_have_taken_effect(),
        "{unsent}"
    );

    let (sender, connections) = mpsc::channel(1);
    let (store, proxy) = start_behind_proxy(&copies, sender).await;
    // On a busy machine, the deadline may pass before the write is sent.
    let mut last_error = None;
    wait_until("the proxy holds a write", async || {
        last_error = Some(put_through(proxy.clone()).await);
        !connections.is_empty()
    })
    .await;
    let unanswered = last_error.unwrap();
    assert!(matches!(unanswered, ValueError::Cluster(_)) && unanswered.may_have_taken_effect());
    drop(connections);
    store.clone().close().await.unwrap();
    assert!(!store.put("k", "v", None).await.unwrap_err().may_have_taken_effect());
}
