//! Every transport: TCP, TLS, QUIC, and WebSocket with and without TLS.

use std::time::Duration;

use crate::bad_requests::{oversized_handshake, tls12_handshake};
use crate::in_process::{TestCluster, gateway_config, start_gateway};
use crate::support::{certificates::Certificates, retry_until_some};
use crate::test_device::TestDevice;
use bytes::BytesMut;
use prost::Message as _;
use switchboard_api::{
    device::v1::{
        ClientFrame, Hello, Ping, ServerFrame, client_frame,
        error::Code,
        server_frame::{self, Frame},
    },
    frame,
};
use switchboard_device::{ConnectError, Connection, GatewayAddress};
use switchboard_harness::with_timeout;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

fn frame(frame: client_frame::Frame) -> ClientFrame {
    ClientFrame { frame: Some(frame) }
}

fn hello(user: &str) -> ClientFrame {
    let user = user.to_owned().into();
    frame(client_frame::Frame::Hello(Hello { user, device: 1, ..Hello::default() }))
}

async fn next_frame(connection: &mut Connection) -> Option<Frame> {
    with_timeout("a frame", connection.next()).await.unwrap().and_then(|frame| frame.frame)
}

/// Logs in as `user`. Returns the connection and the epoch of its session.
async fn log_in(
    gateway: &GatewayAddress,
    certificates: &Certificates,
    user: &str,
) -> (Connection, u64) {
    let connecting = Connection::connect_with(gateway, Some(&certificates.trust), CONNECT_TIMEOUT);
    let mut connection = connecting.await.unwrap();
    connection.send(&hello(user)).await.unwrap();
    let Some(Frame::Welcome(welcome)) = next_frame(&mut connection).await else {
        panic!("no welcome")
    };
    assert!(matches!(next_frame(&mut connection).await, Some(Frame::Drained(_))));
    (connection, welcome.epoch)
}

