//! Calls by the Redis protocol, which has its own path through a node.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::appends::{AppendOutcome, ID_BYTES, decode_id, format_id};
use super::publications::SubscriberHistory;
use crate::grpc_client::ATTEMPT_TIMEOUT;

/// No value of a history is longer.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// Appends by a read and a write, and returns the length before.
const APPEND_SCRIPT: &str = "local old = redis.call('GET', KEYS[1]) or '' \
                             redis.call('SET', KEYS[1], old .. ARGV[1]) return #old";

/// The strings and numbers in a reply. A null is empty, and an error begins with `-`.
type ReplyElements = Vec<String>;

/// Where and how clients reach nodes by the Redis protocol.
#[derive(Clone, Debug)]
pub struct RedisAccess {
    /// There must be at least one.
    pub addresses: Vec<String>,
    /// An API key with the scope `values`.
    pub password: String,
}

/// One client's connection to one node. A single call fails also if the node replies with an error.
pub(super) struct RedisClient<'a> {
    address: &'a str,
    password: &'a str,
    /// Taken out during a call, so that a late reply never answers the next one.
    idle: Option<RedisStream>,
}

/// How a call appends its id, or that it only reads the length.
#[derive(Clone, Copy)]
pub(super) enum AppendMethod {
    Script,
    /// In two halves.
    Transaction,
    WatchedTransaction,
    OnlyRead,
}

impl RedisAccess {
    pub(super) fn clients(&self) -> impl Iterator<Item = RedisClient<'_>> {
        let password = &self.password;
        self.addresses.iter().map(move |address| RedisClient { address, password, idle: None })
    }
}

impl RedisClient<'_> {
    pub(super) async fn get(&mut self, key: &str) -> io::Result<Option<String>> {
        let mut stream = self.take_stream().await?;
        let value = stream.get(key).await?;
        self.idle = Some(stream);
        Ok(value)
    }

    pub(super) async fn append(
        &mut self,
        method: AppendMethod,
        key: &str,
        id: u64,
    ) -> io::Result<AppendOutcome> {
        let mut stream = self.take_stream().await?;
        let id = format_id(id);
        let outcome = match method {
            AppendMethod::OnlyRead => {
                AppendOutcome::Found(parse_number(&stream.call(&["STRLEN", key]).await?)?)
            }
            AppendMethod::Script => {
                let reply = stream.call(&["EVAL", APPEND_SCRIPT, "1", key, &id]).await?;
                AppendOutcome::AppendedAt(parse_number(&reply)?)
            }
            AppendMethod::Transaction => {
                let (start, end) = id.split_at(ID_BYTES / 2);
                stream
                    .execute(&[&["STRLEN", key], &["APPEND", key, start], &["APPEND", key, end]])
                    .await?;
                let before = parse_number(&stream.read_line().await?)?;
                for _ in [start, end] {
                    stream.read_line().await?;
                }
                AppendOutcome::AppendedAt(before)
            }
            AppendMethod::WatchedTransaction => {
                stream.call(&["WATCH", key]).await?;
                let old = stream.get(key).await?.unwrap_or_default();
                match &stream.execute(&[&["SET", key, &format!("{old}{id}")]]).await?[..] {
                    "*-1" => AppendOutcome::Aborted,
                    _ => stream.read_line().await.map(|_| AppendOutcome::AppendedAt(old.len()))?,
                }
            }
        };
        self.idle = Some(stream);
        Ok(outcome)
    }

    /// Sends the encoded commands of all steps at once, and returns the last reply of each step.
    /// After a timeout or a broken connection, the replies of the remaining steps are missing.
    pub(super) async fn run_pipeline(
        &mut self,
        steps: &[Vec<String>],
        timeout: Duration,
    ) -> Vec<ReplyElements> {
        let mut replies = Vec::new();
        let exchange = async {
            let mut stream = self.take_stream().await?;
            let request: String = steps.concat().concat();
            stream.0.write_all(request.as_bytes()).await?;
            for commands in steps {
                for _ in 1..commands.len() {
                    stream.read_elements().await?;
                }
                replies.push(stream.read_elements().await?);
            }
            io::Result::Ok(stream)
        };
        let finished = tokio::time::timeout(timeout, exchange).await;
        self.idle = finished.ok().and_then(Result::ok);
        replies
    }

    pub(super) async fn subscribe(&mut self, channel: &str) -> Option<RedisSubscriber> {
        let steps = [vec![encode_command(&["SUBSCRIBE", channel])]];
        let reply = self.run_pipeline(&steps, ATTEMPT_TIMEOUT).await.pop()?;
        let stream = self.idle.take()?;
        let history = SubscriberHistory { is_open: true, ..Default::default() };
        (reply == ["subscribe", channel, "1"]).then_some(RedisSubscriber { stream, history })
    }

    async fn take_stream(&mut self) -> io::Result<RedisStream> {
        if let Some(stream) = self.idle.take() {
            return Ok(stream);
        }
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let mut stream = RedisStream(BufReader::new(stream));
        stream.call(&["AUTH", self.password]).await?;
        Ok(stream)
    }
}

