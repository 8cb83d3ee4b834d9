//! A client of the Redis protocol that shows each reply as one line.

use futures::future::BoxFuture;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

use crate::harness::{TestStore, address};

pub(crate) struct RespClient(pub(crate) BufReader<TcpStream>);

impl RespClient {
    pub(crate) async fn connect(store: &TestStore) -> Self {
        let socket = TcpStream::connect(address(&store.server, "store-resp")).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Self(BufReader::new(socket))
    }

    /// Sends a command as a person would type it.
    pub(crate) async fn call(&mut self, line: &str) -> String {
        self.0.write_all(format!("{line}\r\n").as_bytes()).await.unwrap();
        self.read().await
    }

    pub(crate) async fn call_with(&mut self, words: &[&[u8]]) -> String {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
        self.0.write_all(&request).await.unwrap();
        self.read().await
    }

    /// Each line of `script` has a command, `=>`, and its reply. An error only has to begin like that.
    pub(crate) async fn expect(&mut self, script: &str) {
        for (command, expected) in parse_script(script) {
            check_reply(command, &self.call(command).await, expected);
        }
    }

    /// Like [`Self::expect`], but sends all commands at once.
    pub(crate) async fn expect_pipelined(&mut self, script: &str) {
        let replies =
            self.pipeline(parse_script(script).map(|(command, _)| command.to_owned())).await;
        for ((command, expected), reply) in parse_script(script).zip(replies) {
            check_reply(command, &reply, expected);
        }
    }

    pub(crate) async fn pipeline(
        &mut self,
        lines: impl IntoIterator<Item = String>,
    ) -> Vec<String> {
        let lines = Vec::from_iter(lines.into_iter().map(|line| line + "\r\n"));
        self.0.write_all(lines.concat().as_bytes()).await.unwrap();
        let mut replies = Vec::new();
        for _ in lines {
            replies.push(self.read().await);
        }
        replies
    }

    /// An error keeps its `-`. An array stands in brackets, and bytes that are not ASCII are escaped.
    pub(crate) fn read(&mut self) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let mut line = String::new();
            self.0.read_line(&mut line).await.unwrap();
            let (marker, rest) = line.trim_end().split_at(1);
            match (marker, rest.parse::<usize>()) {
                ("$", Ok(len)) => {
                    let mut data = vec![0; len + 2];
                    self.0.read_exact(&mut data).await.unwrap();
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

fn parse_script(script: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = script.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(|line| line.split_once(" => ").unwrap())
}

fn check_reply(command: &str, reply: &str, expected: &str) {
    let is_error = expected.starts_with('-') && reply.starts_with(expected);
    assert!(reply == expected || is_error, "{command} got {reply}, not {expected}");
}
