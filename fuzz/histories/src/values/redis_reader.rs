//! Reads values by the Redis protocol, which has its own path through a node.

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{ValueAnswer, decode_number};

/// No value of a history is longer.
const REPLY_BYTES_MAX: usize = 2 * super::DOCUMENT_BYTES;

/// Where and how clients reach nodes by the Redis protocol.
#[derive(Clone, Debug)]
pub struct RedisAccess {
    /// There must be at least one.
    pub addresses: Vec<String>,
    /// An API key with the scope `values`.
    pub password: String,
}

/// One client's connection to one node.
pub(super) struct RedisReader<'a> {
    address: &'a str,
    password: &'a str,
    /// Taken out during a read, so that a late reply never answers the next read.
    idle: Option<BufReader<TcpStream>>,
}

impl RedisAccess {
    pub(super) fn readers(&self) -> impl Iterator<Item = RedisReader<'_>> {
        let password = &self.password;
        self.addresses.iter().map(move |address| RedisReader { address, password, idle: None })
    }
}

impl RedisReader<'_> {
    /// Fails also if the node replies with an error.
    pub(super) async fn get(&mut self, key: &str) -> io::Result<ValueAnswer> {
        let mut stream = match self.idle.take() {
            Some(stream) => stream,
            None => self.connect().await?,
        };
        let line = call(&mut stream, "GET", key).await?;
        let answer = match line.strip_prefix('$').map(str::parse::<usize>) {
            _ if line == "$-1" => ValueAnswer::NotFound,
            Some(Ok(length @ ..=REPLY_BYTES_MAX)) => {
                let mut data = vec![0; length + 2];
                stream.read_exact(&mut data).await?;
                ValueAnswer::FoundByRedis(decode_number(&data[..length]))
            }
            _ => return Ok(ValueAnswer::Unexpected(line)),
        };
        self.idle = Some(stream);
        Ok(answer)
    }

    async fn connect(&self) -> io::Result<BufReader<TcpStream>> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(stream);
        call(&mut stream, "AUTH", self.password).await?;
        Ok(stream)
    }
}

/// Returns the first line of the reply.
async fn call(stream: &mut BufReader<TcpStream>, name: &str, argument: &str) -> io::Result<String> {
    let request =
        format!("*2\r\n${}\r\n{name}\r\n${}\r\n{argument}\r\n", name.len(), argument.len());
    stream.write_all(request.as_bytes()).await?;
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let whole = line.strip_suffix("\r\n").filter(|it| !it.starts_with('-'));
    whole.map(str::to_owned).ok_or_else(|| io::Error::other(format!("{name} has got `{line}`")))
}
