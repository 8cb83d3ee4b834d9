//! NATS JetStream, a common choice for queues on three machines.
//!
//! The queue is one file-backed work-queue stream, with a subject per recipient. A message counts
//! when the stream has acknowledged it. With `sync_interval: always`, acknowledged messages are on
//! disk. This setting needs version 2.10 or later; an older server counts as not installed.
//!
//! The client implements the part of the text protocol that publishing needs.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::server::{PeerProcess, free_addresses};
use crate::{measure::Throughput, workload::mix};

/// Environment variable with the path of the server binary. The default is `nats-server`.
const BINARY_VARIABLE: &str = "NATS_BIN";
/// The first version with `sync_interval: always`.
const VERSION_MIN: [u32; 2] = [2, 10];
/// Publishers, each with a connection and a thread.
const PUBLISHERS: u64 = 4;
/// Unacknowledged messages per publisher.
const IN_FLIGHT: u64 = 64;
const USERS: u64 = 100_000;
/// Text that every error answer contains.
const ERROR: &str = "\"error\"";
/// Text of the error that tells publishers to slow down.
const TOO_MANY_REQUESTS: &str = "\"code\":429";
/// How long the servers may take to elect the leader of the stream.
const STREAM_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
const BUFFER_BYTES: usize = 256 * 1024;

/// When a server syncs messages to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncMode {
    /// Every two minutes, which is the default.
    Periodic,
    /// Before each acknowledgement.
    Always,
}

/// Measures publishing to a stream with a replica on each of `nodes` servers. `None` if NATS is not
/// installed.
pub fn measure_publishing(
    dir: &Path,
    nodes: usize,
    sync: SyncMode,
    body_bytes: usize,
    duration: Duration,
) -> Result<Option<Throughput>> {
    if sync == SyncMode::Always && !can_sync_always() {
        return Ok(None);
    }
    let Some(servers) = start_servers(dir, nodes, sync)? else { return Ok(None) };
    let addresses: Vec<SocketAddr> = servers.iter().map(|(_, address)| *address).collect();
    create_stream(addresses[0], nodes)?;
    // Warm-up, which creates files and fills caches.
    publish_from_all(&addresses, body_bytes, duration / 4)?;
    let pids: Vec<u32> = servers.iter().map(|(server, _)| server.pid()).collect();
    Throughput::measure(&pids, || publish_from_all(&addresses, body_bytes, duration)).map(Some)
}

fn server_binary() -> String {
    std::env::var(BINARY_VARIABLE).unwrap_or_else(|_| "nats-server".to_owned())
}

/// Whether an installed server supports `sync_interval: always`.
fn can_sync_always() -> bool {
    let Ok(output) = Command::new(server_binary()).arg("--version").output() else { return false };
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.trim().rsplit(['v', ' ']).next().unwrap_or_default();
    let numbers = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    numbers.take(2).ge(VERSION_MIN)
}

/// Starts the servers, and returns them with the addresses that clients connect to.
fn start_servers(
    dir: &Path,
    nodes: usize,
    sync: SyncMode,
) -> Result<Option<Vec<(PeerProcess, SocketAddr)>>> {
    let client_addresses: [SocketAddr; 3] = free_addresses()?;
    let route_addresses: [SocketAddr; 3] = free_addresses()?;
    let routes = route_addresses[..nodes].iter().map(|address| format!("nats://{address}"));
    let routes = routes.collect::<Vec<_>>().join(", ");
    let mut servers = Vec::new();
    for (node, address) in client_addresses.into_iter().enumerate().take(nodes) {
        let dir = dir.join(format!("n{node}"));
        std::fs::create_dir_all(&dir)?;
        let mut config = format!("listen: \"{address}\"\nserver_name: n{node}\n");
        if nodes > 1 {
            let listen = route_addresses[node];
            writeln!(config, "cluster {{ name: c, listen: \"{listen}\", routes: [{routes}] }}")?;
        }
        writeln!(config, "jetstream {{ store_dir: \"{}\"", dir.join("js").display())?;
        if sync == SyncMode::Always {
            config.push_str("  sync_interval: always\n");
        }
        config.push_str("}\n");
        let config_path = dir.join("config");
        std::fs::write(&config_path, config)?;
        let mut command = Command::new(server_binary());
        let server = PeerProcess::start(command.arg("-c").arg(&config_path), &dir)?;
        let Some(mut server) = server else { return Ok(None) };
        server.wait_listening(address)?;
        servers.push((server, address));
    }
    Ok(Some(servers))
}

