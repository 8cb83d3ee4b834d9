//! Invalid data from devices, over real sockets: each kind gets its error code, and other devices
//! are not affected.

use crate::in_process::{TestCluster, gateway_config, start_gateway_with};
use crate::support::{
    login_tokens::{now_s, sign, token, write_secret_file},
    raw_device::{RawDevice, hello},
    retry_until_some,
};
use crate::test_device::TestDevice;
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use prost::Message as _;
use switchboard_api::{
    device::v1::{
        Ack, Hello, Ping, Renew, Send, ServerFrame, client_frame, error::Code, server_frame::Frame,
    },
    v1::{DeviceRef, ItemStatus},
};
use switchboard_gateway::{TokenError, TokenVerifier};
use switchboard_harness::with_timeout;
use switchboard_sdk::{Client, ClientOptions};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder};

fn send(message_id: &[u8], to: &str, body: usize) -> client_frame::Frame {
    client_frame::Frame::Send(Send {
        message_id: Bytes::copy_from_slice(message_id),
        to_user: Bytes::copy_from_slice(to.as_bytes()),
        body: vec![b'x'; body].into(),
        ..Send::default()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_frames_get_their_error_codes_and_affect_no_other_device() {
    let cluster = TestCluster::start().await;
    let alice = TestDevice::start("alice", vec![cluster.gateway.tcp_address()]);
    let mut bob = TestDevice::start("bob", vec![cluster.gateway.tcp_address()]);
    bob.wait_for_backlog().await;

    // Errors before the login.
    let mut long = RawDevice::connect(&cluster).await;
    // A length prefix that announces a frame of 2^40 bytes.
    long.write_bytes(&[0x80, 0x80, 0x80, 0x80, 0x80, 0x20, 1, 2, 3]).await;
    long.expect_close(Code::TooLarge).await;
    let mut invalid_length = RawDevice::connect(&cluster).await;
    invalid_length.write_bytes(&[0xff; 40]).await;
    invalid_length.expect_close(Code::Protocol).await;
    let mut garbage = RawDevice::connect(&cluster).await;
    garbage.write_bytes(b"\x10GET / HTTP/1.1\r\n\r\n").await;
    garbage.expect_close(Code::Protocol).await;
    let mut cut = RawDevice::connect(&cluster).await;
    cut.write_bytes(&[40, 1, 2, 3]).await;
    cut.stream.shutdown().await.unwrap();
    cut.expect_close(Code::Protocol).await;
    let mut early = RawDevice::connect(&cluster).await;
    early.write_frame(client_frame::Frame::Ping(Ping { nonce: 1 })).await;
    early.expect_close(Code::Protocol).await;
    for invalid_hello in [
        Hello { user: Bytes::new(), ..hello("") },
        Hello { user: Bytes::from(vec![b'x'; 65]), ..hello("") },
        Hello { device: 65_536, ..hello("carol") },
    ] {
        let mut raw = RawDevice::connect(&cluster).await;
        raw.write_frame(client_frame::Frame::Hello(invalid_hello)).await;
        raw.expect_close(Code::Invalid).await;
    }

    // After the login, the error for an invalid send names that send.
    let mut carol = RawDevice::connect_as(&cluster, "carol").await;
    for (frame, code) in [
        (send(&[7; 15], "bob", 1), Code::Invalid),
        (send(&[7; 17], "bob", 1), Code::Invalid),
        (send(&[7; 16], "", 1), Code::Invalid),
        (send(&[7; 16], "bob", 64 * 1024 + 1), Code::TooLarge),
    ] {
        carol.write_frame(frame.clone()).await;
        let error = carol.next_error().await;
        let client_frame::Frame::Send(send) = frame else { unreachable!() };
        assert_eq!((error.code(), error.message_id), (code, send.message_id));
    }
    carol
        .write_frame(client_frame::Frame::Ack(Ack {
            up_to_seq: u64::MAX,
            seqs: vec![1, 2],
            ..<_>::default()
        }))
        .await;
    // Unknown fields are ignored.
    carol.write_bytes(&[3, 0x7a, 1, 0]).await;
    carol.check_gateway_answers().await;
    carol.write_frame(send(&[7; 16], "bob", 64 * 1024)).await;
    assert!(matches!(carol.next_frame().await, Some(Frame::Accepted(_))));
    assert_eq!(bob.next_message().await.body.len(), 64 * 1024);
    // A length prefix that announces a frame of 129 KiB.
    carol.write_bytes(&[0x80, 0x88, 0x08]).await;
    carol.write_bytes(&[0; 4_096]).await;
    loop {
        match carol.next_frame().await {
            // Bob's devices have acknowledged messages.
            Some(Frame::Receipt(_)) => {}
            Some(Frame::Error(error)) => break assert_eq!(error.code(), Code::TooLarge),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(carol.next_frame().await, None);

    for again in [client_frame::Frame::Hello(hello("dave")), send(b"", "bob", 1)] {
        let mut dave = RawDevice::connect_as(&cluster, "dave").await;
        dave.write_frame(again).await;
        assert!(matches!(dave.next_error().await.code(), Code::Protocol | Code::Invalid));
        assert_eq!(dave.next_frame().await, None);
    }

    // The other devices kept their connections.
    alice.send_text("bob", "unaffected");
    assert_eq!(bob.next_message().await.body.as_ref(), b"unaffected");
    assert_eq!((alice.device.stats().connects, bob.device.stats().connects), (1, 1));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_websocket_messages_get_their_error_codes() {
    let cluster = TestCluster::start().await;
    let url = cluster.gateway.web_socket_address().to_string();
    let connect = async |protocol: &str| {
        let request = ClientRequestBuilder::new(url.parse().unwrap()).with_sub_protocol(protocol);
        let address = cluster.gateway.listener_address("gateway-ws");
        let stream = TcpStream::connect(address).await.unwrap();
        tokio_tungstenite::client_async(request, stream).await
    };
    let refused = connect("mqtt").await.unwrap_err();
    assert!(matches!(refused, tungstenite::Error::Http(answer) if answer.status() == 400));

    let too_large = vec![0; 128 * 1024 + 1].into();
    for (message, code) in [
        (tungstenite::Message::text("hello"), Code::Protocol),
        (tungstenite::Message::Binary(vec![0xff; 9].into()), Code::Protocol),
        (tungstenite::Message::Binary(too_large), Code::TooLarge),
        (tungstenite::Message::Binary(Bytes::from_static(&[0x2a, 0])), Code::Protocol),
    ] {
        let (mut socket, _) = connect("other, switchboard.v1").await.unwrap();
        socket.send(message).await.unwrap();
        let error = loop {
            match with_timeout("an error", socket.next()).await.unwrap().unwrap() {
                tungstenite::Message::Binary(bytes) => {
                    let frame = ServerFrame::decode(bytes).unwrap();
                    let Some(Frame::Error(error)) = frame.frame else { panic!("{frame:?}") };
                    break error;
                }
                tungstenite::Message::Pong(_) => {}
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(error.code(), code);
        let end = with_timeout("the end", socket.next()).await;
        assert!(matches!(end, None | Some(Ok(tungstenite::Message::Close(_)) | Err(_))), "{end:?}");
    }
    cluster.shutdown().await;
}

/// Sends `request` to the WebSocket listener, and returns the HTTP response.
async fn send_http_request(cluster: &TestCluster, request: &str) -> String {
    let mut stream =
        TcpStream::connect(cluster.gateway.listener_address("gateway-ws")).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    with_timeout("an answer", async {
        while stream.read_buf(&mut answer).await.unwrap() > 0 && !answer.starts_with(SWITCHING) {}
    })
    .await;
    String::from_utf8(answer).unwrap()
}

const SWITCHING: &[u8] = b"HTTP/1.1 101 ";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_cannot_become_a_websocket_gets_a_status_and_a_reason() {
    let page = "https://chat.example.org".to_owned();
    let cluster = TestCluster::start_with(|config| config.allowed_origins = vec![page]).await;
    let valid = "GET / HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
        Sec-WebSocket-Protocol: switchboard.v1\r\n\r\n";
    for (part, replacement, status, reason) in [
        ("Host: localhost", "Origin: https://chat.example.org", 101, ""),
        ("Host: localhost", "Origin: https://other.example.org", 403, "origin"),
        ("Host: localhost", "no header", 400, "not valid HTTP"),
        ("GET", "POST", 405, "GET"),
        ("HTTP/1.1", "HTTP/1.0", 426, "HTTP/1.1"),
        ("Connection: Upgrade", "Connection: close", 426, "Upgrade: websocket"),
        ("Upgrade: websocket\r\n", "", 426, "Upgrade: websocket"),
        ("Version: 13", "Version: 8", 426, "Sec-WebSocket-Version: 13"),
        ("AAAA==", "==", 400, "Sec-WebSocket-Key"),
        ("switchboard.v1", "mqtt", 400, "switchboard.v1"),
        ("\r\n\r\n", "\r\n\r\nhello", 400, "wait for the response"),
    ] {
        let answer = send_http_request(&cluster, &valid.replace(part, replacement)).await;
        let answer = answer.to_lowercase();
        assert!(answer.starts_with(&format!("http/1.1 {status} ")), "{replacement}: {answer}");
        assert!(answer.contains(&reason.to_lowercase()), "{replacement}: {answer}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_without_a_hello_is_closed() {
    let cluster = TestCluster::start_with(|config| config.hello_timeout_ms = 50).await;
    let mut silent = RawDevice::connect(&cluster).await;
    silent.expect_close(Code::HandshakeTimeout).await;
    let answer = send_http_request(&cluster, "GET / HTTP/1.1\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
    let address = cluster.gateway.listener_address("gateway-ws");
    let url = cluster.gateway.web_socket_address().to_string();
    // On a busy machine, the time for the Hello may end before the upgrade.
    let (mut socket, _) = retry_until_some("an upgrade", async || {
        let stream = TcpStream::connect(address).await.unwrap();
        let request =
            ClientRequestBuilder::new(url.parse().unwrap()).with_sub_protocol("switchboard.v1");
        tokio_tungstenite::client_async(request, stream).await.ok()
    })
    .await;
    let answer = with_timeout("an error", socket.next()).await.unwrap().unwrap();
    let frame = ServerFrame::decode(answer.into_data()).unwrap().frame;
    let Some(Frame::Error(error)) = frame else { panic!("{frame:?}") };
    assert_eq!(error.code(), Code::HandshakeTimeout);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_token_gets_its_error_code() {
    let cluster = TestCluster::start().await;
    let verifier = TokenVerifier::new(|hello| match hello.token.as_str() {
        "good" => Ok(()),
        "old" => Err(TokenError::Expired),
        _ => Err(TokenError::Invalid),
    });
    let config = gateway_config(cluster.store_address, "gateway-2");
    let strict = start_gateway_with(config, verifier).await;
    for (token, code) in [
        ("good", None),
        ("old", Some(Code::ExpiredToken)),
        ("", Some(Code::Unauthenticated)),
        ("guessed", Some(Code::Unauthenticated)),
    ] {
        let mut raw = RawDevice::connect_to(&strict).await;
        let hello = Hello { token: token.to_owned(), ..hello("alice") };
        raw.write_frame(client_frame::Frame::Hello(hello)).await;
        match code {
            Some(code) => raw.expect_close(code).await,
            None => assert!(matches!(raw.next_frame().await, Some(Frame::Welcome(_)))),
        }
    }
    with_timeout("the shutdown", strict.server.shutdown()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_and_its_renewals_need_valid_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let secret = write_secret_file(dir.path());
    let cluster = TestCluster::start_with(|config| config.auth_secret_file = Some(secret)).await;
    let log_in = async |token: String| {
        let mut raw = RawDevice::connect(&cluster).await;
        raw.write_frame(client_frame::Frame::Hello(Hello { token, ..hello("alice") })).await;
        raw
    };
    log_in(String::new()).await.expect_close(Code::Unauthenticated).await;
    log_in("x".repeat(100_000)).await.expect_close(Code::Invalid).await;
    log_in(token("bob", 0.0, 60.0)).await.expect_close(Code::Unauthenticated).await;
    log_in(token("alice", -200.0, -100.0)).await.expect_close(Code::ExpiredToken).await;

    let mut alice = log_in(token("alice", -10.0, 600.0)).await;
    let Some(Frame::Welcome(welcome)) = alice.next_frame().await else { panic!("no Welcome") };
    let life_ms = welcome.token_expires_at_ms - welcome.server_time_ms;
    assert!((590_000..=600_000).contains(&life_ms), "{life_ms}");
    assert!(matches!(alice.next_frame().await, Some(Frame::Drained(_))));
    let mut renew = async |token: String| {
        alice.write_frame(client_frame::Frame::Renew(Renew { token })).await;
        let Some(Frame::Renewed(renewed)) = alice.next_frame().await else { panic!("no Renewed") };
        (renewed.token_expires_at_ms, renewed.error.map(|error| error.code()))
    };
    let (renewed_ms, error) = renew(token("alice", -5.0, 3_600.0)).await;
    assert_eq!(error, None);
    assert!(renewed_ms > welcome.token_expires_at_ms + 2_900_000);
    for (refused, code) in [
        (token("bob", 0.0, 7_200.0), Code::Unauthenticated),
        (token("alice", 0.0, -100.0), Code::ExpiredToken),
        ("x".repeat(100_000), Code::Invalid),
        // This token is older than the token of the login, so it may have been revoked before the
        // login.
        (token("alice", -8.0, 7_200.0), Code::Unauthenticated),
    ] {
        assert_eq!(renew(refused).await, (renewed_ms, Some(code)));
    }
    alice.check_gateway_answers().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_token_is_refused_and_a_later_one_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let secret = write_secret_file(dir.path());
    let cluster = TestCluster::start_with(|config| config.auth_secret_file = Some(secret)).await;
    let store = [cluster.store_address.to_string()];
    let client = Client::connect(&store, ClientOptions::default()).unwrap();
    let revoked = client.revoke(vec![DeviceRef { user: "alice".into(), device: 0 }]).await;
    assert_eq!(revoked.unwrap()[0].status(), ItemStatus::Ok);
    for (issued_in_s, is_revoked) in [(-10.0, true), (1.0, false)] {
        let token = token("alice", issued_in_s, 600.0);
        let mut alice = RawDevice::connect(&cluster).await;
        alice.write_frame(client_frame::Frame::Hello(Hello { token, ..hello("alice") })).await;
        if is_revoked {
            let error = alice.next_error().await;
            assert_eq!(error.code(), Code::Unauthenticated);
            assert!(error.message.starts_with("revoked token"), "{}", error.message);
        } else {
            assert!(matches!(alice.next_frame().await, Some(Frame::Welcome(_))));
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_from_the_second_of_a_revocation_is_to_be_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let secret = write_secret_file(dir.path());
    let cluster = TestCluster::start_with(|config| config.auth_secret_file = Some(secret)).await;
    let store = [cluster.store_address.to_string()];
    let client = Client::connect(&store, ClientOptions::default()).unwrap();
    let revoked = client.revoke(vec![DeviceRef { user: "alice".into(), device: 0 }]).await;
    let second = revoked.unwrap()[0].revoked_at_ms / 1_000;
    let log_in = async |iat: u64| {
        let token = sign(&serde_json::json!({ "sub": "alice", "iat": iat, "exp": iat + 600 }));
        let mut alice = RawDevice::connect(&cluster).await;
        alice.write_frame(client_frame::Frame::Hello(Hello { token, ..hello("alice") })).await;
        alice
    };
    let error = log_in(second).await.next_error().await;
    // On a slow machine, the token is no longer new.
    if now_s() < (second + 4) as f64 {
        assert_eq!((error.code(), error.retry_after_ms), (Code::ExpiredToken, 1_000));
    }
    assert!(matches!(log_in(second + 1).await.next_frame().await, Some(Frame::Welcome(_))));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_beyond_the_rate_limit_are_refused_and_keep_their_order() {
    let cluster = TestCluster::start_with(|config| {
        config.sends_per_second = 200;
        config.sends_burst = 5;
    })
    .await;
    let mut flood = RawDevice::connect_as(&cluster, "flood").await;
    for n in 0..20_u8 {
        flood.write_frame(send(&[n; 16], "bob", 1)).await;
    }
    let mut accepted = Vec::new();
    let mut limited = Vec::new();
    while accepted.len() + limited.len() < 20 {
        match flood.next_frame().await {
            Some(Frame::Accepted(answer)) => accepted.push(answer.message_id[0]),
            Some(Frame::Error(error)) => {
                assert_eq!(error.code(), Code::RateLimited);
                assert!(error.retry_after_ms > 0);
                limited.push(error.message_id[0]);
            }
            other => panic!("{other:?}"),
        }
    }
    // No later send was accepted after the first refusal.
    assert!(!limited.is_empty());
    assert_eq!(accepted, (0..limited[0]).collect::<Vec<_>>());

    // The device library waits, and sends refused messages again.
    let alice = TestDevice::start("alice", vec![cluster.gateway.tcp_address()]);
    let mut carol = TestDevice::start("carol", vec![cluster.gateway.tcp_address()]);
    let ids: Vec<[u8; 16]> = (0..60).map(|n| alice.send_text("carol", &n.to_string())).collect();
    for id in ids {
        assert_eq!(carol.next_message().await.message_id, id);
    }
    assert!(alice.device.stats().resends > 0);
    cluster.shutdown().await;
}
