//! Devices that publish to the stream, and get the messages that it publishes again once they are
//! stored. That spares NATS a replicated consumer for each device.

use std::fmt::Write as _;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::chat_client::{ChatPacket, ChatProtocol, connect, user_of};

/// The setting of the stream that passes a message for `q.USER` on to `d.USER`.
pub(super) const REPUBLISHING: &str = r#""republish":{"src":"q.>","dest":"d.>"}"#;
const LINE_END: &[u8] = b"\r\n";

pub(super) struct NatsDevices;

impl ChatProtocol for NatsDevices {
    async fn log_in(server: SocketAddr, device: usize) -> Result<TcpStream> {
        let mut stream = connect(server).await?;
        let user = user_of(device);
        let login = format!("CONNECT {{\"verbose\":false}}\r\nSUB d.{user} 1\r\nPING\r\n");
        stream.write_all(login.as_bytes()).await?;
        let mut answers = Vec::new();
        while !answers.windows(4).any(|word| word == b"PONG") {
            ensure!(stream.read_buf(&mut answers).await? > 0, "NATS closed a login");
        }
        Ok(stream)
    }

    fn write_message(output: &mut BytesMut, to: usize, _number: u64, body: &[u8]) -> Result<()> {
        write!(output, "PUB q.{} {}\r\n", user_of(to), body.len())?;
        output.extend_from_slice(body);
        output.extend_from_slice(LINE_END);
        Ok(())
    }

    fn take_packet(input: &mut BytesMut, output: &mut BytesMut) -> Result<Option<ChatPacket>> {
        let Some(line_length) = input.windows(2).position(|end| end == LINE_END) else {
            return Ok(None);
        };
        let line = str::from_utf8(&input[..line_length])?;
        let head_length = line_length + LINE_END.len();
        if !line.starts_with("MSG ") {
            match line {
                "PING" => output.extend_from_slice(b"PONG\r\n"),
                error if error.starts_with("-ERR") => bail!("NATS answered {error}"),
                _ => {}
            }
            input.advance(head_length);
            return Ok(Some(ChatPacket::Other));
        }
        let length: usize = line.rsplit(' ').next().context("MSG has no length")?.parse()?;
        if input.len() < head_length + length + LINE_END.len() {
            return Ok(None);
        }
        input.advance(head_length);
        let body = input.split_to(length).freeze();
        input.advance(LINE_END.len());
        Ok(Some(ChatPacket::Message(body)))
    }
}
