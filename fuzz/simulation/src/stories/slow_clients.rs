//! Stories of Redis clients that are slow, but never pause.
//!
//! A fault may end any connection to a node. So each slow client has a second connection to the same
//! node, its *witness*. While the witness gets its answers, the slow client must not be cut.

use std::io;
use std::time::Duration;

use anyhow::Result;
use switchboard_campaign::checks::Guarantee;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::scene::Scene;
use crate::cluster::FOUNDERS;
use crate::host::Port;

/// The time between two pieces of an upload, and between two rounds of a pipeline.
const STEP_TIME: Duration = Duration::from_millis(500);
/// An upload takes longer than the longest pause that a node allows.
const UPLOAD_PIECES: usize = 64;
const UPLOAD_BYTES: usize = 48_000;
/// The replies to a pipeline are several times what the network and the node keep for a client.
const PIPELINE_ROUNDS: u64 = 30;
const PAGE_BYTES: usize = 40_000;
/// Far less than the pause after which a node closes a connection.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that goes out of service has closed all its connections after this time.
const CLOSE_TIME: Duration = Duration::from_secs(2);

/// Saves sessions over a poor link.
pub(super) async fn upload_steadily(scene: Scene) -> Result<()> {
    repeat_transfer(scene, upload_session).await
}

/// Sends pipelines that read a page and count, and handles their replies slowly.
pub(super) async fn read_pipelines_steadily(scene: Scene) -> Result<()> {
    repeat_transfer(scene, read_pipeline).await
}

async fn repeat_transfer<F>(scene: Scene, transfer: impl Fn(SlowClient) -> F) -> Result<()>
where
    F: Future<Output = io::Result<()>>,
{
    let mut number = 0;
    while !scene.have_faults_ended() {
        number += 1;
        let key = format!("{{{}-{number}}}", scene.user);
        let attempt = async { transfer(SlowClient::connect(scene, key).await?).await };
        if let Err(error) = attempt.await {
            tracing::info!("{} gives up transfer {number}: {error}", scene.user);
            sleep(STEP_TIME).await;
        }
    }
    Ok(())
}

async fn upload_session(mut client: SlowClient) -> io::Result<()> {
    let session = "s".repeat(UPLOAD_BYTES);
    let command = encode_set(&client.key, &session);
    for piece in command.as_bytes().chunks(UPLOAD_BYTES / UPLOAD_PIECES) {
        client.send(piece).await?;
        client.wait_one_step().await?;
    }
    if client.read_reply().await? != "+OK" {
        return Ok(());
    }
    client.send(format!("GET {}\r\n", client.key).as_bytes()).await?;
    let found = client.read_reply().await?;
    let violation = format!("a saved session is read as `{found:.80}`");
    client.scene.check(Guarantee::Values, found == session || is_error(&found), violation);
    Ok(())
}

async fn read_pipeline(mut client: SlowClient) -> io::Result<()> {
    let key = client.key.clone();
    let page = "p".repeat(PAGE_BYTES);
    client.send(encode_set(&key, &page).as_bytes()).await?;
    if client.read_reply().await? != "+OK" {
        return Ok(());
    }
    let commands = format!("GET {key}\r\nINCR {key}:count\r\n");
    client.send(commands.repeat(PIPELINE_ROUNDS as usize).as_bytes()).await?;
    let mut last_count = 0;
    for round in 1..=PIPELINE_ROUNDS {
        client.wait_one_step().await?;
        let found = client.read_reply().await?;
        let violation = format!("round {round} reads `{found:.80}`");
        client.scene.check(Guarantee::Values, found == page || is_error(&found), violation);

        let reply = client.read_reply().await?;
        if is_error(&reply) {
            continue;
        }
        // An `INCR` that has failed may have counted.
        let count = reply.trim_start_matches(':').parse().unwrap_or(0);
        let violation = format!("INCR {round} returns `{reply:.80}`, after {last_count}");
        client.scene.check(Guarantee::Values, last_count < count && count <= round, violation);
        last_count = count;
    }
    Ok(())
}

fn encode_set(key: &str, value: &str) -> String {
    format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}\r\n", key.len(), value.len())
}

fn is_error(reply: &str) -> bool {
    reply.starts_with('-')
}

struct SlowClient {
    scene: Scene,
    /// A key that no other transfer uses. It is a hash tag.
    key: String,
    stream: BufReader<TcpStream>,
    witness: Witness,
}

impl SlowClient {
    async fn connect(scene: Scene, key: String) -> io::Result<Self> {
        let address = FOUNDERS[rand::random_range(0..FOUNDERS.len())].address(Port::Redis);
        let connect = || timeout(WITNESS_TIMEOUT, TcpStream::connect(address));
        let mut witness = Witness(BufReader::new(connect().await??));
        witness.ping().await?;
        let stream = BufReader::new(connect().await??);
        Ok(Self { scene, key, stream, witness })
    }

    /// After the last fault, the client hurries, so that the run can end.
    async fn wait_one_step(&mut self) -> io::Result<()> {
        if !self.scene.have_faults_ended() {
            sleep(STEP_TIME).await;
        }
        self.witness.ping().await
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let sent = self.stream.write_all(bytes);
        self.witness.check_not_cut(self.scene, sent).await
    }

    /// Returns the line of a reply, or the text of a bulk string.
    async fn read_reply(&mut self) -> io::Result<String> {
        let read = async {
            let line = read_line(&mut self.stream).await?;
            let has_text = line.starts_with('$') && line != "$-1";
            if has_text { read_line(&mut self.stream).await } else { Ok(line) }
        };
        self.witness.check_not_cut(self.scene, read).await
    }
}

struct Witness(BufReader<TcpStream>);

impl Witness {
    async fn ping(&mut self) -> io::Result<()> {
        self.0.write_all(b"PING\r\n").await?;
        let reply = timeout(WITNESS_TIMEOUT, read_line(&mut self.0)).await??;
        if reply == "+PONG" { Ok(()) } else { Err(io::Error::other(reply)) }
    }

    /// Runs a read or a write of the slow client. It may fail only if the witness fails too.
    async fn check_not_cut<T>(
        &mut self,
        scene: Scene,
        transfer: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut transfer = std::pin::pin!(transfer);
        let result = loop {
            match timeout(STEP_TIME, &mut transfer).await {
                Ok(result) => break result,
                Err(_) => self.ping().await?,
            }
        };
        if result.is_err() {
            sleep(CLOSE_TIME).await;
            self.ping().await?;
        }
        let violation = "a steady client is cut, while its node serves another one";
        scene.check(Guarantee::Service, result.is_ok(), violation);
        result
    }
}

async fn read_line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let text = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(text.to_owned())
}
