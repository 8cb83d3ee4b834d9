use std::net::Ipv4Addr;

use futures::StreamExt as _;
use prost::Message as _;
use switchboard_api::device::v1::{ServerFrame, server_frame::Frame};
use switchboard_process::connections::{PortRule, ServerPorts};
use tokio::{io::duplex, net::TcpListener, time::sleep};
use tokio_tungstenite::{client_async, tungstenite::ClientRequestBuilder};

use super::*;
use crate::{gateway::tests::start_with_silent_store, transport::quic};

#[tokio::test]
async fn the_system_buffers_little_for_a_device_that_does_not_read() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _device = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    set_socket_options(&stream).unwrap();
    stream.writable().await.unwrap();
    let mut taken = 0;
    while let Ok(count) = stream.try_write(&[0; 4 * 1024]) {
        taken += count;
    }
    assert!(taken < 1024 * 1024, "{taken}");
}

#[tokio::test(start_paused = true)]
async fn the_handshake_of_a_device_reduces_the_time_for_its_hello() {
    let (gateway, _store) = start_with_silent_store();
    let login = LoginService::new(gateway);
    let (device, stream) = duplex(1_024);
    let ip = Ipv4Addr::LOCALHOST.into();
    let slot = login.address_limiter.acquire(ip);
    let port = ServerPorts::default().add(PortRule::HTTP);
    let Admission::Admitted(port_slot) = port.admit().await else { panic!("the port is full") };
    let client =
        ClientAddress { ip, slot, room: PortRoom::Admitted(port_slot), lacks_proxy_header: false };
    let deadline = login.hello_deadline();
    let stream = DeviceStream::Memory(stream);
    let serving = handle_websocket_connection(&login, stream, &[], client, deadline);
    let connecting = async {
        sleep(login.hello_timeout() / 2).await;
        let uri = "ws://localhost/".parse().unwrap();
        let request = ClientRequestBuilder::new(uri).with_sub_protocol("switchboard.v1");
        let (mut device, _) = client_async(request, device).await.unwrap();
        let message = device.next().await.unwrap().unwrap();
        (ServerFrame::decode(message.into_data()).unwrap(), Instant::now())
    };
    let ((), (answer, answered_at)) = tokio::join!(serving, connecting);
    let Some(Frame::Error(error)) = answer.frame else { panic!("{answer:?}") };
    assert_eq!(error.code(), Code::HandshakeTimeout);
    assert!(answered_at < deadline + Duration::from_secs(1), "{:?}", answered_at - deadline);
}

#[tokio::test]
async fn a_full_quic_port_tells_a_device_why_and_raises_the_alarm() {
    let (gateway, _store) = start_with_silent_store();
    let (endpoint, device) = quic::tests::bind_gateway_and_device();
    let address = endpoint.local_addr().unwrap();
    let ports = ServerPorts::default();
    let limit = ports.add(PortRule { name: "QUIC", connections_max: 0, ..PortRule::HTTP });
    tokio::spawn(accept_quic(LoginService::new(gateway), QuicListener { endpoint, limit }));

    let connection = device.connect(address, "localhost").unwrap().await.unwrap();
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    // The gateway learns of a stream only by its first byte.
    send.write_all(&[1]).await.unwrap();
    let answer = receive.read_to_end(1_024).await.unwrap();
    let answer = ServerFrame::decode_length_delimited(answer.as_slice()).unwrap();
    let Some(Frame::Error(error)) = answer.frame else { panic!("{answer:?}") };
    assert_eq!(error.code(), Code::TooManyConnections);
    assert!(ports.explain_full().unwrap().starts_with("the QUIC port "));
}
