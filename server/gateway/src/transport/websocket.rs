//! Frames over WebSocket, one in each binary message.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::{Sink as _, Stream as _};
use prost::Message as _;
use switchboard_api::{device::v1::ClientFrame, frame::FrameError, limits::DEVICE_FRAME_BYTES_MAX};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        protocol::{Role, WebSocketConfig},
    },
};

use super::SocketError;
use crate::limits::CLOSE_DISCARDED_BYTES_MAX;

/// Size of the read buffer that a WebSocket holds even while it is idle.
const READ_BUFFER_BYTES: usize = 2 * 1024;

#[derive(Debug)]
pub(super) struct WebSocket<S> {
    stream: Box<WebSocketStream<ByteCountingStream<S>>>,
    /// A frame that [`WebSocket::has_ended`] has read ahead. `poll_next` returns it first.
    next_frame: Option<Box<ClientFrame>>,
    queued_bytes: usize,
    /// How many bytes the stream had written when `queued_bytes` last changed.
    bytes_written: u32,
    /// How many bytes the stream had read when the last frame was returned.
    bytes_read: u32,
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocket<S> {
    /// Wraps a stream that has completed the WebSocket handshake.
    pub(super) async fn new(stream: S) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_message_size(Some(DEVICE_FRAME_BYTES_MAX))
            .max_frame_size(Some(DEVICE_FRAME_BYTES_MAX));
        let stream = ByteCountingStream::new(stream);
        let stream = WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await;
        Self {
            stream: Box::new(stream),
            next_frame: None,
            queued_bytes: 0,
            bytes_written: 0,
            bytes_read: 0,
        }
    }

    pub(super) fn queue(&mut self, bytes: Vec<u8>) -> Result<(), SocketError> {
        self.queued_bytes += bytes.len();
        Pin::new(self.stream.as_mut()).start_send(Message::Binary(bytes.into()))?;
        self.update_queued_bytes();
        Ok(())
    }

    /// Subtracts the bytes written since the last call from `queued_bytes`. `queued_bytes` stays at
    /// least 1, because only a completed flush proves that the queue is empty.
    fn update_queued_bytes(&mut self) {
        let bytes_written = self.bytes_written();
        let new = bytes_written.wrapping_sub(self.bytes_written) as usize;
        self.queued_bytes = self.queued_bytes.saturating_sub(new).max(1);
        self.bytes_written = bytes_written;
    }

    /// Bytes that wait to be written, without the headers of WebSocket.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Number of bytes read from the underlying stream. The count wraps around.
    pub(super) fn bytes_read(&self) -> u32 {
        self.stream.get_ref().bytes_read()
    }

    /// Number of bytes written to the underlying stream. The count wraps around.
    pub(super) fn bytes_written(&self) -> u32 {
        self.stream.get_ref().bytes_written()
    }

    /// Returns the next frame, or `None` after the last one. The frame is empty if the device has
    /// sent something else, such as a ping or a part of a frame.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<ClientFrame>, SocketError>> {
        if let Some(frame) = self.next_frame.take() {
            return Poll::Ready(Ok(Some(*frame)));
        }
        let frame = loop {
            match Pin::new(self.stream.as_mut()).poll_next(cx) {
                Poll::Ready(Some(Ok(Message::Binary(bytes)))) => {
                    break ClientFrame::decode(bytes).map_err(FrameError::from)?;
                }
                Poll::Ready(Some(Ok(Message::Text(_)))) => {
                    return Poll::Ready(Err(SocketError::NotBinary));
                }
                Poll::Ready(Some(Ok(_))) => {}
                Poll::Ready(None) => return Poll::Ready(Ok(None)),
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(error.into())),
                Poll::Pending if self.bytes_read == self.stream.get_ref().bytes_read() => {
                    return Poll::Pending;
                }
                Poll::Pending => break ClientFrame::default(),
            }
        };
        self.bytes_read = self.stream.get_ref().bytes_read();
        Poll::Ready(Ok(Some(frame)))
    }

    /// Whether the device has closed the connection. If the check reads a frame, the frame is kept
    /// in `next_frame`.
    pub(super) fn has_ended(&mut self, cx: &mut Context<'_>) -> bool {
        match self.poll_next(cx) {
            Poll::Ready(Ok(Some(frame))) => {
                self.next_frame = Some(Box::new(frame));
                false
            }
            Poll::Ready(_) => true,
            Poll::Pending => false,
        }
    }

    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), SocketError>> {
        let flushed = Pin::new(self.stream.as_mut()).poll_flush(cx);
        self.update_queued_bytes();
        ready!(flushed)?;
        self.queued_bytes = 0;
        Poll::Ready(Ok(()))
    }

    /// Closes the WebSocket, and discards what the device still sends.
    pub(super) async fn shutdown(&mut self) -> Result<(), SocketError> {
        self.stream.close(None).await?;
        let mut discarded = 0;
        while discarded < CLOSE_DISCARDED_BYTES_MAX {
            match poll_fn(|cx| Pin::new(self.stream.as_mut()).poll_next(cx)).await {
                Some(Ok(message)) => discarded += message.len().max(1),
                Some(Err(_)) | None => break,
            }
        }
        Ok(())
    }
}

/// Counts the bytes of a stream. A WebSocket hides its buffers, so only the stream below it shows
/// the progress of a slow connection.
#[derive(Debug)]
pub(super) struct ByteCountingStream<S> {
    stream: S,
    bytes_read: u32,
    bytes_written: u32,
}

impl<S> ByteCountingStream<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, bytes_read: 0, bytes_written: 0 }
    }

    /// Number of bytes read. The count wraps around.
    pub(super) fn bytes_read(&self) -> u32 {
        self.bytes_read
    }

    /// Number of bytes written. The count wraps around.
    pub(super) fn bytes_written(&self) -> u32 {
        self.bytes_written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ByteCountingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        self.bytes_read = self.bytes_read.wrapping_add((buf.filled().len() - before) as u32);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ByteCountingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(Pin::new(&mut self.stream).poll_write(cx, data))?;
        self.bytes_written = self.bytes_written.wrapping_add(count as u32);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
