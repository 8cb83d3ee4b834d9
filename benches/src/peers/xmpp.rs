//! ejabberd, a widely used messenger server.
//!
//! Accounts are in Mnesia. Clients use plain text and no stream management. The receiving client
//! sends delivery receipts (XEP-0184). Delivered messages are not durable. The client implements
//! the part of XMPP that the benchmark needs, and only looks for the ends of stanzas.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{BufMut as _, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::NotInstalled;
use super::server::{PeerMessenger, PeerProcess, free_addresses};
use crate::chat_client::{ChatPacket, ChatProtocol, connect};

/// The directory of ejabberd's libraries on Debian.
const LIBRARIES: &str = "/usr/lib/x86_64-linux-gnu";
const STREAM_HEADER: &str = "<?xml version='1.0'?><stream:stream to='localhost' \
                             xmlns='jabber:client' \
                             xmlns:stream='http://etherx.jabber.org/streams' version='1.0'>";
const STREAM_FEATURES_END: &str = "</stream:features>";
const MESSAGE_END: &[u8] = b"</message>";

/// The server.
pub(crate) struct Ejabberd;

impl PeerMessenger for Ejabberd {
    const NAME: &'static str = "ejabberd, not durable";

    fn start(dir: &Path) -> Result<(PeerProcess, SocketAddr)> {
        let libraries = find_library_dir().ok_or(NotInstalled)?;
        let [address] = free_addresses()?;
        let config = dir.join("ejabberd.yml");
        let spool = dir.join("spool");
        std::fs::create_dir_all(&spool)?;
        let port = address.port();
        let host = address.ip();
        std::fs::write(
            &config,
            format!(
                "loglevel: error\nhosts: [localhost]\nlisten:\n  - port: {port}\n    ip: \"{host}\"\n    \
                 module: ejabberd_c2s\n    access: all\n    shaper: none\n    starttls: false\n    \
                 backlog: 1024\nauth_method: [mnesia]\nregistration_timeout: infinity\nmodules:\n  \
                 mod_disco: {{}}\n  mod_offline: {{}}\n  mod_ping: {{}}\n  mod_register:\n    \
                 ip_access: all\n    access: all\n  mod_roster: {{}}\n"
            ),
        )?;
        let mut command = Command::new("erl");
        command.args(["-noinput", "+K", "true", "+P", "500000", "+Q", "131072", "-mnesia", "dir"]);
        command.arg(format!("\"{}\"", spool.display())).args(["-s", "ejabberd"]);
        command.current_dir(dir).env("HOME", dir).env("ERL_LIBS", libraries);
        command.env("EJABBERD_CONFIG_PATH", &config).env("EJABBERD_LOG_PATH", dir.join("log"));
        command.env("ERL_CRASH_DUMP_BYTES", "0");
        let mut server = PeerProcess::start(&mut command, dir)?;
        server.wait_listening(address)?;
        Ok((server, address))
    }
}

impl ChatProtocol for Ejabberd {
    async fn register(server: SocketAddr, client: usize) -> Result<()> {
        let mut stream = open_stream(server).await?;
        let request = format!(
            "<iq type='set' id='r'><query xmlns='jabber:iq:register'><username>u{client}</username>\
             <password>p</password></query></iq>"
        );
        call(&mut stream, &request, "type='result'").await
    }

    async fn log_in(server: SocketAddr, client: usize) -> Result<TcpStream> {
        let mut stream = open_stream(server).await?;
        let credentials = BASE64_STANDARD.encode(format!("\0u{client}\0p"));
        let auth = format!(
            "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{credentials}</auth>"
        );
        call(&mut stream, &auth, "<success").await?;
        call(&mut stream, STREAM_HEADER, STREAM_FEATURES_END).await?;
        let bind = "<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>";
        call(&mut stream, bind, "type='result'").await?;
        stream.write_all(b"<presence/>").await?;
        Ok(stream)
    }

    fn write_message(output: &mut BytesMut, to: usize, number: u64, body: &[u8]) -> Result<()> {
        let head = format!("<message to='u{to}@localhost' type='chat' id='m{number}'><body>");
        output.put_slice(head.as_bytes());
        output.put_slice(body);
        output.put_slice(b"</body><request xmlns='urn:xmpp:receipts'/></message>");
        Ok(())
    }

