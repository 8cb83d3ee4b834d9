//! The server's side of TLS over a byte stream, with the unbuffered API of rustls. An idle
//! connection holds its keys and no buffers.
//!
//! ```text
//!   stream ──▶ [ incoming: part of a record ] ──▶ rustls ──▶ [ plaintext ] ──▶ poll_read
//!   stream ◀── [ outgoing: whole records    ] ◀── rustls ◀──────────────────── poll_write
//! ```
//! Invariants:
//! - The three buffers are freed when all of them are empty.
//! - `outgoing` is written before more data is encrypted. So it holds at most one record of data,
//!   and the records that rustls itself sends.
//! - Records are written in the order of their encryption.
//!
//! `tokio-rustls` is not used, because it keeps 4 KiB per connection.

use std::{
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use rustls::{
    ServerConfig,
    server::{ServerConnectionData, UnbufferedServerConnection},
    unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus, WriteTraffic},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::listeners::ALPN_HTTP;
use crate::limits::READ_CHUNK_BYTES;

/// Payload bytes of a TLS record: the maximum that TLS allows.
const TLS_RECORD_BYTES: usize = 16 * 1024;

/// What to encrypt once the connection can send data.
enum TlsWrite<'a> {
    Nothing,
    Data(&'a [u8]),
    CloseNotify,
}

pub(crate) struct TlsStream<S> {
    stream: S,
    /// Boxed, so that futures that hold a stream are small.
    tls: Box<UnbufferedServerConnection>,
    buffers: Option<Box<TlsBuffers>>,
    /// Whether the device has closed its side, with a close_notify alert or without.
    has_ended: bool,
    is_closing: bool,
}

#[derive(Debug, Default)]
struct TlsBuffers {
    incoming: Vec<u8>,
    plaintext: BytesMut,
    outgoing: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream<S> {
    /// Completes the TLS handshake.
    pub(crate) async fn accept(stream: S, config: Arc<ServerConfig>) -> io::Result<Self> {
        let tls = UnbufferedServerConnection::new(config).map_err(io::Error::other)?;
        let mut this =
            Self { stream, tls: Box::new(tls), buffers: None, has_ended: false, is_closing: false };
        poll_fn(|cx| this.poll_handshake(cx)).await?;
        Ok(this)
    }

    /// Returns the next bytes without consuming them: at least `count`, or fewer if the stream
    /// ends.
    pub(crate) async fn peek(&mut self, count: usize) -> io::Result<&[u8]> {
        poll_fn(|cx| {
            while self.plaintext().len() < count && !self.has_ended {
                ready!(self.poll_receive(cx))?;
            }
            Poll::Ready(io::Result::Ok(()))
        })
        .await?;
        Ok(self.plaintext())
    }

    /// Whether ALPN has selected HTTP, which means that the device will open a WebSocket.
    pub(crate) fn has_negotiated_http(&self) -> bool {
        self.tls.alpn_protocol() == Some(ALPN_HTTP)
    }

    fn buffers(&mut self) -> &mut TlsBuffers {
        self.buffers.get_or_insert_default()
    }

    /// Data that is decrypted and not read yet.
    fn plaintext(&self) -> &[u8] {
        self.buffers.as_ref().map_or(&[], |buffers| &buffers.plaintext)
    }

    /// Frees the buffers if all of them are empty.
    fn free_buffers(&mut self) {
        let empty = |buffers: &TlsBuffers| {
            buffers.incoming.is_empty()
                && buffers.plaintext.is_empty()
                && buffers.outgoing.is_empty()
        };
        if self.buffers.as_deref().is_some_and(empty) {
            self.buffers = None;
        }
    }

    fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if !self.tls.is_handshaking() {
                // Unwritten session tickets are sent with the first data.
                let _ = self.poll_outgoing(cx)?;
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_outgoing(cx))?;
            ready!(self.poll_receive(cx))?;
            if self.has_ended {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// Reads once through a buffer on the stack, and decrypts complete records.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut chunk = [MaybeUninit::uninit(); READ_CHUNK_BYTES];
        let mut chunk = ReadBuf::uninit(&mut chunk);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut chunk))?;
        if chunk.filled().is_empty() {
            // No close_notify is needed: the frames' lengths reveal a truncated stream.
            self.has_ended = true;
            return Poll::Ready(Ok(()));
        }
        let processed = if self.buffers.as_ref().is_none_or(|buffers| buffers.incoming.is_empty()) {
            let received = chunk.filled_mut();
            self.process(received, &TlsWrite::Nothing).map(|consumed| {
                if consumed < received.len() {
                    self.buffers().incoming = received[consumed..].to_vec();
                }
            })
        } else {
            self.buffers().incoming.extend_from_slice(chunk.filled());
            self.process_incoming(&TlsWrite::Nothing)
        };
        if processed.is_err() {
            // Sends the alert that names the error, if the stream can take it at once.
            let _ = self.poll_outgoing(cx);
        }
        Poll::Ready(processed)
    }

    fn process_incoming(&mut self, write: &TlsWrite<'_>) -> io::Result<()> {
        let mut incoming = self
            .buffers
            .as_mut()
            .map(|buffers| std::mem::take(&mut buffers.incoming))
            .unwrap_or_default();
        let consumed = self.process(&mut incoming, write)?;
        if consumed < incoming.len() {
            incoming.drain(..consumed);
            self.buffers().incoming = incoming;
        }
        Ok(())
    }

    /// Lets rustls process `received` until it needs more input, then encrypts `write`. Returns how
    /// many bytes of `received` were consumed.
    fn process(&mut self, received: &mut [u8], write: &TlsWrite<'_>) -> io::Result<usize> {
        let mut consumed = 0;
        let Self { tls, buffers, has_ended, .. } = self;
        loop {
            let UnbufferedStatus { mut discard, state, .. } =
                tls.process_tls_records(&mut received[consumed..]);
            let state = match state {
                Ok(state) => state,
                Err(error) => {
                    append_alert(tls, &mut buffers.get_or_insert_default().outgoing);
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            };
            let mut continues = true;
            match state {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(io::Error::other)?;
                        discard += record.discard;
                        buffers.get_or_insert_default().plaintext.extend_from_slice(record.payload);
                    }
                }
                ConnectionState::EncodeTlsData(mut data) => {
                    let outgoing = &mut buffers.get_or_insert_default().outgoing;
                    append_output(outgoing, |out| match data.encode(out) {
                        Err(EncodeError::InsufficientSize(short)) => Err(Some(short.required_size)),
                        other => other.map_err(|_| None),
                    })?;
                }
                // The data is in `outgoing`, which is written before any later record.
                ConnectionState::TransmitTlsData(transmit) => transmit.done(),
                ConnectionState::WriteTraffic(mut traffic) => {
                    continues = false;
                    if !matches!(write, TlsWrite::Nothing) {
                        let outgoing = &mut buffers.get_or_insert_default().outgoing;
                        append_output(outgoing, |out| encrypt(&mut traffic, write, out))?;
                    }
                }
                ConnectionState::PeerClosed => *has_ended = true,
                // The handshake needs more data, or the connection is closed. Early data is never
                // accepted.
                _ => continues = false,
            }
            consumed += discard;
            if !continues {
                return Ok(consumed);
            }
        }
    }

    fn poll_outgoing(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(buffers) = &mut self.buffers else { return Poll::Ready(Ok(())) };
        while !buffers.outgoing.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &buffers.outgoing))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            buffers.outgoing.advance(written);
        }
        buffers.outgoing = BytesMut::new();
        self.free_buffers();
        Poll::Ready(Ok(()))
    }
}

