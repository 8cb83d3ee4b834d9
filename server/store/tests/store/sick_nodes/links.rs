//! Links between nodes that a test can cut.

use std::{future::poll_fn, net::SocketAddr, pin::pin, sync::Arc, task::Poll};

use parking_lot::Mutex;
use prost::Message as _;
use switchboard_api::v1::{PeerCalls, PeerHello};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{broadcast, watch},
};

/// As `cut_from`, cuts the connections of all nodes.
pub(super) const ALL_NODES: u64 = 0;
/// As `cut_from`, cuts no connection.
pub(super) const NO_NODE: u64 = u64::MAX;
/// As `cut_from`, cuts the connections of clients. They stay open, as if their packets were dropped.
pub(super) const ALL_CLIENTS: u64 = u64::MAX - 1;
/// As `cut_from`, drops what clients send. They still receive, and still answer the node's pings.
pub(super) const CLIENT_REQUESTS: u64 = u64::MAX - 2;

const OBSERVED_FRAMES_MAX: usize = 1 << 14;

/// Forwards the connections to one node, except those of the node that is set.
pub(super) struct NodeRelay {
    pub(super) address: SocketAddr,
    pub(super) cut_from: watch::Sender<u64>,
    /// Each frame that a caller sends, with the address of its connection.
    pub(super) frames: broadcast::Sender<(SocketAddr, Vec<u8>)>,
}

impl NodeRelay {
    pub(super) async fn start(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (cut_from, cut) = watch::channel(NO_NODE);
        let frames = broadcast::Sender::new(OBSERVED_FRAMES_MAX);
        let observers = frames.clone();
        tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                tokio::spawn(relay(caller, node, cut.clone(), observers.clone()));
            }
        });
        Self { address, cut_from, frames }
    }
}

async fn relay(
    mut caller: TcpStream,
    node: SocketAddr,
    mut cut: watch::Receiver<u64>,
    observers: broadcast::Sender<(SocketAddr, Vec<u8>)>,
) -> Option<()> {
    let caller_address = caller.peer_addr().ok()?;
    let mut node = TcpStream::connect(node).await.ok()?;
    [&caller, &node].iter().try_for_each(|socket| socket.set_nodelay(true)).ok()?;
    let (mut from_caller, mut to_caller) = caller.split();
    let (mut from_node, mut to_node) = node.split();
    let caller_id = Arc::new(Mutex::new(None));
    let refused = cut.clone();
    let forward = async {
        let mut is_first_data = true;
        let mut frame = vec![0; b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".len()];
        from_caller.read_exact(&mut frame).await.ok()?;
        while !is_cut(*caller_id.lock(), *refused.borrow()) {
            let is_lost = *refused.borrow() == CLIENT_REQUESTS && *caller_id.lock() == Some(CLIENT);
            if !is_lost || is_ping_answer(&frame) {
                to_node.write_all(&frame).await.ok()?;
            }
            frame.resize(FRAME_HEAD_BYTES, 0);
            from_caller.read_exact(&mut frame).await.ok()?;
            let len = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize;
            frame.resize(FRAME_HEAD_BYTES + len, 0);
            from_caller.read_exact(&mut frame[FRAME_HEAD_BYTES..]).await.ok()?;
            // Sending fails unless a test observes the frames.
            let _ = observers.send((caller_address, frame.clone()));
            // A node begins with an empty request for the release, and says hello afterwards.
            let has_content = frame[3] == DATA_FRAME && len > MESSAGE_HEAD_BYTES;
            if has_content && std::mem::take(&mut is_first_data) {
                *caller_id.lock() =
                    Some(read_hello(&frame).map_or(CLIENT, |hello| hello.from_node_id));
            }
        }
        Some(())
    };
    let mut copy_responses = pin!(tokio::io::copy(&mut from_node, &mut to_caller));
    let backward = poll_fn(|context| {
        // A cut waits for this borrow to end, so no response passes after the cut.
        let cut_from = refused.borrow();
        if is_cut(*caller_id.lock(), *cut_from) {
            return Poll::Ready(());
        }
        copy_responses.as_mut().poll(context).map(drop)
    });
    tokio::select! {
        _ = forward => {}
        () = backward => {}
        _ = cut.wait_for(|id| is_cut(*caller_id.lock(), *id)) => {}
    }
    let is_silenced = |id: &u64| *id == ALL_CLIENTS && is_cut(*caller_id.lock(), *id);
    cut.wait_for(|id| !is_silenced(id)).await.ok().map(drop)
}

fn is_cut(caller_id: Option<u64>, cut_from: u64) -> bool {
    match caller_id {
        None => false,
        Some(CLIENT) => cut_from == ALL_CLIENTS,
        Some(node_id) => cut_from == node_id || cut_from == ALL_NODES,
    }
}

fn is_ping_answer(frame: &[u8]) -> bool {
    frame[3] == PING_FRAME && frame[4] == ACK_FLAG
}

/// The id of a caller that is not a node. Its first message may look like a hello without a node.
const CLIENT: u64 = 0;

/// Of HTTP/2.
const FRAME_HEAD_BYTES: usize = 9;
const DATA_FRAME: u8 = 0;
const PING_FRAME: u8 = 6;
const ACK_FLAG: u8 = 1;
/// Of gRPC.
const MESSAGE_HEAD_BYTES: usize = 5;

/// The hello is the first field of the first message, so the rest may be missing.
fn read_hello(frame: &[u8]) -> Option<PeerHello> {
    let mut calls = PeerCalls::default();
    let _ = calls.merge(frame.get(FRAME_HEAD_BYTES + MESSAGE_HEAD_BYTES..)?);
    calls.hello
}
