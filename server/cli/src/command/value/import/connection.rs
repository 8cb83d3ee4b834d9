//! A client of the Redis protocol in version 2, with pipelining, timeouts and bounded replies.

use std::io;
use std::sync::Arc;

use switchboard_output::CommandError;
use switchboard_process::http_client::tls_config;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::{io::BufReader, net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};
use tokio_util::either::Either;

use super::address::RedisAddress;
use crate::limits::{IMPORT_LINE_BYTES_MAX, IMPORT_REPLY_BYTES_MAX, IMPORT_TIMEOUT};

/// What an element of a reply counts beside its length, so that empty ones also reach the limit.
const ELEMENT_OVERHEAD_BYTES: u64 = 4;

type RedisStream = Either<TcpStream, TlsStream<TcpStream>>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum RedisReply {
    /// The strings of a status, a bulk string or nested arrays, in their order. A null has none.
    Strings(Vec<Vec<u8>>),
    Integer(i64),
    Error(String),
    /// The reply was above the limit, and has been skipped.
    TooLarge,
}

pub(super) struct RedisConnection {
    stream: BufReader<RedisStream>,
    /// The commands that the next `receive` sends first.
    unsent: Vec<u8>,
}

impl RedisConnection {
    pub(super) async fn open(address: &RedisAddress) -> Result<Self, CommandError> {
        let stream = within_timeout(Box::pin(connect(address))).await.map_err(|error| {
            let RedisAddress { host, port, .. } = address;
            let help = match address.has_tls {
                true => "use redis:// if it has no TLS; SSL_CERT_FILE names a private CA",
                false => "check the host and the port in --from",
            };
            CommandError::new(format!("cannot connect to Redis at {host}, port {port}: {error}"))
                .with_help(help)
        })?;
        Ok(Self { stream: BufReader::new(stream), unsent: Vec::new() })
    }

    /// Adds a command to the pipeline.
    pub(super) fn queue(&mut self, command: &str, arguments: &[&[u8]]) {
        self.unsent.extend_from_slice(format!("*{}\r\n", arguments.len() + 1).as_bytes());
        for word in std::iter::once(command.as_bytes()).chain(arguments.iter().copied()) {
            self.unsent.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            self.unsent.extend_from_slice(word);
            self.unsent.extend_from_slice(b"\r\n");
        }
    }

    /// Returns the reply to the oldest command that has none yet.
    pub(super) async fn receive(&mut self) -> Result<RedisReply, CommandError> {
        within_timeout(self.send_and_read()).await.map_err(|error| {
            CommandError::new(format!("cannot read from Redis: {error}"))
                .with_help("run the import again; a server with TLS needs rediss:// in --from")
        })
    }

    async fn send_and_read(&mut self) -> io::Result<RedisReply> {
        if !self.unsent.is_empty() {
            self.stream.write_all(&self.unsent).await?;
            self.stream.flush().await?;
            self.unsent.clear();
        }
        read_reply(&mut self.stream, IMPORT_REPLY_BYTES_MAX).await
    }
}

async fn within_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(IMPORT_TIMEOUT, operation)
        .await
        .map_err(|_| io::Error::other(format!("no answer within {IMPORT_TIMEOUT:?}")))?
}

async fn connect(address: &RedisAddress) -> io::Result<RedisStream> {
    let socket = TcpStream::connect((address.host.as_str(), address.port)).await?;
    socket.set_nodelay(true)?;
    if !address.has_tls {
        return Ok(Either::Left(socket));
    }
    let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::new(tls_config([]).map_err(io::Error::other)?));
    Ok(Either::Right(connector.connect(name, socket).await?))
}

async fn read_reply<R: AsyncBufRead + Unpin>(
    stream: &mut R,
    bytes_max: u64,
) -> io::Result<RedisReply> {
    let (mut strings, mut bytes, mut items_left) = (Vec::new(), 0_u64, 1_u64);
    let mut is_nested = false;
    while items_left > 0 {
        items_left -= 1;
        let line = read_line(stream).await?;
        let (kind, text) = line.split_at_checked(1).ok_or_else(protocol_error)?;
        let length = || text.parse::<u64>().map_err(|_| protocol_error());
        match kind {
            "+" if !is_nested => strings.push(text.as_bytes().to_vec()),
            "-" if !is_nested => return Ok(RedisReply::Error(text.to_owned())),
            ":" if !is_nested => {
                return text.parse().map(RedisReply::Integer).map_err(|_| protocol_error());
            }
            "$" | "*" if text == "-1" && !is_nested => {}
            "*" => items_left = items_left.saturating_add(length()?),
            "$" => {
                let length = length()?;
                bytes = bytes.saturating_add(length).saturating_add(ELEMENT_OVERHEAD_BYTES);
                if bytes > bytes_max {
                    let mut skipped = (&mut *stream).take(length);
                    tokio::io::copy_buf(&mut skipped, &mut tokio::io::sink()).await?;
                } else {
                    let mut string = vec![0_u8; length as usize];
                    stream.read_exact(&mut string).await?;
                    strings.push(string);
                }
                if !read_line(stream).await?.is_empty() {
                    return Err(protocol_error());
                }
            }
            _ => return Err(protocol_error()),
        }
        is_nested = true;
    }
    Ok(if bytes > bytes_max { RedisReply::TooLarge } else { RedisReply::Strings(strings) })
}

async fn read_line<R: AsyncBufRead + Unpin>(stream: &mut R) -> io::Result<String> {
    let (mut limited, mut line) = (stream.take(IMPORT_LINE_BYTES_MAX), Vec::new());
    if limited.read_until(b'\n', &mut line).await? == 0 {
        return Err(io::Error::other("the server has closed the connection"));
    }
    let text = line.strip_suffix(b"\r\n").ok_or_else(protocol_error)?;
    Ok(String::from_utf8_lossy(text).into_owned())
}

fn protocol_error() -> io::Error {
    io::Error::other("the reply is not in the Redis protocol")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(words: &[&str]) -> RedisReply {
        RedisReply::Strings(words.iter().map(|word| word.as_bytes().to_vec()).collect())
    }

    #[tokio::test]
    async fn a_large_reply_is_skipped_and_the_next_ones_are_read() {
        let input = "*2\r\n$1\r\na\r\n$12\r\n0123456789\r\n\r\n+hash\r\n:-2\r\n$-1\r\n-ERR no\r\n\
                     *2\r\n$1\r\n7\r\n*2\r\n$0\r\n\r\n$2\r\n\r\n\r\n";
        let mut stream = input.as_bytes();
        for expected in [
            RedisReply::TooLarge,
            strings(&["hash"]),
            RedisReply::Integer(-2),
            strings(&[]),
            RedisReply::Error("ERR no".to_owned()),
            strings(&["7", "", "\r\n"]),
        ] {
            assert_eq!(read_reply(&mut stream, 16).await.unwrap(), expected);
        }
        assert!(stream.is_empty());
    }

    #[tokio::test]
    async fn other_protocols_and_unfinished_replies_are_errors() {
        let long_line = format!("+{}\r\n", "x".repeat(IMPORT_LINE_BYTES_MAX as usize));
        for input in [
            "",
            "HTTP/1.1 400 Bad Request\r\n",
            "$18446744073709551615\r\nab",
            "*18446744073709551615\r\n*18446744073709551615\r\n",
            "$1\r\nab\r\n",
            "*1\r\n:1\r\n",
            long_line.as_str(),
        ] {
            let mut stream = input.as_bytes();
            assert!(read_reply(&mut stream, 16).await.is_err(), "{input}");
        }
    }
}
