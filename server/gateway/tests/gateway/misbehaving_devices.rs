//! Devices that misuse the gateway for a long time, over real sockets. Each is refused or
//! disconnected, while two other devices exchange messages without a disturbance.

use std::{net::SocketAddr, time::Duration};

use crate::in_process::{TestCluster, gateway_config, start_gateway};
use crate::support::{certificates::Certificates, raw_device::RawDevice};
use crate::test_device::TestDevice;
use bytes::Bytes;
use switchboard_api::device::v1::{
    Ack, ClientFrame, Send, client_frame, error::Code, server_frame::Frame,
};
use switchboard_device::{Connection, Trust};
use switchboard_harness::{TIMEOUT, with_timeout};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
};

/// Two well-behaved devices that send each other messages.
struct DevicePair {
    ann: TestDevice,
    ben: TestDevice,
    exchanges: u32,
}

impl DevicePair {
    async fn connect(cluster: &TestCluster) -> Self {
        let gateways = vec![cluster.gateway.tcp_address()];
        let mut pair = Self {
            ann: TestDevice::start("ann", gateways.clone()),
            ben: TestDevice::start("ben", gateways),
            exchanges: 0,
        };
        pair.ann.wait_for_backlog().await;
        pair.ben.wait_for_backlog().await;
        pair
    }

    /// Sends a message in each direction, and checks that neither device had to reconnect.
    async fn exchange_messages(&mut self) {
        self.exchanges += 1;
        let text = self.exchanges.to_string();
        self.ann.send_text("ben", &text);
        assert_eq!(self.ben.next_message().await.body, text);
        self.ben.send_text("ann", &text);
        assert_eq!(self.ann.next_message().await.body, text);
        assert_eq!((self.ann.device.stats().connects, self.ben.device.stats().connects), (1, 1));
    }
}

