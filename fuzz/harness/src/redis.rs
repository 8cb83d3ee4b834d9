//! Clients of the Redis protocol. Their methods panic like assertions.

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::net::{self, SocketAddr};
use std::pin::Pin;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::process::TestProcess;

/// A server that speaks the Redis protocol.
pub trait RedisPort {
    /// The address of the server's Redis port.
    fn redis_address(&self) -> SocketAddr;
}

impl RedisPort for SocketAddr {
    fn redis_address(&self) -> SocketAddr {
        *self
    }
}

impl RedisPort for TestProcess {
    fn redis_address(&self) -> SocketAddr {
        self.address("store-resp").unwrap()
    }
}

/// A client that shows each reply as one line.
#[derive(Debug)]
pub struct RespClient {
    /// The connection, for a test that writes or reads bytes itself.
    pub stream: BufReader<TcpStream>,
}

impl RespClient {
    /// Opens a connection.
    pub async fn connect(server: &impl RedisPort) -> Self {
        let socket = TcpStream::connect(server.redis_address()).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Self { stream: BufReader::new(socket) }
    }

    /// Sends a command as a person would type it.
    pub async fn call(&mut self, line: &str) -> String {
        self.stream.write_all(format!("{line}\r\n").as_bytes()).await.unwrap();
        self.read().await
    }

    /// Sends a command whose words may have any bytes.
    pub async fn call_with(&mut self, words: &[&[u8]]) -> String {
        self.stream.write_all(&encode_command(words)).await.unwrap();
        self.read().await
    }

    /// Each line of `script` has a command, `=>`, and its reply. An error only has to begin like that.
    pub async fn expect(&mut self, script: &str) {
        for (command, expected) in parse_script(script) {
            check_reply(command, &self.call(command).await, expected);
        }
    }

    /// Like [`Self::expect`], but sends all commands at once.
    pub async fn expect_pipelined(&mut self, script: &str) {
        let replies =
            self.pipeline(parse_script(script).map(|(command, _)| command.to_owned())).await;
        for ((command, expected), reply) in parse_script(script).zip(replies) {
            check_reply(command, &reply, expected);
        }
    }

    /// Sends all commands at once, and returns their replies.
    pub async fn pipeline(&mut self, lines: impl IntoIterator<Item = String>) -> Vec<String> {
        let lines = Vec::from_iter(lines.into_iter().map(|line| line + "\r\n"));
        self.stream.write_all(lines.concat().as_bytes()).await.unwrap();
        let mut replies = Vec::new();
        for _ in lines {
            replies.push(self.read().await);
        }
        replies
    }

    /// Reads a reply. An error keeps its `-`, an array stands in brackets, and bytes that are not
    /// ASCII are escaped.
    pub fn read(&mut self) -> Pin<Box<dyn Future<Output = String> + Send + '_>> {
        Box::pin(async move {
            let mut line = String::new();
            self.stream.read_line(&mut line).await.unwrap();
            let (marker, rest) = line.trim_end().split_at(1);
            match (marker, rest.parse::<usize>()) {
                ("$", Ok(len)) => {
                    let mut data = vec![0; len + 2];
                    self.stream.read_exact(&mut data).await.unwrap();
                    data[..len].escape_ascii().to_string()
                }
                ("*", Ok(len)) => {
                    let mut items = Vec::new();
                    for _ in 0..len {
                        items.push(self.read().await);
                    }
                    format!("[{}]", items.join(" "))
                }
                ("$" | "*", _) => "nil".to_owned(),
                ("-", _) => format!("-{rest}"),
                _ => rest.to_owned(),
            }
        })
    }
}

/// A client for tests without a runtime. It shows the lines of the protocol as they are.
#[derive(Debug)]
pub struct BlockingRespClient {
    stream: io::BufReader<net::TcpStream>,
}

impl BlockingRespClient {
    /// Opens a connection.
    pub fn connect(server: &impl RedisPort) -> Self {
        let socket = net::TcpStream::connect(server.redis_address()).unwrap();
        Self { stream: io::BufReader::new(socket) }
    }

    /// Sets the longest wait for a line. By default, there is no limit.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        self.stream.get_ref().set_read_timeout(Some(timeout)).unwrap();
        self
    }

    /// Writes commands, which must have their line ends.
    pub fn send(&mut self, commands: impl AsRef<[u8]>) {
        self.stream.get_mut().write_all(commands.as_ref()).unwrap();
    }

    /// Reads one line.
    pub fn read_line(&mut self) -> String {
        self.next_line().expect("the connection is open")
    }

    /// Reads lines until the connection ends.
    pub fn lines(&mut self) -> impl Iterator<Item = String> {
        std::iter::from_fn(|| self.next_line())
    }

    /// Like [`Self::lines`], but the iterator owns the connection.
    pub fn into_lines(mut self) -> impl Iterator<Item = String> {
        std::iter::from_fn(move || self.next_line())
    }

    /// Sends a command that must succeed. Returns a status, a number or a string of one line. A
    /// null is `-1`.
    pub fn call(&mut self, line: &str) -> String {
        self.send(encode_command(&Vec::from_iter(line.split(' '))));
        let first = self.read_line();
        assert!(!first.starts_with('-'), "{first}");
        let has_second_line = first.starts_with('$') && first != "$-1";
        if has_second_line { self.read_line() } else { first[1..].to_owned() }
    }

    /// Like [`Self::call`], for a reply that is an array of strings.
    pub fn call_for_array(&mut self, line: &str) -> Vec<String> {
        let count: usize = self.call(line).parse().unwrap();
        let mut items = Vec::new();
        for _ in 0..count {
            let _length = self.read_line();
            items.push(self.read_line());
        }
        items
    }

    fn next_line(&mut self) -> Option<String> {
        let line = (&mut self.stream).lines().next()?;
        Some(line.expect("a line, or the end of the connection"))
    }
}

/// Sends one command and `QUIT` on a new connection, and returns all that the node replies.
pub fn ask_redis(node: &TestProcess, words: &[&str]) -> String {
    try_redis(node, words).unwrap()
}

/// Like [`ask_redis`], for a node that may be down or close the connection.
pub fn try_redis(node: &TestProcess, words: &[&str]) -> io::Result<String> {
    let mut socket = net::TcpStream::connect(node.redis_address())?;
    let mut request = encode_command(words);
    request.extend_from_slice(b"QUIT\r\n");
    socket.write_all(&request)?;
    let mut replies = String::new();
    socket.read_to_string(&mut replies)?;
    Ok(replies)
}

fn encode_command(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        let word = word.as_ref();
        request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
    request
}

fn parse_script(script: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = script.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(|line| line.split_once(" => ").unwrap())
}

fn check_reply(command: &str, reply: &str, expected: &str) {
    let is_error = expected.starts_with('-') && reply.starts_with(expected);
    assert!(reply == expected || is_error, "{command} got {reply}, not {expected}");
}