fn create_stream(address: SocketAddr, replicas: usize) -> Result<()> {
    let config = format!(
        "{{\"name\":\"Q\",\"subjects\":[\"q.>\"],\"retention\":\"workqueue\",\
         \"storage\":\"file\",\"num_replicas\":{replicas}}}"
    );
    let started = Instant::now();
    let mut last_error = String::new();
    while started.elapsed() < STREAM_TIMEOUT {
        let mut client = NatsClient::connect(address)?;
        client.publish("$JS.API.STREAM.CREATE.Q", config.as_bytes())?;
        match client.read_answer() {
            Ok(answer) if !answer.contains(ERROR) => return Ok(()),
            Ok(answer) => last_error = answer,
            Err(error) => last_error = error.to_string(),
        }
        thread::sleep(RETRY_INTERVAL);
    }
    bail!("NATS created no stream within {STREAM_TIMEOUT:?}: {last_error}")
}

/// Runs all publishers for the given duration, and returns the number of acknowledged messages.
fn publish_from_all(
    addresses: &[SocketAddr],
    body_bytes: usize,
    duration: Duration,
) -> Result<u64> {
    let publishers: Vec<_> = (0..PUBLISHERS)
        .zip(addresses.iter().copied().cycle())
        .map(|(publisher, address)| {
            thread::spawn(move || publish_for(address, publisher, body_bytes, duration))
        })
        .collect();
    let mut messages = 0;
    for publisher in publishers {
        messages += publisher.join().map_err(|_| anyhow!("a publisher panicked"))??;
    }
    Ok(messages)
}

/// Publishes messages in a closed loop and returns the number of acknowledged messages. If the
/// server refuses a message because of too many requests, that message is not counted and the next
/// one is sent.
fn publish_for(
    address: SocketAddr,
    publisher: u64,
    body_bytes: usize,
    duration: Duration,
) -> Result<u64> {
    let mut client = NatsClient::connect(address)?;
    let body = vec![b'x'; body_bytes];
    let started = Instant::now();
    let (mut sent, mut in_flight, mut acknowledged) = (0, 0, 0);
    loop {
        while in_flight < IN_FLIGHT && started.elapsed() < duration {
            let user = mix(sent * PUBLISHERS + publisher) % USERS;
            client.publish(&format!("q.user{user:012}"), &body)?;
            sent += 1;
            in_flight += 1;
        }
        if in_flight == 0 {
            return Ok(acknowledged);
        }
        let answer = client.read_answer()?;
        in_flight -= 1;
        if !answer.contains(ERROR) {
            acknowledged += 1;
        } else if !answer.contains(TOO_MANY_REQUESTS) {
            bail!("NATS refused a message: {answer}");
        }
    }
}

/// A connection that receives all answers on one subject.
struct NatsClient {
    input: BufReader<TcpStream>,
    output: BufWriter<TcpStream>,
}

impl NatsClient {
    fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        let input = BufReader::with_capacity(BUFFER_BYTES, stream.try_clone()?);
        let output = BufWriter::with_capacity(BUFFER_BYTES, stream);
        let mut client = Self { input, output };
        client.output.write_all(
            b"CONNECT {\"verbose\":false,\"pedantic\":false,\"lang\":\"rust\",\"version\":\"1\",\
              \"protocol\":1,\"headers\":true,\"no_responders\":true}\r\nSUB _INBOX.a 1\r\n",
        )?;
        Ok(client)
    }

    fn publish(&mut self, subject: &str, body: &[u8]) -> Result<()> {
        write!(self.output, "PUB {subject} _INBOX.a {}\r\n", body.len())?;
        self.output.write_all(body)?;
        self.output.write_all(b"\r\n")?;
        Ok(self.output.flush()?)
    }

    /// Reads the next answer, and answers pings meanwhile.
    fn read_answer(&mut self) -> Result<String> {
        loop {
            let mut line = String::new();
            ensure!(self.input.read_line(&mut line)? > 0, "NATS closed the connection");
            let words: Vec<&str> = line.split_whitespace().collect();
            match words.first().copied() {
                Some(kind @ ("MSG" | "HMSG")) => {
                    let length = words.last().context("a message has no length")?;
                    let mut body = vec![0; length.parse::<usize>()? + 2];
                    self.input.read_exact(&mut body)?;
                    let text = String::from_utf8_lossy(&body).trim().to_owned();
                    // An answer with headers is always an error. It means that no server handles
                    // the request.
                    return Ok(if kind == "MSG" { text } else { format!("{ERROR} {text}") });
                }
                Some("PING") => {
                    self.output.write_all(b"PONG\r\n")?;
                    self.output.flush()?;
                }
                Some("-ERR") => bail!("NATS answered {}", line.trim()),
                _ => {}
            }
        }
    }
}
