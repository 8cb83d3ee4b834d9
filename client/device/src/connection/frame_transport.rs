//! Sends and receives frames over a byte stream or a WebSocket.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use futures::{Sink as _, Stream as _};
use prost::Message as _;
use switchboard_api::{
    device::v1::{ClientFrame, ServerFrame},
    frame::{self, Decoder, FrameError},
    limits::DEVICE_FRAME_BYTES_MAX,
};
use tokio::io::{AsyncRead as _, AsyncWrite as _, AsyncWriteExt as _, ReadBuf};
use tokio_tungstenite::{
    WebSocketStream, client_async_with_config,
    tungstenite::{
        ClientRequestBuilder, Error as WsError, Message, http::Uri, protocol::WebSocketConfig,
    },
};

use super::{
    ConnectError, ConnectionError,
    byte_stream::{AnyStream, MonitoredStream},
    trust::SUBPROTOCOL,
};
use crate::limits::READ_CHUNK_BYTES;

/// A stream of frames with its buffers.
#[derive(Debug)]
pub(super) enum FrameTransport {
    /// Each frame is preceded by its length.
    Delimited { stream: AnyStream, read: BytesMut, write: BytesMut },
    /// Each frame is a binary message.
    WebSocket { stream: Box<WebSocketStream<MonitoredStream>>, queued_bytes: usize },
}

impl FrameTransport {
    pub(super) fn delimited(stream: AnyStream) -> Self {
        Self::Delimited { stream, read: BytesMut::new(), write: BytesMut::new() }
    }

    pub(super) async fn open_web_socket(uri: Uri, stream: AnyStream) -> Result<Self, ConnectError> {
        let request = ClientRequestBuilder::new(uri).with_sub_protocol(SUBPROTOCOL);
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_CHUNK_BYTES)
            .write_buffer_size(0)
            .max_message_size(Some(DEVICE_FRAME_BYTES_MAX))
            .max_frame_size(Some(DEVICE_FRAME_BYTES_MAX));
        let stream = MonitoredStream::new(stream);
        let (stream, _response) = client_async_with_config(request, stream, Some(config)).await?;
        Ok(Self::WebSocket { stream: Box::new(stream), queued_bytes: 0 })
    }

    /// Adds a frame to the write buffer.
    pub(super) fn queue(&mut self, frame: &ClientFrame) -> Result<(), ConnectionError> {
        match self {
            Self::Delimited { write, .. } => Ok(frame::encode(frame, write)?),
            Self::WebSocket { stream, queued_bytes } => {
                let length = frame.encoded_len();
                if length > DEVICE_FRAME_BYTES_MAX {
                    let length = length as u64;
                    return Err(FrameError::TooLarge { length, max: DEVICE_FRAME_BYTES_MAX }.into());
                }
                *queued_bytes = queued_bytes.saturating_add(length);
                let message = Message::Binary(frame.encode_to_vec().into());
                Ok(Pin::new(stream.as_mut()).start_send(message)?)
            }
        }
    }

    /// Returns the size of the write buffer; for WebSocket an upper bound.
    pub(super) fn queued_bytes(&self) -> usize {
        match self {
            Self::Delimited { write, .. } => write.len(),
            Self::WebSocket { queued_bytes, .. } => *queued_bytes,
        }
    }

    /// Returns the next frame if it was already read from the socket.
    pub(super) fn next_buffered(&mut self) -> Result<Option<ServerFrame>, ConnectionError> {
        match self {
            Self::Delimited { read, .. } => Ok(Decoder::new().next(read)?),
            // The buffer of a WebSocket is not accessible. The next call of `poll_next` returns the
            // frame.
            Self::WebSocket { .. } => Ok(None),
        }
    }

    /// Writes the whole buffer, and closes the sending side of the stream.
    pub(super) async fn close(&mut self) -> Result<(), ConnectionError> {
        if let Self::WebSocket { stream, .. } = self {
            return Ok(stream.close(None).await?);
        }
        poll_fn(|cx| self.poll_flush(cx)).await?;
        if let Self::Delimited { stream, .. } = self {
            stream.shutdown().await?;
        }
        Ok(())
    }

    /// Writes the whole buffer.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        match self {
            Self::Delimited { stream, write, .. } => {
                while !write.is_empty() {
                    let written = ready!(Pin::new(&mut *stream).poll_write(cx, write))?;
                    if written == 0 {
                        return Poll::Ready(Err(io::Error::from(io::ErrorKind::WriteZero).into()));
                    }
                    write.advance(written);
                }
                // Releases the memory while the connection is idle.
                *write = BytesMut::new();
                // TLS has its own buffer, which must be flushed too.
                Poll::Ready(ready!(Pin::new(stream).poll_flush(cx)).map_err(Into::into))
            }
            Self::WebSocket { stream, queued_bytes } => {
                ready!(Pin::new(stream.as_mut()).poll_flush(cx))?;
                *queued_bytes = 0;
                Poll::Ready(Ok(()))
            }
        }
    }

    /// Waits for the next frame. Returns `None` at the end of the stream, and an empty frame if
    /// only a part of a frame has arrived: on a slow connection, this shows that the gateway is
    /// alive.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<ServerFrame>, ConnectionError>> {
        match self {
            Self::Delimited { stream, read, .. } => {
                if let Some(frame) = Decoder::new().next(read)? {
                    return Poll::Ready(Ok(Some(frame)));
                }
                if ready!(poll_read_some(stream, read, cx))? == 0 {
                    Decoder::new().finish(read)?;
                    return Poll::Ready(Ok(None));
                }
                Poll::Ready(Ok(Some(Decoder::new().next(read)?.unwrap_or_default())))
            }
            Self::WebSocket { stream, .. } => {
                stream.get_mut().has_received = false;
                match Pin::new(stream.as_mut()).poll_next(cx) {
                    Poll::Ready(Some(Ok(Message::Binary(bytes)))) => {
                        let frame = ServerFrame::decode(bytes).map_err(FrameError::from)?;
                        Poll::Ready(Ok(Some(frame)))
                    }
                    Poll::Ready(Some(Ok(Message::Text(_)))) => {
                        Poll::Ready(Err(ConnectionError::NotBinary))
                    }
                    Poll::Ready(None | Some(Err(WsError::ConnectionClosed))) => {
                        Poll::Ready(Ok(None))
                    }
                    Poll::Ready(Some(Err(error))) => Poll::Ready(Err(error.into())),
                    Poll::Pending if !stream.get_ref().has_received => Poll::Pending,
                    // A part of a message, or a message without a frame, such as a ping.
                    Poll::Pending | Poll::Ready(Some(Ok(_))) => {
                        Poll::Ready(Ok(Some(ServerFrame::default())))
                    }
                }
            }
        }
    }
}

