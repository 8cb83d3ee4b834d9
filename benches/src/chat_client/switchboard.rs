//! Switchboard's device protocol over TCP. Devices accept direct receipts, and acknowledge every
//! message and every receipt with a frame of its own.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use switchboard_api::device::v1::{
    Ack, ClientFrame, Hello, Send, ServerFrame, client_frame, server_frame,
};
use switchboard_api::{direct_receipt, frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{ChatPacket, ChatProtocol, connect, user_of};

/// Room for the answers to a login, so that one read gets them all.
const LOGIN_ANSWER_BYTES: usize = 256;

pub(crate) struct DeviceProtocol;

impl ChatProtocol for DeviceProtocol {
    async fn log_in(server: SocketAddr, device: usize) -> Result<TcpStream> {
        let mut stream = connect(server).await?;
        let user = user_of(device).into();
        let hello = Hello { user, device: 1, accepts_direct_receipts: true, ..Hello::default() };
        let mut bytes = BytesMut::new();
        write_frame(&mut bytes, client_frame::Frame::Hello(hello))?;
        stream.write_all_buf(&mut bytes).await?;
        // `Drained` follows `Welcome`. Nothing follows it until a message arrives.
        loop {
            match frame::Decoder::new().next::<ServerFrame>(&mut bytes)?.map(|next| next.frame) {
                Some(Some(server_frame::Frame::Welcome(_))) => {}
                Some(Some(server_frame::Frame::Drained(_))) => return Ok(stream),
                Some(other) => bail!("the gateway answered a login with {other:?}"),
                None => {
                    bytes.reserve(LOGIN_ANSWER_BYTES);
                    ensure!(stream.read_buf(&mut bytes).await? > 0, "the gateway closed a login");
                }
            }
        }
    }

    fn write_message(output: &mut BytesMut, to: usize, number: u64, body: &[u8]) -> Result<()> {
        let send = Send {
            message_id: Bytes::copy_from_slice(&u128::from(number).to_be_bytes()),
            to_user: user_of(to).into(),
            body: Bytes::copy_from_slice(body),
            ..Send::default()
        };
        write_frame(output, client_frame::Frame::Send(send))
    }

    fn take_packet(input: &mut BytesMut, output: &mut BytesMut) -> Result<Option<ChatPacket>> {
        let Some(ServerFrame { frame }) = frame::Decoder::new().next(input)? else {
            return Ok(None);
        };
        Ok(Some(match frame {
            Some(server_frame::Frame::Deliver(deliver)) => {
                let message = deliver.message.context("a delivery has no message")?;
                acknowledge(output, message.seq)?;
                ChatPacket::Message(message.body)
            }
            Some(server_frame::Frame::Receipt(receipt)) => {
                acknowledge(output, receipt.seq)?;
                ChatPacket::Other
            }
            Some(server_frame::Frame::Error(_)) => ChatPacket::Refusal,
            _ => ChatPacket::Other,
        }))
    }
}

fn acknowledge(output: &mut BytesMut, seq: u64) -> Result<()> {
    let ack = if direct_receipt::is_direct(seq) {
        Ack { up_to_seq: 0, seqs: vec![seq], ..<_>::default() }
    } else {
        Ack { up_to_seq: seq, ..<_>::default() }
    };
    write_frame(output, client_frame::Frame::Ack(ack))
}

fn write_frame(output: &mut BytesMut, frame: client_frame::Frame) -> Result<()> {
    Ok(frame::encode(&ClientFrame { frame: Some(frame) }, output)?)
}
