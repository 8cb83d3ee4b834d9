//! Counts the bytes of a stream. A WebSocket hides its buffers, so only the stream below it shows
//! the progress of a slow connection.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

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
