//! Tests a device with a gateway whose frames the test chooses.

use bytes::BytesMut;
use switchboard_api::{
    device::v1::{ClientFrame, Goodbye, Hello, ServerFrame, Welcome, client_frame, server_frame},
    frame::{self, Decoder},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use super::*;
use crate::connection::GatewayAddress;

/// The gateway's end of a connection.
struct GatewayConnection {
    stream: TcpStream,
    received: BytesMut,
}

impl GatewayConnection {
    /// Accepts the next connection, and answers its login.
    async fn accept(listener: &TcpListener) -> (Self, Hello) {
        let (stream, _) = listener.accept().await.unwrap();
        let mut connection = Self { stream, received: BytesMut::new() };
        let Some(client_frame::Frame::Hello(hello)) = connection.next().await else {
            panic!("the first frame is not a `Hello`");
        };
        let welcome = server_frame::Frame::Welcome(Welcome::default());
        let mut bytes = BytesMut::new();
        frame::encode(&ServerFrame { frame: Some(welcome) }, &mut bytes).unwrap();
        connection.stream.write_all(&bytes).await.unwrap();
        (connection, hello)
    }

    /// Returns the next frame, or `None` when the device has closed the connection.
    async fn next(&mut self) -> Option<client_frame::Frame> {
        loop {
            if let Some(frame) = Decoder::new().next::<ClientFrame>(&mut self.received).unwrap() {
                return frame.frame;
            }
            if self.stream.read_buf(&mut self.received).await.unwrap() == 0 {
                return None;
            }
        }
    }

    /// Waits until the device says goodbye, and closes the connection.
    async fn close_after_goodbye(mut self) {
        while let Some(frame) = self.next().await {
            if frame == client_frame::Frame::Goodbye(Goodbye {}) {
                return;
            }
        }
        panic!("the device has closed the connection without a `Goodbye`");
    }
}

/// Starts a device with the push token `first`.
async fn start() -> (TcpListener, Device, mpsc::Receiver<Event>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = GatewayAddress::Tcp(listener.local_addr().unwrap().to_string());
    let push_token = "first".to_owned();
    let options = DeviceOptions { push_token, ..DeviceOptions::new("alice", 1, vec![gateway]) };
    let (device, events) = Device::start(options);
    (listener, device, events)
}

#[tokio::test]
async fn a_connected_device_logs_in_again_with_a_new_push_token() {
    let (listener, device, _events) = start().await;
    let (connection, hello) = GatewayConnection::accept(&listener).await;
    assert_eq!(hello.push_token, "first");
    device.set_push_token("second").await;
    connection.close_after_goodbye().await;
    let (connection, hello) = GatewayConnection::accept(&listener).await;
    assert_eq!(hello.push_token, "second");
    device.set_push_token("").await;
    connection.close_after_goodbye().await;
    let (_connection, hello) = GatewayConnection::accept(&listener).await;
    assert!(hello.push_token.is_empty() && hello.forget_push_token);
}

#[tokio::test]
async fn a_device_that_goes_offline_while_its_push_token_changes_stays_offline() {
    let (listener, device, mut events) = start().await;
    let (connection, _) = GatewayConnection::accept(&listener).await;
    assert!(matches!(events.recv().await, Some(Event::Online { .. })));
    let other_handle = device.clone();
    tokio::join!(
        device.set_push_token("second"),
        other_handle.go_offline(Offline::Goodbye),
        connection.close_after_goodbye(),
    );
    assert_eq!(device.mode_change.borrow().mode, ConnectionMode::Offline(Offline::Goodbye));
    device.go_online();
    let (_connection, hello) = GatewayConnection::accept(&listener).await;
    assert_eq!(hello.push_token, "second");
}

#[tokio::test]
async fn a_connected_device_stops_when_its_last_handle_is_dropped() {
    let (listener, device, mut events) = start().await;
    let (connection, _) = GatewayConnection::accept(&listener).await;
    assert!(matches!(events.recv().await, Some(Event::Online { .. })));
    drop(device);
    connection.close_after_goodbye().await;
    let stopped = async { while events.recv().await.is_some() {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), stopped).await.unwrap();
}

#[tokio::test]
async fn the_longest_durations_overflow_no_clock() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = GatewayAddress::Tcp(listener.local_addr().unwrap().to_string());
    let options = DeviceOptions {
        backoff: (std::time::Duration::MAX, std::time::Duration::MAX),
        connect_timeout: std::time::Duration::MAX,
        ..DeviceOptions::new("alice", 1, vec![gateway])
    };
    let (device, mut events) = Device::start(options);
    let (connection, _) = GatewayConnection::accept(&listener).await;
    assert!(matches!(events.recv().await, Some(Event::Online { .. })));
    drop(connection);
    assert!(matches!(events.recv().await, Some(Event::Offline { .. })));
    device.go_offline(Offline::Goodbye).await;
    device.go_online();
    GatewayConnection::accept(&listener).await;
}
