//! The guards of HTTP/2 spare ordinary peers. The tests write the frames themselves.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures::StreamExt as _;
use prost::Message as _;
use switchboard_api::v1::{KeepAliveRequest, KeepAliveResponse};
use switchboard_process::{
    Readiness, Shutdown,
    connections::PortRule,
    grpc::{AcceptedCallers, GrpcOptions, GrpcServer},
    http,
    limits::HTTP2_STREAMS_MAX,
};
use switchboard_transport::{Credentials, KeepAlive, endpoint};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{Notify, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{
    bad_requests::{frame, preface},
    listen,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const WINDOW_BYTES: u32 = 256 << 10;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
/// The flags. On a ping or settings, the first one marks the answer.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

const HEALTH: &str = "/grpc.health.v1.Health/Check";
const KEEP_ALIVE: &str = "/switchboard.v1.GatewayService/KeepAlive";

// Reads nothing until it may. Then answers how many requests have come in the order of their numbers.
switchboard_process::rpcs! {
    |may_read: Notify, caller, requests|
    GatewayService::KeepAlive for [Gateway] => {
        may_read.notified().await;
        let numbers: Vec<_> = requests.map(|it| it.unwrap().incarnation).collect().await;
        let in_order = numbers.into_iter().zip(0..).take_while(|(sent, due)| sent == due).count();
        let (sender, responses) = mpsc::channel(1);
        let response = KeepAliveResponse { lease_ms_left: in_order as u64, ..Default::default() };
        sender.try_send(Ok(response)).unwrap();
        Ok(ReceiverStream::new(responses))
    },
}

/// The server ends with the test.
fn start(may_read: &Arc<Notify>, ping_interval: Duration) -> SocketAddr {
    let window_bytes = Some(WINDOW_BYTES);
    let options = GrpcOptions { health_names: &[], ping_interval, window_bytes, streams_max: None };
    let accepted = AcceptedCallers::default();
    let server = GrpcServer::new(rpcs(may_read), options, &Readiness::new(), accepted);
    let listener = listen(PortRule::GRPC);
    let address = listener.local_addr().unwrap();
    server.spawn(listener, &Shutdown::new());
    address
}

struct ReceivedFrame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

struct RawPeer(TcpStream);

impl RawPeer {
    async fn connect(address: SocketAddr) -> Self {
        let mut peer = Self(TcpStream::connect(address).await.unwrap());
        peer.write(&preface()).await;
        peer.read_until(|it| it.kind == SETTINGS).await;
        peer.write(&frame(SETTINGS, END_STREAM, 0, &[])).await;
        peer.ping().await;
        peer
    }

    async fn write(&mut self, bytes: &[u8]) {
        timeout(TIMEOUT, self.0.write_all(bytes)).await.unwrap().unwrap();
    }

    /// `None` once the connection has ended.
    async fn read(&mut self) -> Option<ReceivedFrame> {
        let mut head = [0; 9];
        timeout(TIMEOUT, self.0.read_exact(&mut head)).await.unwrap().ok()?;
        let [a, b, c, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.0.read_exact(&mut payload).await.ok()?;
        Some(ReceivedFrame { kind, flags, stream: u32::from_be_bytes(stream), payload })
    }

    /// Returns the frames up to the wanted one. The connection must stay open.
    async fn read_until(
        &mut self,
        is_wanted: impl Fn(&ReceivedFrame) -> bool,
    ) -> Vec<ReceivedFrame> {
        let mut frames = Vec::new();
        while !frames.last().is_some_and(&is_wanted) {
            let frame = self.read().await.expect("the connection stays open");
            assert_ne!(frame.kind, GOAWAY, "{}", String::from_utf8_lossy(&frame.payload));
            frames.push(frame);
        }
        frames
    }

    /// Waits until the other side has taken all frames, and returns what it has sent meanwhile.
    async fn ping(&mut self) -> Vec<ReceivedFrame> {
        self.write(&frame(PING, 0, 0, &[0; 8])).await;
        self.read_until(|it| it.kind == PING && it.flags == END_STREAM).await
    }

    async fn read_to_end(&mut self) -> Vec<u8> {
        let mut kinds = Vec::new();
        while let Some(frame) = self.read().await {
            kinds.push(frame.kind);
        }
        kinds
    }
}

/// Begins a call. The headers are not compressed.
fn begin_call(stream: u32, method: &str, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let fields = [(":method", method), (":scheme", "http"), (":authority", "a"), (":path", path)];
    let mut block = Vec::new();
    for (name, value) in fields.iter().chain(more) {
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    frame(HEADERS, END_HEADERS, stream, &block)
}

fn encode_message(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

/// Sends calls that are all cancelled, and then one that must be answered. They arrive at once, as
/// they do at a server that has paused.
async fn cancel_calls(address: SocketAddr, calls: u32, method: &str, path: &str) {
    let call = |stream| {
        let request = frame(DATA, END_STREAM, stream, &encode_message(&[]));
        [begin_call(stream, method, path, &[]), request].concat()
    };
    let mut frames = Vec::new();
    for stream in (1..2 * calls).step_by(2) {
        frames.extend(call(stream));
        frames.extend(frame(RESET, 0, stream, &8_u32.to_be_bytes()));
    }
    let patient = 2 * calls + 1;
    frames.extend(call(patient));
    let mut client = RawPeer::connect(address).await;
    client.write(&frames).await;
    client.read_until(|it| it.stream == patient && it.kind == DATA).await;
}

#[tokio::test]
async fn callers_that_give_up_during_a_pause_harm_no_other_call() {
    let address = start(&Arc::default(), TIMEOUT);
    cancel_calls(address, 3 * HTTP2_STREAMS_MAX, "POST", HEALTH).await;
}

#[tokio::test]
async fn requests_that_are_given_up_at_the_http_port_harm_no_other() {
    let shutdown = Shutdown::new();
    let listener = listen(PortRule::HTTP);
    let address = http::serve(listener, &Readiness::new(), axum::Router::new(), &shutdown).unwrap();
    cancel_calls(address, 1_000, "GET", "/healthz").await;
}

#[tokio::test]
async fn a_window_full_of_the_smallest_requests_slows_the_client_down_and_all_arrive() {
    let may_read = Arc::default();
    let mut client = RawPeer::connect(start(&may_read, TIMEOUT)).await;
    let mut frames = begin_call(1, "POST", KEEP_ALIVE, &[]);
    let mut window_bytes = WINDOW_BYTES as usize;
    let mut requests = 0;
    loop {
        let mut request =
            KeepAliveRequest { incarnation: requests, ..Default::default() }.encode_to_vec();
        if requests % 5_000 == 1 {
            // An unknown field of 2,048 bytes makes a large frame among the small ones.
            request.extend([0xfa, 0x7f, 0x80, 0x10].iter().chain(&[0; 2_048]));
        }
        let message = encode_message(&request);
        let Some(rest) = window_bytes.checked_sub(message.len()) else { break };
        window_bytes = rest;
        frames.extend(frame(DATA, 0, 1, &message));
        requests += 1;
    }
    client.write(&frames).await;
    client.ping().await;
    let later = client.ping().await;
    assert!(later.iter().all(|it| it.kind != WINDOW_UPDATE), "nothing has been read");

    may_read.notify_one();
    client.read_until(|it| it.kind == WINDOW_UPDATE && it.stream == 1).await;
    client.write(&frame(DATA, END_STREAM, 1, &[])).await;
    let answer = client.read_until(|it| it.kind == DATA).await.pop().unwrap();
    assert_eq!(KeepAliveResponse::decode(&answer.payload[5..]).unwrap().lease_ms_left, requests);
}

#[tokio::test]
async fn a_cancelled_stream_gives_the_window_of_its_unread_requests_back() {
    let mut client = RawPeer::connect(start(&Arc::default(), TIMEOUT)).await;
    client.write(&begin_call(1, "POST", KEEP_ALIVE, &[])).await;
    client.write(&frame(DATA, 0, 1, &[0; 128]).repeat(WINDOW_BYTES as usize / 128)).await;
    client.write(&frame(RESET, 0, 1, &8_u32.to_be_bytes())).await;
    let mut granted_bytes = 0;
    // `h2` announces no small remainder.
    while granted_bytes < WINDOW_BYTES / 2 {
        let update = client.read_until(|it| it.kind == WINDOW_UPDATE).await.pop().unwrap();
        granted_bytes += u32::from_be_bytes(update.payload.try_into().unwrap());
    }
}

#[tokio::test]
async fn a_flood_of_empty_frames_ends_the_connection() {
    let mut client = RawPeer::connect(start(&Arc::default(), TIMEOUT)).await;
    let flood = [begin_call(1, "POST", KEEP_ALIVE, &[]), frame(DATA, 0, 1, &[]).repeat(102)];
    client.write(&flood.concat()).await;
    assert!(client.read_to_end().await.contains(&GOAWAY));
}

#[tokio::test]
async fn the_server_ends_a_call_at_its_timeout() {
    let mut client = RawPeer::connect(start(&Arc::default(), TIMEOUT)).await;
    client.write(&begin_call(1, "POST", KEEP_ALIVE, &[("grpc-timeout", "1m")])).await;
    let answer = client.read_until(|it| it.stream == 1).await.pop().unwrap();
    assert_eq!((answer.kind, answer.flags), (HEADERS, END_HEADERS | END_STREAM));
}

#[tokio::test]
async fn a_client_that_answers_no_ping_loses_its_connection() {
    let address = start(&Arc::default(), Duration::from_millis(20));
    let mut client = RawPeer(TcpStream::connect(address).await.unwrap());
    client.write(&preface()).await;
    assert!(client.read_to_end().await.contains(&PING));
}

#[tokio::test]
async fn our_client_keeps_a_connection_with_many_small_unread_responses() {
    const RESPONSES: usize = 15_000;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let keep_alive = KeepAlive { interval: TIMEOUT, timeout: TIMEOUT };
    let endpoint = endpoint(&address, TIMEOUT, keep_alive, &Credentials::default()).unwrap();
    let mut client = HealthClient::new(endpoint.connect_lazy());
    let serve = async {
        let mut server = RawPeer(listener.accept().await.unwrap().0);
        server.0.read_exact(&mut [0; 24]).await.unwrap();
        server.write(&frame(SETTINGS, 0, 0, &[])).await;
        server.read_until(|it| it.kind == HEADERS).await;
        server.write(&frame(SETTINGS, END_STREAM, 0, &[])).await;
        // The status 200, from the static table.
        server.write(&frame(HEADERS, END_HEADERS, 1, &[0x88])).await;
        server.write(&frame(DATA, 0, 1, &encode_message(&[])).repeat(RESPONSES)).await;
        server.ping().await;
        server
    };
    let (watch, _server) = tokio::join!(client.watch(HealthCheckRequest::default()), serve);
    let mut responses = watch.unwrap().into_inner();
    for _ in 0..RESPONSES {
        responses.message().await.unwrap().unwrap();
    }
}
