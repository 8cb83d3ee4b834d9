//! Redis, a common choice for queues and sessions.
//!
//! It is configured for the same guarantees as Switchboard: where Switchboard syncs before it
//! answers, Redis runs with `appendonly yes` and `appendfsync always`.

use std::io::{BufRead, BufReader, BufWriter, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::server::{PeerProcess, free_addresses};
use crate::measure::Throughput;
use crate::workload::{self, user};

/// Valkey installs a link with this name.
pub(super) const PROGRAM: &str = "redis-server";

/// Options of a server that syncs every command before it answers.
pub const DURABLE: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];
/// What the report calls one server with [`DURABLE`], where other peers have replicas.
pub(crate) const ALONE_AND_DURABLE: &str = "no replicas, synced";
/// Options of a server that writes nothing to disk.
pub const IN_MEMORY: &[&str] = &["--appendonly", "no"];

/// Number of commands that [`RedisClient::run_batches`] pipelines in one batch.
const BATCH_COMMANDS: usize = 2_000;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
const REWRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// The key of the stream with the messages of user `n`.
pub fn stream_of(n: u64) -> Vec<u8> {
    [b"q:".as_slice(), &user(n)].concat()
}

/// A running server.
pub struct RedisServer {
    server: PeerProcess,
    pub(crate) address: SocketAddr,
}

impl RedisServer {
    /// Starts a server with its files in `dir`, and waits until it answers.
    pub fn start(dir: &Path, options: &[&str]) -> Result<Self> {
        Self::start_with_variables(dir, options, &[])
    }

    /// Like [`Self::start`], with environment variables.
    pub(crate) fn start_with_variables(
        dir: &Path,
        options: &[&str],
        variables: &[(&str, &str)],
    ) -> Result<Self> {
        let [address] = free_addresses()?;
        let mut command = Command::new(PROGRAM);
        command.args(["--port", &address.port().to_string(), "--bind", "127.0.0.1", "--save", ""]);
        command.args(["--daemonize", "no", "--dir"]).arg(dir).args(options);
        command.envs(variables.iter().copied());
        let mut server = PeerProcess::start(&mut command, dir)?;
        let answers = || {
            RedisClient::connect(address).is_ok_and(|mut client| client.call(&[b"PING"]).is_ok())
        };
        server.wait_until("ready", answers)?;
        Ok(Self { server, address })
    }

    /// Waits until no rewrite of the append-only file is running or scheduled.
    pub fn wait_for_rewrite(&self, client: &mut RedisClient) -> Result<()> {
        let started = Instant::now();
        while started.elapsed() < REWRITE_TIMEOUT {
            std::thread::sleep(Duration::from_millis(50));
            let RedisValue::Bytes(info) = client.call(&[b"INFO", b"persistence"])? else {
                bail!("Redis did not answer INFO with text");
            };
            let info = String::from_utf8_lossy(&info).into_owned();
            let is_idle = |name: &str| info.contains(&format!("{name}:0"));
            if is_idle("aof_rewrite_in_progress") && is_idle("aof_rewrite_scheduled") {
                return Ok(());
            }
        }
        bail!("Redis did not rewrite its file in {REWRITE_TIMEOUT:?}")
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.server.pid()
    }

    /// Measures throughput by sending commands in a loop on several connections. `push` buffers the
    /// next commands on a connection, and returns how many items they contain.
    pub fn measure_load(
        &self,
        connections: usize,
        duration: Duration,
        mut push: impl FnMut(&mut RedisClient) -> Result<u64>,
    ) -> Result<Throughput> {
        let clients = (0..connections).map(|_| Ok((self.connect()?, None::<Instant>)));
        let mut clients = clients.collect::<Result<Vec<_>>>()?;
        let mut run_for = |duration, latencies: &mut Vec<Duration>| {
            let mut items = 0;
            let started = Instant::now();
            while started.elapsed() < duration {
                // While one client waits for its answers, the commands of the others are in flight.
                for (client, sent) in &mut clients {
                    client.complete()?;
                    latencies.extend(sent.map(|sent| sent.elapsed()));
                    *sent = Some(Instant::now());
                    items += push(client)?;
                    client.flush()?;
                }
            }
            Ok(items)
        };
        // Warm-up, which creates keys and files.
        run_for(duration / 4, &mut Vec::new())?;
        Throughput::measure(&[self.pid()], |latencies| run_for(duration, latencies))
    }

