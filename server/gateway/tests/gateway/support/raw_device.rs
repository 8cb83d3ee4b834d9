//! A device without the client library: it can write arbitrary bytes.

use bytes::{Bytes, BytesMut};
use switchboard_api::{
    device::v1::{
        ClientFrame, Error, Hello, Ping, ServerFrame, client_frame, error::Code,
        server_frame::Frame,
    },
    frame::{self, Decoder},
};
use switchboard_harness::with_timeout;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
};

use crate::in_process::{TestCluster, TestGateway};

pub(crate) struct RawDevice {
    pub(crate) stream: TcpStream,
    pub(crate) read: BytesMut,
}

impl RawDevice {
    pub(crate) async fn connect(cluster: &TestCluster) -> Self {
        Self::connect_to(&cluster.gateway).await
    }

    pub(crate) async fn connect_to(gateway: &TestGateway) -> Self {
        let address = gateway.listener_address("gateway-tcp");
        Self::from_stream(TcpStream::connect(address).await.unwrap())
    }

    pub(crate) fn from_stream(stream: TcpStream) -> Self {
        Self { stream, read: BytesMut::new() }
    }

    /// Connects with a receive buffer of about this size.
    pub(crate) async fn with_receive_buffer(cluster: &TestCluster, bytes: u32) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(bytes).unwrap();
        let address = cluster.gateway.listener_address("gateway-tcp");
        Self::from_stream(socket.connect(address).await.unwrap())
    }

    /// Logs in as `user`, whose mailbox is empty.
    pub(crate) async fn log_in(&mut self, user: &str) {
        self.write_frame(client_frame::Frame::Hello(hello(user))).await;
        assert!(matches!(self.next_frame().await, Some(Frame::Welcome(_))));
        assert!(matches!(self.next_frame().await, Some(Frame::Drained(_))));
    }

    /// Connects and logs in.
    pub(crate) async fn connect_as(cluster: &TestCluster, user: &str) -> Self {
        let mut raw = Self::connect(cluster).await;
        raw.log_in(user).await;
        raw
    }

    pub(crate) async fn write_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    pub(crate) async fn write_frame(&mut self, frame: client_frame::Frame) {
        let mut out = BytesMut::new();
        frame::encode(&ClientFrame { frame: Some(frame) }, &mut out).unwrap();
        self.write_bytes(&out).await;
    }

    pub(crate) async fn next_frame(&mut self) -> Option<Frame> {
        with_timeout("a frame or the end", async {
            loop {
                if let Some(frame) = Decoder::new().next::<ServerFrame>(&mut self.read).unwrap() {
                    return frame.frame;
                }
                if self.stream.read_buf(&mut self.read).await.unwrap() == 0 {
                    assert!(self.read.is_empty(), "the stream ended inside a frame");
                    return None;
                }
            }
        })
        .await
    }

    pub(crate) async fn next_error(&mut self) -> Error {
        match self.next_frame().await {
            Some(Frame::Error(error)) => error,
            other => panic!("expected an error, got {other:?}"),
        }
    }

    /// Checks that the gateway closes the connection with this error code.
    pub(crate) async fn expect_close(&mut self, code: Code) {
        let error = self.next_error().await;
        assert_eq!((error.code(), error.message_id.as_ref()), (code, &b""[..]), "{error:?}");
        assert!(!error.message.is_empty());
        assert_eq!(self.next_frame().await, None);
    }

    pub(crate) async fn check_gateway_answers(&mut self) {
        self.write_frame(client_frame::Frame::Ping(Ping { nonce: 77 })).await;
        assert!(matches!(self.next_frame().await, Some(Frame::Pong(pong)) if pong.nonce == 77));
    }
}

pub(crate) fn hello(user: &str) -> Hello {
    Hello { user: Bytes::copy_from_slice(user.as_bytes()), device: 1, ..Hello::default() }
}