/// A connection that has subscribed to the ids of steps.
pub(super) struct RedisSubscriber {
    stream: RedisStream,
    pub(super) history: SubscriberHistory,
}

impl RedisSubscriber {
    /// Records the publications so far. Only a `PING` tells a quiet node from a lost one.
    pub(super) async fn receive_publications(&mut self) {
        let result = tokio::time::timeout(ATTEMPT_TIMEOUT, self.read_until_pong()).await;
        self.history.is_open &= matches!(result, Ok(Ok(())));
    }

    async fn read_until_pong(&mut self) -> io::Result<()> {
        self.stream.0.write_all(encode_command(&["PING"]).as_bytes()).await?;
        loop {
            let reply = self.stream.read_elements().await?;
            match reply.as_slice() {
                [kind, _, id] if kind == "message" => {
                    self.history.received.push(decode_id(id.as_bytes()));
                }
                [kind, _] if kind == "pong" => return Ok(()),
                _ => return Err(io::Error::other(reply.join(" "))),
            }
        }
    }
}

pub(super) fn encode_command(words: &[&str]) -> String {
    let add = |request: String, word: &&str| request + &format!("${}\r\n{word}\r\n", word.len());
    words.iter().fold(format!("*{}\r\n", words.len()), add)
}

/// The number after the marker of a line.
fn parse_number(line: &str) -> io::Result<usize> {
    let number = line.get(1..).and_then(|it| it.parse().ok()).filter(|it| *it <= REPLY_BYTES_MAX);
    number.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, line))
}

struct RedisStream(BufReader<TcpStream>);

impl RedisStream {
    /// Returns the first line of the reply.
    async fn call(&mut self, words: &[&str]) -> io::Result<String> {
        self.0.write_all(encode_command(words).as_bytes()).await?;
        self.read_line().await
    }

    async fn read_line(&mut self) -> io::Result<String> {
        let line = self.read_line_or_error().await?;
        if line.starts_with('-') { Err(io::Error::other(line)) } else { Ok(line) }
    }

    async fn read_line_or_error(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        let whole = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(whole.to_owned())
    }

    /// Reads the bulk string that `header` announces.
    async fn read_string(&mut self, header: &str) -> io::Result<Option<String>> {
        if header == "$-1" {
            return Ok(None);
        }
        let mut data = vec![0; parse_number(header)? + 2];
        self.0.read_exact(&mut data).await?;
        Ok(Some(String::from_utf8_lossy(&data[..data.len() - 2]).into_owned()))
    }

    async fn read_elements(&mut self) -> io::Result<ReplyElements> {
        let mut elements = Vec::new();
        let mut unread = 1_usize;
        while unread > 0 {
            unread -= 1;
            let line = self.read_line_or_error().await?;
            match line.split_at_checked(1) {
                Some(("*", length)) if length != "-1" => unread += parse_number(&line)?,
                Some(("$", _)) => elements.push(self.read_string(&line).await?.unwrap_or_default()),
                Some(("+" | ":", text)) => elements.push(text.to_owned()),
                _ => elements.push(line),
            }
        }
        Ok(elements)
    }

    async fn get(&mut self, key: &str) -> io::Result<Option<String>> {
        let header = self.call(&["GET", key]).await?;
        self.read_string(&header).await
    }

    /// Returns the first line of the reply to `EXEC`.
    async fn execute(&mut self, commands: &[&[&str]]) -> io::Result<String> {
        self.call(&["MULTI"]).await?;
        for words in commands {
            self.call(words).await?;
        }
        self.call(&["EXEC"]).await
    }
}