    /// Opens a connection.
    pub fn connect(&self) -> Result<RedisClient> {
        RedisClient::connect(self.address)
    }
}

/// An answer of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedisValue {
    /// A string.
    Bytes(Vec<u8>),
    /// A number.
    Number(i64),
    /// A list.
    List(Vec<RedisValue>),
    /// No value.
    Nil,
}

/// A connection. Commands are buffered, sent together, and answered in order.
pub struct RedisClient {
    input: BufReader<TcpStream>,
    output: BufWriter<TcpStream>,
    /// Commands whose answer has not been read.
    unanswered: usize,
}

impl RedisClient {
    pub(crate) fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        let input = BufReader::with_capacity(64 * 1024, stream.try_clone()?);
        let output = BufWriter::with_capacity(64 * 1024, stream);
        Ok(Self { input, output, unanswered: 0 })
    }

    /// Adds a command to the buffer.
    pub fn push(&mut self, command: &[&[u8]]) -> Result<()> {
        write!(self.output, "*{}\r\n", command.len())?;
        for part in command {
            write!(self.output, "${}\r\n", part.len())?;
            self.output.write_all(part)?;
            self.output.write_all(b"\r\n")?;
        }
        self.unanswered += 1;
        Ok(())
    }

    /// Adds a message to the stream of user `n`.
    pub fn push_message(&mut self, n: u64) -> Result<()> {
        self.push(&[b"XADD", &stream_of(n), b"*", b"m", &workload::body(n)])
    }

    /// Calls `push` with each number below `count`. The commands that `push` adds are sent in
    /// batches. Fails if an answer is an error.
    pub fn run_batches(
        &mut self,
        count: u64,
        push: impl Fn(&mut Self, u64) -> Result<()>,
    ) -> Result<()> {
        for n in 0..count {
            push(self, n)?;
            if self.unanswered >= BATCH_COMMANDS {
                self.complete()?;
            }
        }
        self.complete()
    }

    /// Sends all buffered commands.
    pub fn flush(&mut self) -> Result<()> {
        Ok(self.output.flush()?)
    }

    /// Reads the next answer. Fails if it is an error.
    pub fn read_answer(&mut self) -> Result<RedisValue> {
        self.unanswered -= 1;
        self.read_value()
    }

    fn read_value(&mut self) -> Result<RedisValue> {
        let mut line = String::new();
        let read = self.input.read_line(&mut line);
        read.with_context(|| format!("Redis sent no answer in {ANSWER_TIMEOUT:?}"))?;
        let line = line.trim_end();
        let (kind, rest) = line.split_at_checked(1).context("Redis closed the connection")?;
        match kind {
            "+" => Ok(RedisValue::Bytes(rest.as_bytes().to_vec())),
            "-" => bail!("Redis answered {rest}"),
            ":" => Ok(RedisValue::Number(rest.parse()?)),
            "$" => self.read_bytes(rest.parse()?),
            "*" => self.read_list(rest.parse()?),
            kind => bail!("Redis sent an unknown type of answer: {kind}"),
        }
    }

    /// Sends all buffered commands and reads all answers. Fails if an answer is an error.
    pub fn complete(&mut self) -> Result<()> {
        self.read_answers().map(drop)
    }

    /// Like [`Self::complete`], and returns the answers.
    pub(crate) fn read_answers(&mut self) -> Result<Vec<RedisValue>> {
        self.flush()?;
        (0..self.unanswered).map(|_| self.read_answer()).collect()
    }

    fn read_bytes(&mut self, length: i64) -> Result<RedisValue> {
        use std::io::Read;
        let Ok(length) = usize::try_from(length) else { return Ok(RedisValue::Nil) };
        let mut bytes = vec![0; length + 2];
        self.input.read_exact(&mut bytes)?;
        bytes.truncate(length);
        Ok(RedisValue::Bytes(bytes))
    }

    fn read_list(&mut self, length: i64) -> Result<RedisValue> {
        let Ok(length) = usize::try_from(length) else { return Ok(RedisValue::Nil) };
        (0..length).map(|_| self.read_value()).collect::<Result<_>>().map(RedisValue::List)
    }

    /// Sends a command and returns its answer.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<RedisValue> {
        self.push(command)?;
        self.flush()?;
        self.read_answer()
    }
}