/// Reads once into a buffer on the stack, so that an idle connection needs no buffer.
fn poll_read_some(
    stream: &mut AnyStream,
    read: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let mut chunk = [std::mem::MaybeUninit::uninit(); READ_CHUNK_BYTES];
    let mut chunk = ReadBuf::uninit(&mut chunk);
    ready!(Pin::new(stream).poll_read(cx, &mut chunk))?;
    if read.is_empty() {
        // Earlier frames may still use the memory of the old buffer, so new bytes get another
        // buffer.
        *read = BytesMut::with_capacity(chunk.filled().len());
    }
    read.extend_from_slice(chunk.filled());
    Poll::Ready(Ok(chunk.filled().len()))
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use switchboard_api::device::v1::{Pong, server_frame};
    use tokio::io::duplex;
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    #[tokio::test]
    async fn a_part_of_a_frame_shows_that_the_gateway_is_alive() {
        let pong = server_frame::Frame::Pong(Pong { nonce: 7 });
        let sent = ServerFrame { frame: Some(pong) };
        let body = sent.encode_to_vec();
        let length = u8::try_from(body.len()).unwrap();
        let (tcp, mut tcp_gateway) = duplex(1024);
        let (web_socket, mut web_socket_gateway) = duplex(1024);
        let web_socket = MonitoredStream::new(Box::new(web_socket));
        let web_socket = WebSocketStream::from_raw_socket(web_socket, Role::Client, None).await;
        let web_socket =
            FrameTransport::WebSocket { stream: Box::new(web_socket), queued_bytes: 0 };
        // The first byte of the WebSocket message says that it is whole and binary.
        for (mut transport, gateway, header) in [
            (FrameTransport::delimited(Box::new(tcp)), &mut tcp_gateway, &[length][..]),
            (web_socket, &mut web_socket_gateway, &[0x82, length][..]),
        ] {
            let mut poll = || transport.poll_next(&mut Context::from_waker(Waker::noop()));
            assert!(poll().is_pending());
            gateway.write_all(header).await.unwrap();
            gateway.write_all(&body[..1]).await.unwrap();
            assert!(matches!(poll(), Poll::Ready(Ok(Some(ServerFrame { frame: None })))));
            assert!(poll().is_pending(), "nothing has arrived since");
            gateway.write_all(&body[1..]).await.unwrap();
            assert!(matches!(poll(), Poll::Ready(Ok(Some(frame))) if frame == sent));
        }
    }
}
