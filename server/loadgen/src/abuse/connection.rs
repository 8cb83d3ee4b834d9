//! A connection that writes any frame, and does nothing by itself.

use std::io;

use bytes::BytesMut;
use switchboard_api::device::v1::{ClientFrame, Hello, client_frame, server_frame};
use switchboard_api::frame;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::load::device::{READ_BYTES, next_frame};

pub(super) struct FrameConnection {
    stream: TcpStream,
    input: BytesMut,
    output: BytesMut,
}

impl FrameConnection {
    pub(super) async fn open(address: &str, hello: Hello) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut connection = Self { stream, input: BytesMut::new(), output: BytesMut::new() };
        connection.queue(client_frame::Frame::Hello(hello))?;
        Ok(connection)
    }

    pub(super) fn queue(&mut self, frame: client_frame::Frame) -> io::Result<()> {
        frame::encode(&ClientFrame { frame: Some(frame) }, &mut self.output)
            .map_err(io::Error::other)
    }

    /// Writes the queued frames while it waits.
    pub(super) async fn receive(&mut self) -> io::Result<server_frame::Frame> {
        loop {
            if let Some(frame) = next_frame(&mut self.input)? {
                return Ok(frame);
            }
            self.input.reserve(READ_BYTES);
            let (mut reader, mut writer) = self.stream.split();
            let bytes = tokio::select! {
                written = writer.write_buf(&mut self.output), if !self.output.is_empty() => written?,
                read = reader.read_buf(&mut self.input) => read?,
            };
            if bytes == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
