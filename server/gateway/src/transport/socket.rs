//! A device's socket: sends and receives frames of the device protocol over any byte stream.
//!
//! Invariants:
//! - An idle socket holds no buffer, except for the one inside a WebSocket.
//! - The caller limits how much is queued.
//! - All futures can be dropped without losing data.

use std::{
    future::poll_fn,
    task::{Context, Poll, Waker},
};

use prost::Message as _;
use switchboard_api::device::v1::{ClientFrame, ServerFrame};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{DeviceStream, SocketError, delimited::DelimitedSocket, websocket::WebSocket};

/// What [`DeviceSocket::drive`] has completed.
#[derive(Debug)]
pub(crate) enum SocketEvent {
    /// Data has arrived. The frame is empty if the data was not a complete frame.
    Received(ClientFrame),
    /// The device has closed its side.
    Closed,
    /// Everything queued has been written.
    Flushed,
}

#[derive(Debug)]
pub(crate) struct DeviceSocket<S = DeviceStream>(Framing<S>);

#[derive(Debug)]
enum Framing<S> {
    Delimited(DelimitedSocket<S>),
    WebSocket(WebSocket<S>),
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> DeviceSocket<S> {
    /// Creates a socket on which each frame is prefixed with its length.
    pub(crate) fn delimited(stream: S) -> Self {
        Self(Framing::Delimited(DelimitedSocket::new(stream)))
    }

    /// Creates a socket on which each frame is a binary WebSocket message. `stream` must have
    /// completed the WebSocket handshake.
    pub(crate) async fn websocket(stream: S) -> Self {
        Self(Framing::WebSocket(WebSocket::new(stream).await))
    }

    /// Adds a frame to the write queue.
    pub(crate) fn queue(&mut self, frame: &ServerFrame) -> Result<(), SocketError> {
        self.queue_encoded(frame.encoded_len(), |out| frame.encode_raw(out))
    }

    /// Like [`Self::queue`], for a frame of `length` bytes that `encode` appends to a buffer.
    pub(crate) fn queue_encoded(
        &mut self,
        length: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SocketError> {
        match &mut self.0 {
            Framing::Delimited(socket) => encode(socket.begin_frame(length)?),
            Framing::WebSocket(socket) => {
                let mut bytes = Vec::with_capacity(length);
                encode(&mut bytes);
                socket.queue(bytes)?;
            }
        }
        Ok(())
    }

    /// Bytes queued and not written yet.
    pub(crate) fn queued_bytes(&self) -> usize {
        match &self.0 {
            Framing::Delimited(socket) => socket.queued_bytes(),
            Framing::WebSocket(socket) => socket.queued_bytes(),
        }
    }

    /// Number of bytes read from the underlying stream. The count wraps around.
    pub(crate) fn bytes_read(&self) -> u32 {
        match &self.0 {
            Framing::Delimited(socket) => socket.bytes_read(),
            Framing::WebSocket(socket) => socket.bytes_read(),
        }
    }

    /// Number of bytes written to the underlying stream. The count wraps around.
    pub(crate) fn bytes_written(&self) -> u32 {
        match &self.0 {
            Framing::Delimited(socket) => socket.bytes_written(),
            Framing::WebSocket(socket) => socket.bytes_written(),
        }
    }

    /// Writes the queue. If `can_read`, also waits for a frame. Returns when the queue is written
    /// or a frame has arrived. If the queue is empty and `can_read` is false, it never returns.
    pub(crate) async fn drive(&mut self, can_read: bool) -> Result<SocketEvent, SocketError> {
        poll_fn(|cx| {
            if self.queued_bytes() > 0
                && let Poll::Ready(flushed) = self.poll_flush(cx)
            {
                return Poll::Ready(flushed.map(|()| SocketEvent::Flushed));
            }
            if !can_read {
                return Poll::Pending;
            }
            self.poll_next(cx)
                .map_ok(|frame| frame.map_or(SocketEvent::Closed, SocketEvent::Received))
        })
        .await
    }

    /// Checks, without waiting, whether the device has closed the connection. If the check reads a
    /// frame, the frame is kept for the next read.
    pub(crate) fn has_ended(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        match &mut self.0 {
            Framing::Delimited(socket) => {
                matches!(socket.poll_read(&mut cx), Poll::Ready(Ok(0) | Err(_)))
            }
            Framing::WebSocket(socket) => socket.has_ended(&mut cx),
        }
    }

    /// Returns the next frame, or `None` after the last one. The frame is empty if only a part has arrived.
    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<ClientFrame>, SocketError>> {
        match &mut self.0 {
            Framing::Delimited(socket) => socket.poll_next(cx),
            Framing::WebSocket(socket) => socket.poll_next(cx),
        }
    }

    /// Writes the queue and closes the connection.
    ///
    /// After the last write, reads and discards what the device still sends. Closing a socket with
    /// unread data would reset the connection, and the device could lose the last frames.
    pub(crate) async fn close(&mut self) -> Result<(), SocketError> {
        poll_fn(|cx| self.poll_flush(cx)).await?;
        match &mut self.0 {
            Framing::Delimited(socket) => socket.shutdown().await,
            Framing::WebSocket(socket) => socket.shutdown().await,
        }
    }

    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), SocketError>> {
        match &mut self.0 {
            Framing::Delimited(socket) => socket.poll_flush(cx),
            Framing::WebSocket(socket) => socket.poll_flush(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::SinkExt as _;
    use switchboard_api::device::v1::{Ping, Pong, client_frame, server_frame};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
        time::Instant,
    };
    use tokio_tungstenite::{
        WebSocketStream, client_async,
        tungstenite::{ClientRequestBuilder, Message},
    };

    use super::*;
    use crate::transport::upgrade::{SUBPROTOCOL, upgrade};

    const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);

    /// Both ends of a connection with a buffer of 1,024 bytes.
    async fn websocket() -> (DeviceSocket<DuplexStream>, WebSocketStream<DuplexStream>) {
        let (device, mut stream) = duplex(1_024);
        let uri = "ws://localhost/".parse().unwrap();
        let request = ClientRequestBuilder::new(uri).with_sub_protocol(SUBPROTOCOL);
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let config = crate::GatewayConfig::default();
        let accepting = upgrade(&mut stream, deadline, &config, |_| {});
        let (accepted, device) = tokio::join!(accepting, client_async(request, device));
        accepted.unwrap();
        (DeviceSocket::websocket(stream).await, device.unwrap().0)
    }

    fn ping() -> ClientFrame {
        ClientFrame { frame: Some(client_frame::Frame::Ping(Ping { nonce: 5 })) }
    }

    async fn receives_ping<S: AsyncRead + AsyncWrite + Unpin + Send>(
        socket: &mut DeviceSocket<S>,
    ) -> bool {
        matches!(socket.drive(true).await, Ok(SocketEvent::Received(frame)) if frame == ping())
    }

    #[tokio::test]
    async fn a_check_for_the_end_of_a_stream_loses_no_frame() {
        let (mut device, stream) = duplex(1_024);
        let mut socket = DeviceSocket::delimited(stream);
        assert!(!socket.has_ended());
        device.write_all(&ping().encode_length_delimited_to_vec()).await.unwrap();
        assert!(!socket.has_ended());
        assert!(receives_ping(&mut socket).await);
        drop(device);
        assert!(socket.has_ended());
    }

    #[tokio::test]
    async fn a_check_for_the_end_of_a_websocket_loses_no_frame() {
        let (mut socket, mut device) = websocket().await;
        assert!(!socket.has_ended());
        let message = Message::Binary(ping().encode_to_vec().into());
        device.send(message).await.unwrap();
        assert!(!socket.has_ended());
        assert!(!socket.has_ended());
        assert!(receives_ping(&mut socket).await);
        drop(device);
        assert!(socket.has_ended());
    }
    /// Whether the socket reports that the device has sent something that is not a whole frame.
    async fn receives_empty_frame<S: AsyncRead + AsyncWrite + Unpin + Send>(
        socket: &mut DeviceSocket<S>,
    ) -> bool {
        let event = socket.drive(true).await;
        matches!(event, Ok(SocketEvent::Received(frame)) if frame.frame.is_none())
    }

    #[tokio::test]
    async fn a_websocket_ping_and_a_part_of_a_frame_show_that_the_device_is_alive() {
        let (mut socket, mut device) = websocket().await;
        device.send(Message::Ping("hi".into())).await.unwrap();
        assert!(receives_empty_frame(&mut socket).await);
        // The header of a masked message of 100 bytes.
        device.get_mut().write_all(&[0x82, 0x80 | 100, 0, 0, 0, 0, 1]).await.unwrap();
        assert!(receives_empty_frame(&mut socket).await);

        let (mut device, stream) = duplex(1_024);
        let mut socket = DeviceSocket::delimited(stream);
        let bytes = ping().encode_length_delimited_to_vec();
        device.write_all(&bytes[..2]).await.unwrap();
        assert!(receives_empty_frame(&mut socket).await);
        device.write_all(&bytes[2..]).await.unwrap();
        assert!(receives_ping(&mut socket).await);
    }

    #[tokio::test]
    async fn a_full_queue_shows_the_progress_of_a_slow_device() {
        let (mut socket, mut device) = websocket().await;
        let pong = server_frame::Frame::Pong(Pong { nonce: u64::MAX });
        for _ in 0..1_000 {
            socket.queue(&ServerFrame { frame: Some(pong.clone()) }).unwrap();
        }
        let mut before = (socket.queued_bytes(), socket.bytes_written());
        for _ in 0..5 {
            device.get_mut().read_exact(&mut [0; 512]).await.unwrap();
            assert!(futures::poll!(Box::pin(socket.drive(false))).is_pending());
            let after = (socket.queued_bytes(), socket.bytes_written());
            assert!(after.0 < before.0 && after.1 > before.1, "{before:?} {after:?}");
            before = after;
        }
    }
}