/// Appends the alert that tells the device about an error.
fn append_alert(tls: &mut UnbufferedServerConnection, outgoing: &mut BytesMut) {
    // Without queued output, rustls would go on to parse its input. It would panic, because it
    // keeps positions in the bytes of an incomplete handshake, which are not passed here.
    while tls.wants_write()
        && let Ok(ConnectionState::EncodeTlsData(mut data)) = tls.process_tls_records(&mut []).state
    {
        let _ = append_output(outgoing, |out| match data.encode(out) {
            Err(EncodeError::InsufficientSize(short)) => Err(Some(short.required_size)),
            other => other.map_err(|_| None),
        });
    }
}

fn encrypt(
    traffic: &mut WriteTraffic<'_, ServerConnectionData>,
    write: &TlsWrite<'_>,
    out: &mut [u8],
) -> Result<usize, Option<usize>> {
    let encrypted = match write {
        TlsWrite::Nothing => Ok(0),
        TlsWrite::Data(data) => traffic.encrypt(data, out),
        TlsWrite::CloseNotify => traffic.queue_close_notify(out),
    };
    encrypted.map_err(|error| match error {
        EncryptError::InsufficientSize(short) => Some(short.required_size),
        EncryptError::EncryptExhausted => None,
    })
}

/// Appends the output of `write`. The first call of `write` gets an empty buffer and fails with the
/// size that it needs. The second call gets a buffer of this size.
fn append_output(
    out: &mut BytesMut,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, Option<usize>>,
) -> io::Result<()> {
    let start = out.len();
    let written = match write(&mut []) {
        Err(Some(needed)) => {
            out.resize(start + needed, 0);
            write(&mut out[start..])
        }
        other => other,
    };
    let written =
        written.map_err(|_| io::Error::other("TLS cannot encrypt more data on this connection"))?;
    out.truncate(start + written);
    Ok(())
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.plaintext().is_empty() && !this.has_ended {
            ready!(this.poll_receive(cx))?;
            // rustls may have a response to send, for example to a key update.
            let _ = this.poll_outgoing(cx)?;
        }
        if let Some(buffers) = &mut this.buffers {
            let count = buf.remaining().min(buffers.plaintext.len());
            buf.put_slice(&buffers.plaintext[..count]);
            buffers.plaintext.advance(count);
            if buffers.plaintext.is_empty() {
                buffers.plaintext = BytesMut::new();
            }
        }
        this.free_buffers();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_outgoing(cx))?;
        let count = data.len().min(TLS_RECORD_BYTES);
        this.process_incoming(&TlsWrite::Data(&data[..count]))?;
        // The next write or flush sends what the stream does not take now.
        let _ = this.poll_outgoing(cx)?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_outgoing(cx))?;
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.is_closing {
            this.is_closing = true;
            this.process_incoming(&TlsWrite::CloseNotify)?;
        }
        ready!(this.poll_outgoing(cx))?;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use rustls::{crypto::aws_lc_rs::default_provider, server::ResolvesServerCertUsingSni};
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn an_error_in_the_middle_of_a_handshake_message_is_returned() {
        let config = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        let config = Arc::new(config);
        let oversized_hello = &[0x16, 3, 1, 0, 4, 1, 0xff, 0xff, 0xff][..];
        let begun_hello_and_garbage = &[0x16, 3, 1, 0, 4, 1, 0, 0, 9, 0xff, 0xff, 0xff, 0xff, 0xff];
        for bytes in [oversized_hello, begun_hello_and_garbage] {
            let (mut device, stream) = duplex(1_024);
            device.write_all(bytes).await.unwrap();
            device.shutdown().await.unwrap();
            let error = TlsStream::accept(stream, config.clone()).await.err().unwrap();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{bytes:?}");
        }
    }
}