async fn check_gateway_answers(connection: &mut Connection) {
    let ping = frame(client_frame::Frame::Ping(Ping { nonce: 9 }));
    connection.send(&ping).await.unwrap();
    assert!(matches!(next_frame(connection).await, Some(Frame::Pong(pong)) if pong.nonce == 9));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_exchange_messages_over_every_transport() {
    let certificates = Certificates::new();
    let cluster = TestCluster::start_with(|config| certificates.configure(config)).await;
    let gateway = &cluster.gateway;
    let addresses = [
        ("tcp", gateway.tcp_address()),
        ("tls", gateway.secure_address("tls")),
        ("quic", gateway.secure_address("quic")),
        ("ws", gateway.web_socket_address()),
        ("wss", gateway.secure_address("wss")),
    ];
    let mut devices: Vec<TestDevice> = addresses
        .iter()
        .map(|(user, address)| {
            let trust = certificates.trust.clone();
            TestDevice::start_with(user, vec![address.clone()], |options| {
                options.trust = Some(trust)
            })
        })
        .collect();
    for device in &mut devices {
        device.wait_for_backlog().await;
    }
    // Each device sends a body of many TLS records and packets, and then a small body.
    let large = "x".repeat(60_000);
    for (from, (_, address)) in addresses.iter().enumerate() {
        let to = (from + 1) % addresses.len();
        let ids = [
            devices[from].send_text(addresses[to].0, &large),
            devices[from].send_text(addresses[to].0, "small"),
        ];
        for (id, length) in ids.into_iter().zip([large.len(), 5]) {
            let message = devices[to].next_message().await;
            assert_eq!((message.message_id, message.body.len()), (id, length), "{address}");
        }
    }
    for device in &devices {
        assert_eq!(device.device.stats().connects, 1);
        with_timeout("a goodbye", device.device.shutdown()).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quic_connection_survives_a_new_address_of_the_device() {
    let certificates = Certificates::new();
    let cluster = TestCluster::start_with(|config| certificates.configure(config)).await;
    let quic = cluster.gateway.secure_address("quic");
    let (mut bob, epoch) = log_in(&quic, &certificates, "bob").await;
    let alice = TestDevice::start("alice", vec![cluster.gateway.tcp_address()]);

    let mut addresses = vec![bob.quic_address().unwrap()];
    for round in 0..3_u64 {
        assert!(bob.rebind().unwrap());
        let address = bob.quic_address().unwrap();
        assert!(!addresses.contains(&address));
        addresses.push(address);
        // The gateway learns the new address from the next packet of the device.
        check_gateway_answers(&mut bob).await;
        alice.send_text("bob", &round.to_string());
        let Some(Frame::Deliver(deliver)) = next_frame(&mut bob).await else {
            panic!("no message")
        };
        let message = deliver.message.unwrap();
        assert_eq!(message.body, round.to_string());
        assert!(message.seq > epoch);
        let ack = switchboard_api::device::v1::Ack { up_to_seq: message.seq, ..<_>::default() };
        bob.send(&frame(client_frame::Frame::Ack(ack))).await.unwrap();
    }

    // The device library keeps its connection too.
    let mut carol = TestDevice::start_with("carol", vec![quic], |options| {
        options.trust = Some(certificates.trust.clone());
    });
    carol.wait_for_backlog().await;
    carol.device.network_changed();
    alice.send_text("carol", "and on");
    assert_eq!(carol.next_message().await.body, "and on");
    assert_eq!(carol.device.stats().connects, 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_reconnects_resumes_its_tls_session() {
    let certificates = Certificates::new();
    let cluster = TestCluster::start_with(|config| certificates.configure(config)).await;
    for scheme in ["tls", "wss"] {
        let address = cluster.gateway.secure_address(scheme);
        let (first, _) = log_in(&address, &certificates, "alice").await;
        assert!(!first.is_resumed(), "{scheme}");
        drop(first);
        for _ in 0..3 {
            let (mut again, _) = log_in(&address, &certificates, "alice").await;
            assert!(again.is_resumed(), "{scheme}");
            check_gateway_answers(&mut again).await;
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_certificate_needs_no_restart_and_closes_no_connection() {
    let certificates = Certificates::new();
    let cluster = TestCluster::start_with(|config| certificates.configure(config)).await;
    let addresses = ["tls", "quic"].map(|scheme| cluster.gateway.secure_address(scheme));
    let mut open = Vec::new();
    for (address, user) in addresses.iter().zip(["alice", "bob"]) {
        open.push(log_in(address, &certificates, user).await.0);
    }
    // Another authority signs the new certificate, so that the test can tell it from the old one.
    let others = certificates.replace_by_another_authority();
    let connect = async |address: &GatewayAddress, certificates: &Certificates| {
        Connection::connect_with(address, Some(&certificates.trust), CONNECT_TIMEOUT).await
    };
    for address in &addresses {
        with_timeout("the new certificate", async {
            while connect(address, &others).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
    }
    for connection in &mut open {
        check_gateway_answers(connection).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_reject_a_gateway_with_an_untrusted_certificate() {
    let certificates = Certificates::new();
    let others = Certificates::new();
    let cluster = TestCluster::start_with(|config| certificates.configure(config)).await;
    for scheme in ["tls", "wss", "quic"] {
        let address = cluster.gateway.secure_address(scheme);
        let refused =
            Connection::connect_with(&address, Some(&others.trust), CONNECT_TIMEOUT).await;
        assert!(matches!(refused, Err(ConnectError::Io(_) | ConnectError::Quic(_))), "{refused:?}");
        let untrusted = Connection::connect_with(&address, None, CONNECT_TIMEOUT).await;
        assert!(matches!(untrusted, Err(ConnectError::NoTrust)), "{untrusted:?}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_silent_and_replayed_tls_connections_are_closed() {
    let certificates = Certificates::new();
    let cluster = TestCluster::start_with(|config| {
        certificates.configure(config);
        config.hello_timeout_ms = 1_000;
    })
    .await;
    let address = cluster.gateway.listener_address("gateway-tls");

    // Bytes that are not TLS get an alert, a record of type 21.
    let mut garbage = TcpStream::connect(address).await.unwrap();
    garbage.write_all(&[0x55; 64]).await.unwrap();
    let mut answer = Vec::new();
    let _ = with_timeout("the end", garbage.read_to_end(&mut answer)).await;
    assert_eq!(answer.first(), Some(&21), "{answer:?}");

    // An incomplete handshake times out.
    let mut silent = TcpStream::connect(address).await.unwrap();
    silent.write_all(&[22, 3, 1, 2, 0]).await.unwrap();
    assert_eq!(with_timeout("the end", silent.read(&mut [0; 8])).await.unwrap_or(0), 0);

    // A complete handshake without a Hello times out too. On a busy machine, that time may end
    // during the handshake.
    let connect = async |gateway: &GatewayAddress| {
        Connection::connect_with(gateway, Some(&certificates.trust), CONNECT_TIMEOUT).await.ok()
    };
    let tls = cluster.gateway.secure_address("tls");
    let mut silent = retry_until_some("a TLS handshake", async || connect(&tls).await).await;
    let Some(Frame::Error(error)) = next_frame(&mut silent).await else { panic!("no error") };
    assert_eq!(error.code(), Code::HandshakeTimeout);
    let quic = cluster.gateway.secure_address("quic");
    let mut silent = retry_until_some("a QUIC handshake", async || connect(&quic).await).await;
    let ended = with_timeout("the end", silent.next()).await.unwrap_err();
    assert!(ended.to_string().contains("HANDSHAKE_TIMEOUT"), "{ended}");

    // A replay of alice's recorded connection does not affect her. She uses a gateway with the
    // default timeout, because her login may take long on a slow machine.
    let mut config = gateway_config(cluster.store_address, "gateway-2");
    certificates.configure(&mut config);
    let second = start_gateway(config).await;
    let address = second.listener_address("gateway-tls");
    let (recorded, recorder) = start_recording_relay(address).await;
    let through = GatewayAddress::Tls(recorded);
    let (mut alice, _) = log_in(&through, &certificates, "alice").await;
    check_gateway_answers(&mut alice).await;
    let bytes = recorder.await.unwrap();
    let mut attacker = TcpStream::connect(address).await.unwrap();
    attacker.write_all(&bytes).await.unwrap();
    let mut answer = Vec::new();
    let _ = with_timeout("the end", attacker.read_to_end(&mut answer)).await;
    check_gateway_answers(&mut alice).await;
    with_timeout("the shutdown", second.server.shutdown()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_tls_oversized_handshakes_and_endless_headers_are_refused_without_a_timeout() {
    let certificates = Certificates::new();
    let cluster = TestCluster::start_with(|config| {
        certificates.configure(config);
        config.hello_timeout_ms = 600_000;
    })
    .await;
    let exchange = async |listener, request: Vec<u8>| {
        let mut stream =
            TcpStream::connect(cluster.gateway.listener_address(listener)).await.unwrap();
        let mut answer = Vec::new();
        // Writing and reading fail if the gateway closes the connection before it has read all.
        let _ = stream.write_all(&request).await;
        let _ = with_timeout("the end", stream.read_to_end(&mut answer)).await;
        answer
    };
    let protocol_version_alert = [0x15, 3, 3, 0, 2, 2, 70];
    assert_eq!(exchange("gateway-tls", tls12_handshake()).await, protocol_version_alert);
    exchange("gateway-tls", oversized_handshake()).await;
    let endless_headers = ["GET / HTTP/1.1\r\n", &"a: b\r\n".repeat(100_000)].concat();
    exchange("gateway-ws", endless_headers.into_bytes()).await;
    let (mut alice, _) =
        log_in(&cluster.gateway.secure_address("tls"), &certificates, "alice").await;
    check_gateway_answers(&mut alice).await;
    cluster.shutdown().await;
}

/// Starts a relay to `address`. Returns its address, and a task that yields the first bytes of the
/// client.
async fn start_recording_relay(
    address: std::net::SocketAddr,
) -> (String, tokio::task::JoinHandle<Vec<u8>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let here = listener.local_addr().unwrap().to_string();
    let recorder = tokio::spawn(async move {
        let (client, _) = listener.accept().await.unwrap();
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_server, mut to_server) =
            TcpStream::connect(address).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
        let mut seen = Vec::new();
        // Enough for the handshake, the Hello and the Ping.
        let mut chunk = [0; 4_096];
        while seen.len() < 300 {
            let count = from_client.read(&mut chunk).await.unwrap();
            seen.extend_from_slice(&chunk[..count]);
            to_server.write_all(&chunk[..count]).await.unwrap();
        }
        let passed = seen.clone();
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
        passed
    });
    (here, recorder)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_can_listen_on_quic_only() {
    let certificates = Certificates::new();
    let cluster = TestCluster::start().await;
    let mut config = gateway_config(cluster.store_address, "gateway-2");
    certificates.configure(&mut config);
    config.listen_tcp = None;
    config.listen_ws = None;
    config.listen_tls = None;
    let second = start_gateway(config).await;
    let (mut alice, _) = log_in(&second.secure_address("quic"), &certificates, "alice").await;
    check_gateway_answers(&mut alice).await;
    with_timeout("the shutdown", second.server.shutdown()).await;
    // The device is redirected before the gateway closes the connection.
    let Some(server_frame::Frame::Redirect(_)) = next_frame(&mut alice).await else {
        panic!("no redirect")
    };
    cluster.shutdown().await;
}

#[test]
fn no_frame_starts_like_a_websocket_handshake() {
    // `G` would be a frame length of 71, and `E` the tag of a field that does not exist.
    let mut out = BytesMut::new();
    for user in 1..64 {
        for token in 0..64 {
            let hello = Hello {
                user: vec![b'u'; user].into(),
                device: 1,
                token: "t".repeat(token),
                ..Hello::default()
            };
            out.clear();
            frame::encode(&frame(client_frame::Frame::Hello(hello)), &mut out).unwrap();
            assert!(!out.starts_with(b"GE"));
        }
    }
    assert!(ServerFrame::decode(&b"ET "[..]).is_err());
}