fn send(n: u128, to: &str, body: usize) -> client_frame::Frame {
    client_frame::Frame::Send(Send {
        message_id: Bytes::copy_from_slice(&n.to_be_bytes()),
        to_user: Bytes::copy_from_slice(to.as_bytes()),
        body: vec![b'x'; body].into(),
        ..Send::default()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_reads_too_slowly_is_disconnected() {
    let cluster = TestCluster::start_with(|config| {
        config.write_stall_ms = 1_500;
        // The window is large enough to exceed the operating system's buffers.
        config.window_default = 1_024;
        config.sends_per_second = 100_000;
    })
    .await;
    let mut pair = DevicePair::connect(&cluster).await;
    // A small receive buffer, like that of a device on a slow network.
    let mut slow = RawDevice::with_receive_buffer(&cluster, 4 * 1024).await;
    slow.log_in("slow").await;
    let gateways = vec![cluster.gateway.tcp_address()];
    let fan = TestDevice::start("fan", gateways);
    let body = "x".repeat(60_000);
    for _ in 0..200 {
        fan.send_text("slow", &body);
    }
    let started = tokio::time::Instant::now();
    let mut byte = [0];
    let mut read = 0_u64;
    loop {
        assert!(started.elapsed() < TIMEOUT, "the device was not disconnected");
        tokio::time::sleep(Duration::from_millis(50)).await;
        pair.exchange_messages().await;
        match with_timeout("a byte or the end", slow.stream.read(&mut byte)).await {
            Ok(0) | Err(_) => break,
            Ok(count) => read += count as u64,
        }
        // The gateway has closed the connection; the device could still read what is in the
        // operating system's buffers.
        if cluster.locate("slow").await.is_empty() {
            break;
        }
    }
    assert!(read < 4_096, "{read}");
    // No message is lost: the device gets them all on its next connection.
    let mut back = TestDevice::start("slow", vec![cluster.gateway.tcp_address()]);
    for _ in 0..200 {
        assert_eq!(back.next_message().await.body.len(), body.len());
    }
    pair.exchange_messages().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_never_acknowledges_gets_one_window() {
    let cluster = TestCluster::start().await;
    let mut pair = DevicePair::connect(&cluster).await;
    let mut greedy = RawDevice::connect(&cluster).await;
    greedy.log_in("greedy").await;
    let fan = TestDevice::start("fan", vec![cluster.gateway.tcp_address()]);
    for n in 0..200 {
        fan.send_text("greedy", &n.to_string());
    }
    for n in 0..64 {
        let Some(Frame::Deliver(deliver)) = greedy.next_frame().await else { panic!("no message") };
        assert_eq!(deliver.message.unwrap().body, n.to_string());
    }
    for _ in 0..20 {
        pair.exchange_messages().await;
    }
    // The next frame is the Pong: no further message was sent.
    greedy.check_gateway_answers().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_from_one_address_are_limited() {
    const LIMIT: u32 = 200;
    let cluster = TestCluster::start().await;
    let mut pair = DevicePair::connect(&cluster).await;
    let mut config = gateway_config(cluster.store_address, "gateway-2");
    config.connections_per_address_max = LIMIT;
    config.limit_loopback = true;
    let second = start_gateway(config).await;
    let mut open = Vec::new();
    let mut refused = 0;
    for n in 0..2_000_u32 {
        let mut raw = RawDevice::connect_to(&second).await;
        if n < LIMIT {
            raw.log_in(&format!("many-{n}")).await;
            open.push(raw);
            continue;
        }
        raw.expect_close(Code::TooManyConnections).await;
        refused += 1;
        if n % 200 == 0 {
            pair.exchange_messages().await;
        }
    }
    assert_eq!(refused, 2_000 - LIMIT);
    for raw in &mut open {
        raw.check_gateway_answers().await;
    }
    // Closed connections no longer count towards the limit.
    drop(open);
    with_timeout("a free place", async {
        loop {
            let mut raw = RawDevice::connect_to(&second).await;
            raw.write_frame(client_frame::Frame::Hello(crate::support::raw_device::hello("late")))
                .await;
            if matches!(raw.next_frame().await, Some(Frame::Welcome(_))) {
                return;
            }
        }
    })
    .await;
    with_timeout("the shutdown", second.server.shutdown()).await;
    cluster.shutdown().await;
}

/// Starts a proxy in front of `gateway` that sends this header before the data of its clients.
async fn start_proxy(gateway: SocketAddr, header: String) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(gateway).await.unwrap();
            server.write_all(header.as_bytes()).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });
    address
}

/// Logs in. Returns the connection, or the code of the refusal.
async fn log_in(gateway: &str, trust: &Trust, user: &str) -> Result<Connection, Code> {
    let gateway = gateway.parse().unwrap();
    let connecting = Connection::connect_with(&gateway, Some(trust), TIMEOUT);
    let mut connection = connecting.await.unwrap();
    let hello = client_frame::Frame::Hello(crate::support::raw_device::hello(user));
    connection.send(&ClientFrame { frame: Some(hello) }).await.unwrap();
    match with_timeout("an answer", connection.next()).await.unwrap().unwrap().frame {
        Some(Frame::Welcome(_)) => Ok(connection),
        Some(Frame::Error(error)) => Err(error.code()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_behind_a_trusted_proxy_are_limited_by_their_own_addresses() {
    let certificates = Certificates::new();
    let cluster = TestCluster::start_with(|config| {
        certificates.configure(config);
        config.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
        config.connections_per_address_max = 1;
        config.limit_loopback = true;
    })
    .await;
    let mut open = Vec::new();
    for (number, (scheme, listener)) in
        [("tcp", "tcp"), ("tls", "tls"), ("ws", "ws"), ("wss", "tls")].into_iter().enumerate()
    {
        let gateway = cluster.gateway.listener_address(&format!("gateway-{listener}"));
        for client in [2 * number, 2 * number + 1] {
            let header = format!("PROXY TCP4 203.0.113.{client} 10.0.0.1 56324 443\r\n");
            let proxy = format!("{scheme}://{}", start_proxy(gateway, header).await);
            open.push(
                log_in(&proxy, &certificates.trust, &format!("first-{client}")).await.unwrap(),
            );
            let second = log_in(&proxy, &certificates.trust, &format!("second-{client}")).await;
            assert_eq!(second.unwrap_err(), Code::TooManyConnections, "{scheme}");
        }
    }
    // Without a header the address of the device is unknown.
    for scheme in ["tcp", "tls"] {
        let gateway = format!(
            "{scheme}://{}",
            cluster.gateway.listener_address(&format!("gateway-{scheme}"))
        );
        let unnamed = log_in(&gateway, &certificates.trust, "carol").await;
        assert_eq!(unnamed.unwrap_err(), Code::Protocol, "{scheme}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_bytes_affect_no_other_device() {
    let cluster = TestCluster::start().await;
    let mut pair = DevicePair::connect(&cluster).await;
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    for round in 0..100 {
        let mut raw = RawDevice::connect(&cluster).await;
        let garbage: Vec<u8> = (0..4_096)
            .map(|_| {
                // Xorshift64 (Marsaglia 2003).
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                state.to_le_bytes()[0]
            })
            .collect();
        // The gateway may close the connection before all is written.
        let _ = raw.stream.write_all(&garbage).await;
        let _ = raw.stream.shutdown().await;
        let mut answer = Vec::new();
        let _ = with_timeout("the end", raw.stream.read_to_end(&mut answer)).await;
        if round % 20 == 0 {
            pair.exchange_messages().await;
        }
    }
    pair.exchange_messages().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_cannot_misuse_the_ids_of_another() {
    let cluster = TestCluster::start().await;
    let mut pair = DevicePair::connect(&cluster).await;
    let mut bert = RawDevice::connect_as(&cluster, "bert").await;

    // Mallory sends a message with the id that alice is about to use.
    let mut mallory = RawDevice::connect_as(&cluster, "mallory").await;
    mallory.write_frame(send(1, "bert", 5)).await;
    assert!(matches!(mallory.next_frame().await, Some(Frame::Accepted(a)) if !a.duplicate));
    let mut alice = RawDevice::connect_as(&cluster, "alice").await;
    alice.write_frame(send(1, "bert", 5)).await;
    // An id belongs to its sender, so alice's message is not a duplicate.
    assert!(matches!(alice.next_frame().await, Some(Frame::Accepted(a)) if !a.duplicate));
    let mut seqs = Vec::new();
    for from in ["mallory", "alice"] {
        let Some(Frame::Deliver(deliver)) = bert.next_frame().await else { panic!("no message") };
        let message = deliver.message.unwrap();
        assert_eq!(message.from.unwrap().user, from);
        seqs.push(message.seq);
    }

    // An acknowledgement from mallory concerns mallory's mailbox only.
    let ack =
        client_frame::Frame::Ack(Ack { up_to_seq: u64::MAX, seqs: seqs.clone(), ..<_>::default() });
    mallory.write_frame(ack).await;
    mallory.check_gateway_answers().await;
    drop(bert);
    let mut back = RawDevice::connect(&cluster).await;
    back.write_frame(client_frame::Frame::Hello(crate::support::raw_device::hello("bert"))).await;
    let Some(Frame::Welcome(welcome)) = back.next_frame().await else { panic!("no welcome") };
    assert_eq!(welcome.backlog, 2, "both messages are still in bert's mailbox");

    // A second Hello, for another user, closes the connection.
    mallory
        .write_frame(client_frame::Frame::Hello(crate::support::raw_device::hello("alice")))
        .await;
    mallory.expect_close(Code::Protocol).await;
    alice.check_gateway_answers().await;
    pair.exchange_messages().await;
    cluster.shutdown().await;
}