    /// Consumes one stanza, and replies with a receipt if it is a message.
    fn take_packet(input: &mut BytesMut, output: &mut BytesMut) -> Result<Option<ChatPacket>> {
        let Some(end) = find(input, MESSAGE_END) else { return Ok(None) };
        let stanza = input.split_to(end + MESSAGE_END.len()).freeze();
        // Presence may precede the message.
        let stanza = stanza.slice(find(&stanza, b"<message").unwrap_or(0)..);
        if find(&stanza, b"type='error'").is_some() {
            return Ok(Some(ChatPacket::Refusal));
        }
        let Some(body) = find_text(&stanza, b"<body>", b'<') else {
            return Ok(Some(ChatPacket::Other));
        };
        let attribute = |prefix| find_text(&stanza, prefix, b'\'').context("a message has no head");
        let from = attribute(b" from='")?;
        let id = attribute(b" id='")?;
        output.put_slice(b"<message to='");
        output.put_slice(from);
        output.put_slice(b"' type='chat'><received xmlns='urn:xmpp:receipts' id='");
        output.put_slice(id);
        output.put_slice(b"'/></message>");
        Ok(Some(ChatPacket::Message(stanza.slice_ref(body))))
    }
}

/// The value of `ERL_LIBS`; `None` if ejabberd is not installed.
fn find_library_dir() -> Option<PathBuf> {
    let mut entries = std::fs::read_dir(LIBRARIES).ok()?.flatten();
    let is_installed =
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with("ejabberd-"));
    is_installed.then(|| PathBuf::from(LIBRARIES))
}

/// Connects and exchanges stream headers.
async fn open_stream(server: SocketAddr) -> Result<TcpStream> {
    let mut stream = connect(server).await?;
    call(&mut stream, STREAM_HEADER, STREAM_FEATURES_END).await?;
    Ok(stream)
}

/// Sends a request and waits for an answer that contains `expected`.
async fn call(stream: &mut TcpStream, request: &str, expected: &str) -> Result<()> {
    stream.write_all(request.as_bytes()).await?;
    let mut answer = BytesMut::new();
    while find(&answer, expected.as_bytes()).is_none() {
        if stream.read_buf(&mut answer).await? == 0 {
            bail!("ejabberd closed the connection: {}", String::from_utf8_lossy(&answer));
        }
    }
    Ok(())
}

/// Returns the bytes between `prefix` and the next `end`.
fn find_text<'a>(stanza: &'a [u8], prefix: &[u8], end: u8) -> Option<&'a [u8]> {
    let rest = &stanza[find(stanza, prefix)? + prefix.len()..];
    rest.split(|byte| *byte == end).next()
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes.windows(wanted.len()).position(|window| window[0] == wanted[0] && window == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_are_answered_with_receipts() {
        let mut input = BytesMut::new();
        let mut output = BytesMut::new();
        let head = "<message xml:lang='en' to='u1@localhost/1' from='u2@localhost/9' type='chat' \
                    id='m7'>";
        input.put_slice(head.as_bytes());
        assert_eq!(Ejabberd::take_packet(&mut input, &mut output).unwrap(), None);
        input.put_slice(
            b"<body>x</body><request xmlns='urn:xmpp:receipts'/></message><message to='u1'>",
        );
        assert_eq!(
            Ejabberd::take_packet(&mut input, &mut output).unwrap(),
            Some(ChatPacket::Message("x".into()))
        );
        let receipt = "<message to='u2@localhost/9' type='chat'>\
                       <received xmlns='urn:xmpp:receipts' id='m7'/></message>";
        assert_eq!(output, receipt.as_bytes());
        input.put_slice(b"<received xmlns='urn:xmpp:receipts' id='m1'/></message>");
        assert_eq!(
            Ejabberd::take_packet(&mut input, &mut output).unwrap(),
            Some(ChatPacket::Other)
        );
        assert!(input.is_empty());
    }
}
