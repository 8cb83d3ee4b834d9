//! mosquitto, an MQTT broker that could replace gateways and chat.
//!
//! Clients have persistent sessions (`clean_session` 0), one topic per user, and messages of QoS 1.
//! The broker keeps queues in memory. Its only persistence is a snapshot of all its data, which is
//! off here. The client implements the few packets of MQTT 3.1.1 that the benchmark needs.

use std::{net::SocketAddr, path::Path, process::Command};

use anyhow::{Result, ensure};
use bytes::{Buf as _, BufMut, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::server::{PeerMessenger, PeerProcess, free_addresses};
use crate::chat_client::{ChatPacket, ChatProtocol, connect, user_of};

const KEEP_ALIVE_SECONDS: u16 = 600;

// The first byte of packets: type and flags.
const CONNECT: u8 = 0x10;
const CONNECT_ACK: u8 = 0x20;
const PUBLISH_QOS1: u8 = 0x32;
const PUBLISH_ACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const SUBSCRIBE_ACK: u8 = 0x90;
/// The packet type of PUBLISH, without the flag bits.
const PUBLISH_TYPE: u8 = 3;

/// The broker.
pub(crate) struct Mosquitto;

impl PeerMessenger for Mosquitto {
    const NAME: &'static str = "mosquitto, not durable";

    fn start(dir: &Path) -> Result<(PeerProcess, SocketAddr)> {
        let [address] = free_addresses()?;
        let config_path = dir.join("config");
        let port = address.port();
        let host = address.ip();
        let config = format!(
            "listener {port} {host}\nallow_anonymous true\nmax_queued_messages 100000\n\
             set_tcp_nodelay true\nlog_type error\nuser root\n"
        );
        std::fs::write(&config_path, config)?;
        let mut command = Command::new("mosquitto");
        let mut server = PeerProcess::start(command.arg("-c").arg(&config_path), dir)?;
        server.wait_listening(address)?;
        Ok((server, address))
    }
}

impl ChatProtocol for Mosquitto {
    async fn log_in(server: SocketAddr, device: usize) -> Result<TcpStream> {
        let mut stream = connect(server).await?;
        let id = user_of(device);
        let mut packet = BytesMut::new();
        packet.put_u8(CONNECT);
        put_length(&mut packet, 10 + 2 + id.len());
        packet.put_slice(b"\0\x04MQTT\x04\0");
        packet.put_u16(KEEP_ALIVE_SECONDS);
        put_text(&mut packet, &id);
        stream.write_all(&packet).await?;
        let mut answer = [0; 4];
        stream.read_exact(&mut answer).await?;
        let is_accepted = answer[0] == CONNECT_ACK && answer[3] == 0;
        ensure!(is_accepted, "mosquitto refused client {id}: {answer:?}");
        Ok(stream)
    }

    async fn subscribe(stream: &mut TcpStream, device: usize) -> Result<()> {
        let topic = user_of(device);
        let mut packet = BytesMut::new();
        packet.put_u8(SUBSCRIBE);
        put_length(&mut packet, 2 + 2 + topic.len() + 1);
        packet.put_u16(1);
        put_text(&mut packet, &topic);
        packet.put_u8(1);
        stream.write_all(&packet).await?;
        let mut answer = [0; 5];
        stream.read_exact(&mut answer).await?;
        ensure!(answer == [SUBSCRIBE_ACK, 3, 0, 1, 1], "mosquitto granted no QoS 1: {answer:?}");
        Ok(())
    }

    fn write_message(output: &mut BytesMut, to: usize, number: u64, body: &[u8]) -> Result<()> {
        let topic = user_of(to);
        output.put_u8(PUBLISH_QOS1);
        put_length(output, 2 + topic.len() + 2 + body.len());
        put_text(output, &topic);
        // Packet ids are never 0, and unique among unacknowledged messages.
        output.put_u16((number % 65_535 + 1) as u16);
        output.put_slice(body);
        Ok(())
    }

    fn take_packet(input: &mut BytesMut, output: &mut BytesMut) -> Result<Option<ChatPacket>> {
        let Some((first_byte, mut packet)) = split_packet(input) else { return Ok(None) };
        if first_byte >> 4 != PUBLISH_TYPE {
            return Ok(Some(ChatPacket::Other));
        }
        let topic_length = usize::from(packet.try_get_u16()?);
        ensure!(packet.len() >= topic_length + 2, "mosquitto sent a PUBLISH without a packet id");
        packet.advance(topic_length);
        output.put_slice(&[PUBLISH_ACK, 2]);
        output.put_u16(packet.get_u16());
        Ok(Some(ChatPacket::Message(packet.freeze())))
    }
}

/// Splits off a packet and returns its first byte and its content. `None` if it is incomplete.
fn split_packet(input: &mut BytesMut) -> Option<(u8, BytesMut)> {
    let first_byte = *input.first()?;
    let mut length = 0_usize;
    let mut shift = 0;
    let mut position = 1;
    loop {
        let byte = *input.get(position)?;
        length |= usize::from(byte & 0x7f) << shift;
        position += 1;
        shift += 7;
        if byte & 0x80 == 0 || shift > 21 {
            break;
        }
    }
    if input.len() < position + length {
        return None;
    }
    input.advance(position);
    Some((first_byte, input.split_to(length)))
}

fn put_text(output: &mut BytesMut, text: &str) {
    output.put_u16(u16::try_from(text.len()).unwrap_or(u16::MAX));
    output.put_slice(text.as_bytes());
}

fn put_length(output: &mut BytesMut, mut length: usize) {
    while length >= 0x80 {
        output.put_u8((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    output.put_u8(length as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_split_by_their_length() {
        let mut bytes = BytesMut::new();
        bytes.put_u8(PUBLISH_QOS1);
        put_length(&mut bytes, 300);
        bytes.put_bytes(7, 299);
        assert_eq!(split_packet(&mut bytes.clone()), None);
        bytes.put_slice(&[7, PUBLISH_ACK]);
        let (first_byte, packet) = split_packet(&mut bytes).expect("a complete packet");
        let rest = &[PUBLISH_ACK][..];
        assert_eq!((first_byte, packet.len(), &bytes[..]), (PUBLISH_QOS1, 300, rest));
    }
}
