//! A connection to a server of the Redis protocol, with TLS, a login, pipelining and timeouts.

mod address;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use switchboard_api::limits::FIELDS_BYTES_MAX;
use switchboard_output::CommandError;
use switchboard_process::http_client::tls_config;
use switchboard_process::redis_protocol::{RedisReply, RedisTransport, read_reply, write_command};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

pub use self::address::RedisAddress;

/// `redis-cli` reads its password from the same variable.
pub const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";
/// How long a command waits for a connection to Redis, or for a reply.
const REDIS_TIMEOUT: Duration = Duration::from_secs(30);
/// An import skips larger replies of Redis.
const IMPORT_REPLY_BYTES_MAX: u64 = 2 * FIELDS_BYTES_MAX as u64;

/// Sends commands in a pipeline, and reads their replies in order.
pub struct RedisConnection {
    stream: BufReader<Box<dyn RedisTransport>>,
    /// The option that has named the server, for error messages.
    flag: &'static str,
    /// The commands that the next `receive` sends first.
    unsent: Vec<u8>,
}

impl RedisConnection {
    /// Connects and logs in. Does not select the database.
    pub async fn open(address: &RedisAddress) -> Result<Self, CommandError> {
        let flag = address.flag;
        let stream = within_timeout(Box::pin(connect(address))).await.map_err(|error| {
            let RedisAddress { host, port, .. } = address;
            let help = if address.has_tls {
                "use redis:// if it has no TLS; SSL_CERT_FILE names a private CA".to_owned()
            } else {
                format!("check the host and the port in {flag}")
            };
            CommandError::new(format!("cannot connect to Redis at {host}, port {port}: {error}"))
                .with_help(help)
        })?;
        let mut connection = Self { stream: BufReader::new(stream), flag, unsent: Vec::new() };
        connection.log_in(address).await?;
        Ok(connection)
    }

    async fn log_in(&mut self, address: &RedisAddress) -> Result<(), CommandError> {
        match (address.user.as_slice(), address.password.as_slice()) {
            ([], []) => return Ok(()),
            ([], password) => self.queue("AUTH", &[password]),
            (user, password) => self.queue("AUTH", &[user, password]),
        }
        if let RedisReply::Strings(_) = self.receive().await? {
            return Ok(());
        }
        // The text of the error is not shown, because it may repeat the arguments.
        let help = format!(
            "check them in {} and {PASSWORD_VARIABLE}, and give none to a server that has none",
            self.flag
        );
        Err(CommandError::new("Redis has refused the user or the password").with_help(help))
    }

    /// The caller must have received the replies to all commands.
    pub fn into_transport(self) -> Box<dyn RedisTransport> {
        self.stream.into_inner()
    }

    /// Adds a command to the pipeline.
    pub fn queue(&mut self, command: &str, arguments: &[&[u8]]) {
        write_command(&mut self.unsent, command, arguments);
    }

    /// Returns the reply to the oldest command that has none yet.
    pub async fn receive(&mut self) -> Result<RedisReply, CommandError> {
        let flag = self.flag;
        within_timeout(self.send_and_read()).await.map_err(|error| {
            CommandError::new(format!("cannot read from Redis: {error}"))
                .with_help(format!("try again; a server with TLS needs rediss:// in {flag}"))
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
    timeout(REDIS_TIMEOUT, operation)
        .await
        .map_err(|_| io::Error::other(format!("no answer within {REDIS_TIMEOUT:?}")))?
}

async fn connect(address: &RedisAddress) -> io::Result<Box<dyn RedisTransport>> {
    let socket = TcpStream::connect((address.host.as_str(), address.port)).await?;
    socket.set_nodelay(true)?;
    if !address.has_tls {
        return Ok(Box::new(socket));
    }
    let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::new(tls_config([]).map_err(io::Error::other)?));
    Ok(Box::new(connector.connect(name, socket).await?))
}
