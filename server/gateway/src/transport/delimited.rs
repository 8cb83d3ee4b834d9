//! Length-prefixed frames over a byte stream.

use std::{
    cell::Cell,
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::BytesMut;
use prost::encoding::{encode_varint, encoded_len_varint};
use switchboard_api::{
    device::v1::ClientFrame,
    frame::{Decoder, FrameError},
    limits::DEVICE_FRAME_BYTES_MAX,
};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use super::SocketError;
use crate::limits::{CLOSE_DISCARDED_BYTES_MAX, READ_CHUNK_BYTES};

/// A thread reuses a write buffer of up to this size for all its sockets.
const SPARE_WRITE_BYTES_MAX: usize = 16 * 1024;

thread_local! {
    /// The buffer that was last written whole. It has grown already, and is still in the cache.
    static SPARE_WRITE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

#[derive(Debug)]
pub(super) struct DelimitedSocket<S> {
    stream: S,
    /// `None` while the socket is idle, to save memory.
    buffers: Option<Box<SocketBuffers>>,
    bytes_read: u32,
    bytes_written: u32,
}

#[derive(Debug, Default)]
struct SocketBuffers {
    read: BytesMut,
    write: Vec<u8>,
    /// The bytes at the start of `write` that the stream has taken.
    written: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> DelimitedSocket<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, buffers: None, bytes_read: 0, bytes_written: 0 }
    }

    /// Queues the prefix of a frame, and returns the buffer to which the caller appends the frame.
    pub(super) fn begin_frame(&mut self, length: usize) -> Result<&mut Vec<u8>, FrameError> {
        if length > DEVICE_FRAME_BYTES_MAX {
            return Err(FrameError::TooLarge {
                length: length as u64,
                max: DEVICE_FRAME_BYTES_MAX,
            });
        }
        let SocketBuffers { write, written, .. } = &mut **self.buffers.get_or_insert_default();
        if write.is_empty() {
            *write = SPARE_WRITE_BUFFER.take();
        } else if *written >= write.len() / 2 {
            write.drain(..std::mem::take(written));
        }
        write.reserve(encoded_len_varint(length as u64) + length);
        encode_varint(length as u64, write);
        Ok(write)
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.buffers.as_ref().map_or(0, |buffers| buffers.write.len() - buffers.written)
    }

    /// Number of bytes read from the underlying stream. The count wraps around.
    pub(super) fn bytes_read(&self) -> u32 {
        self.bytes_read
    }

    /// Number of bytes written to the underlying stream. The count wraps around.
    pub(super) fn bytes_written(&self) -> u32 {
        self.bytes_written
    }

    /// Returns the next frame if the socket has read it already.
    fn next_buffered(&mut self) -> Result<Option<ClientFrame>, SocketError> {
        match &mut self.buffers {
            Some(buffers) => Ok(Decoder::new().next(&mut buffers.read)?),
            None => Ok(None),
        }
    }

    /// Returns the next frame, or `None` after the last one. If only a part of the frame has
    /// arrived, returns an empty frame: on a slow connection, this shows that the device is alive.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<ClientFrame>, SocketError>> {
        if let Some(SocketBuffers { read, write, .. }) = self.buffers.as_deref_mut() {
            if let Some(frame) = Decoder::new().next(read)? {
                return Poll::Ready(Ok(Some(frame)));
            }
            if read.is_empty() && write.is_empty() {
                self.buffers = None;
            }
        }
        let count = ready!(self.poll_read(cx))?;
        self.bytes_read = self.bytes_read.wrapping_add(count as u32);
        if count == 0 {
            let incomplete = self.buffers.as_ref().map_or(&[][..], |buffers| &buffers.read);
            Decoder::new().finish(incomplete)?;
            return Poll::Ready(Ok(None));
        }
        Poll::Ready(Ok(Some(self.next_buffered()?.unwrap_or_default())))
    }

    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), SocketError>> {
        if let Some(SocketBuffers { read, write, written }) = self.buffers.as_deref_mut() {
            while *written < write.len() {
                let count = ready!(Pin::new(&mut self.stream).poll_write(cx, &write[*written..]))?;
                if count == 0 {
                    return Poll::Ready(Err(io::Error::from(io::ErrorKind::WriteZero).into()));
                }
                self.bytes_written = self.bytes_written.wrapping_add(count as u32);
                *written += count;
            }
            *written = 0;
            recycle(std::mem::take(write));
            if read.is_empty() {
                self.buffers = None;
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx).map_err(Into::into)
    }

    /// Reads once. Returns the number of bytes; 0 after the end of the stream.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if let Some(buffers) = &mut self.buffers {
            return poll_read_into(&mut self.stream, &mut buffers.read, cx);
        }
        let mut read = BytesMut::new();
        let count = ready!(poll_read_into(&mut self.stream, &mut read, cx))?;
        if count > 0 {
            self.buffers = Some(Box::new(SocketBuffers { read, ..SocketBuffers::default() }));
        }
        Poll::Ready(Ok(count))
    }

    /// Ends the stream, and discards what the device still sends.
    pub(super) async fn shutdown(&mut self) -> Result<(), SocketError> {
        self.stream.shutdown().await?;
        let mut read = BytesMut::new();
        let mut discarded = 0;
        while discarded < CLOSE_DISCARDED_BYTES_MAX {
            read.clear();
            match poll_fn(|cx| poll_read_into(&mut self.stream, &mut read, cx)).await? {
                0 => break,
                count => discarded += count,
            }
        }
        Ok(())
    }
}

fn recycle(mut buffer: Vec<u8>) {
    if (1..=SPARE_WRITE_BYTES_MAX).contains(&buffer.capacity()) {
        buffer.clear();
        SPARE_WRITE_BUFFER.set(buffer);
    }
}

/// Reads once through a buffer on the stack, so that an idle socket needs no buffer on the heap.
fn poll_read_into<S: AsyncRead + Unpin>(
    stream: &mut S,
    read: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let mut chunk = [MaybeUninit::uninit(); READ_CHUNK_BYTES];
    let mut chunk = ReadBuf::uninit(&mut chunk);
    ready!(Pin::new(stream).poll_read(cx, &mut chunk))?;
    if read.is_empty() {
        // Decoded frames may still share the old buffer, so it is not reused.
        *read = BytesMut::with_capacity(chunk.filled().len());
    }
    read.extend_from_slice(chunk.filled());
    Poll::Ready(Ok(chunk.filled().len()))
}
