//! A connection to a server of the Redis protocol, with TLS, a login, pipelining and timeouts.
//!
//! No error repeats a part of the URL of a server, because that part could be the password.

use std::{io, sync::Arc, time::Duration};

use percent_encoding::percent_decode_str;
use switchboard_api::limits::FIELDS_BYTES_MAX;
use switchboard_output::CommandError;
use switchboard_process::{
    http_client::tls_config,
    port_probe::PortProtocol,
    redis_protocol::{RedisReply, RedisTransport, read_reply, write_command},
};
use tokio::{
    io::{AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

/// `redis-cli` reads its password from the same variable.
pub const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";
/// How long a command waits for a connection to Redis, or for a reply.
const REDIS_TIMEOUT: Duration = Duration::from_secs(30);
/// An import skips larger replies of Redis.
const IMPORT_REPLY_BYTES_MAX: u64 = 2 * FIELDS_BYTES_MAX as u64;
const DEFAULT_PORT: u16 = 6379;

/// Sends commands in a pipeline, and reads their replies in order.
pub struct RedisConnection {
    stream: BufReader<Box<dyn RedisTransport>>,
    /// The option that has named the server, for error messages.
    flag: &'static str,
    /// The host and the port, unless the connection has TLS.
    plain_address: Option<String>,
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
        let plain_address = if address.has_tls { None } else { Some(address.to_host_port()) };
        let stream = BufReader::new(stream);
        let mut connection = Self { stream, flag, plain_address, unsent: Vec::new() };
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
        let error = match within_timeout(self.send_and_read()).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        let protocol = match &self.plain_address {
            Some(address) => Box::pin(PortProtocol::detect(address)).await,
            None => None,
        };
        let help = match protocol {
            None | Some(PortProtocol::Redis | PortProtocol::Tls) => {
                format!("try again; a server with TLS needs rediss:// in {flag}")
            }
            Some(protocol) => format!("correct the port in {flag}: this one speaks {protocol}"),
        };
        Err(CommandError::new(format!("cannot read from Redis: {error}")).with_help(help))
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

/// The parts of a `redis://` or `rediss://` URL.
pub struct RedisAddress {
    /// The option that has given the URL, for error messages.
    pub(crate) flag: &'static str,
    pub(crate) has_tls: bool,
    /// Without the brackets of an IPv6 address.
    pub host: String,
    /// 6379 if the URL names no port.
    pub port: u16,
    /// `None` if the URL names no database.
    pub database: Option<u32>,
    /// Empty: the default user.
    pub(crate) user: Vec<u8>,
    /// Empty: none.
    pub(crate) password: Vec<u8>,
}

impl RedisAddress {
    fn to_host_port(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// `fallback_password` is used if the URL has no password.
    pub fn parse(
        flag: &'static str,
        url: &str,
        fallback_password: Option<String>,
    ) -> Result<Self, CommandError> {
        let invalid = |part: &str| {
            CommandError::usage(format!("invalid {part} in {flag}"))
                .with_help("write redis://[USER:PASSWORD@]HOST[:PORT][/DB], or rediss:// for TLS")
        };
        let (has_tls, rest) = match url.split_once("://") {
            Some(("redis", rest)) => (false, rest),
            Some(("rediss", rest)) => (true, rest),
            _ => return Err(invalid("scheme")),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // As in `redis-cli`, a single word is the password.
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse::<u16>().ok()),
            _ => (authority, Some(DEFAULT_PORT)),
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        if host.is_empty() {
            return Err(invalid("host"));
        }
        let port = port.filter(|port| *port > 0).ok_or_else(|| invalid("port"))?;
        let database = match database {
            "" => None,
            number => Some(number.parse::<u32>().map_err(|_| invalid("database number"))?),
        };
        let password = match password {
            "" => fallback_password.unwrap_or_default().into_bytes(),
            encoded => percent_decode_str(encoded).collect(),
        };
        let user = percent_decode_str(user).collect();
        Ok(Self { flag, has_tls, host, port, database, user, password })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_the_url_is_read() {
        for (url, expected) in [
            ("redis://cache", "false cache 6379 None  variable"),
            ("rediss://ann:p%40ss:/@w@cache:1/12", "true cache 1 Some(12) ann p@ss:/@w"),
            ("redis://ann:@[::1]/", "false ::1 6379 None ann variable"),
            ("redis://word@[::1]:2/0", "false ::1 2 Some(0)  word"),
        ] {
            let RedisAddress { has_tls, host, port, database, user, password, .. } =
                RedisAddress::parse("--from", url, Some("variable".to_owned())).unwrap();
            let [user, password] = [user, password].map(|it| String::from_utf8(it).unwrap());
            assert_eq!(format!("{has_tls} {host} {port} {database:?} {user} {password}"), expected);
        }
    }

    #[test]
    fn an_error_does_not_repeat_the_url() {
        for (url, part) in [
            ("secret@cache", "scheme"),
            ("redis://:secret@", "host"),
            ("redis://ann:secret", "port"),
            ("redis://cache:0", "port"),
            ("redis://cache/0?password=secret", "database number"),
        ] {
            let error = RedisAddress::parse("--from", url, None).err().unwrap();
            assert_eq!(error.message(), format!("invalid {part} in --from"));
        }
    }
}
