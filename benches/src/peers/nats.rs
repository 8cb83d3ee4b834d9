//! NATS JetStream, a common choice for queues on three machines.
//!
//! The queue is one file-backed work-queue stream, with a subject per recipient. A message counts
//! when the stream has acknowledged it. With `sync_interval: always`, acknowledged messages are on
//! disk. This setting needs version 2.10 or later.
//!
//! The client implements the part of the text protocol that publishing needs.

mod devices;

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};

use self::devices::{NatsDevices, REPUBLISHING};
use super::NotInstalled;
use super::server::{PeerProcess, free_addresses};
use crate::chat_client::{ChatServers, ExchangeFigures, MessagePlan};
use crate::measure::Throughput;
use crate::run::BenchRun;
use crate::workload::{self, mix};

/// Environment variable with the path of the server binary. The default is `nats-server`.
const BINARY_VARIABLE: &str = "NATS_BIN";
/// The first version with `sync_interval: always`.
const VERSION_MIN: [u32; 2] = [2, 10];
/// Publishers, each with a connection and a thread.
const PUBLISHERS: usize = 4;
const USERS: u64 = 100_000;
/// Text that every error answer contains.
const ERROR: &str = "\"error\"";
/// Text of the error that tells publishers to slow down.
const TOO_MANY_REQUESTS: &str = "\"code\":429";
/// How long the servers may take to elect the leader of the stream.
const STREAM_TIMEOUT: Duration = Duration::from_secs(30);
/// Servers that have no leader yet do not answer a request to create the stream.
const CREATE_TIMEOUT: Duration = Duration::from_secs(1);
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

/// Measures publishing to a stream with a replica on each of `nodes` servers.
pub fn measure_publishing(
    run: &BenchRun,
    nodes: usize,
    sync: SyncMode,
    in_flight: usize,
    duration: Duration,
) -> Result<Throughput> {
    if sync == SyncMode::Always {
        check_version()?;
    }
    let scratch = run.scratch_dir()?;
    let servers = start_servers(scratch.path(), nodes, sync, "")?;
    let addresses: Vec<SocketAddr> = servers.iter().map(|(_, address)| *address).collect();
    create_stream(addresses[0], nodes, r#""retention":"workqueue""#)?;
    // Warm-up, which creates files and fills caches.
    publish_from_all(&addresses, in_flight, duration / 4)?;
    let pids: Vec<u32> = servers.iter().map(|(server, _)| server.pid()).collect();
    Throughput::measure(&pids, |latencies| {
        *latencies = publish_from_all(&addresses, in_flight, duration)?;
        Ok(latencies.len() as u64)
    })
}

/// Measures devices that send each other messages through a stream with three synced replicas.
pub(crate) fn measure_messages(run: &BenchRun, plan: MessagePlan) -> Result<ExchangeFigures> {
    check_version()?;
    let scratch = run.scratch_dir()?;
    // By default, a stream refuses messages while 10,000 wait.
    let servers = start_servers(scratch.path(), 3, SyncMode::Always, "max_buffered_msgs: 100000")?;
    let addresses = Vec::from_iter(servers.iter().map(|(_, address)| *address));
    create_stream(addresses[0], servers.len(), REPUBLISHING)?;
    let pids = servers.iter().map(|(server, _)| server.pid()).collect();
    ChatServers { addresses, pids }.measure_messages::<NatsDevices>(plan)
}

fn server_binary() -> String {
    std::env::var(BINARY_VARIABLE).unwrap_or_else(|_| "nats-server".to_owned())
}

/// Fails unless the server supports `sync_interval: always`.
fn check_version() -> Result<()> {
    let output = Command::new(server_binary()).arg("--version").output().or(Err(NotInstalled))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.trim().rsplit(['v', ' ']).next().unwrap_or_default();
    let numbers = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    ensure!(numbers.take(2).ge(VERSION_MIN), "version {version} cannot sync each write");
    Ok(())
}

/// Starts the servers, and returns them with the addresses that clients connect to.
fn start_servers(
    dir: &Path,
    nodes: usize,
    sync: SyncMode,
    jetstream_setting: &str,
) -> Result<Vec<(PeerProcess, SocketAddr)>> {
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
        writeln!(config, "  {jetstream_setting}\n}}")?;
        let config_path = dir.join("config");
        std::fs::write(&config_path, config)?;
        let mut command = Command::new(server_binary());
        let mut server = PeerProcess::start(command.arg("-c").arg(&config_path), &dir)?;
        server.wait_listening(address)?;
        servers.push((server, address));
    }
    Ok(servers)
}

/// `setting` is a further member of the JSON object that configures the stream.
fn create_stream(address: SocketAddr, replicas: usize, setting: &str) -> Result<()> {
    let config = format!(
        "{{\"name\":\"Q\",\"subjects\":[\"q.>\"],{setting},\
         \"storage\":\"file\",\"num_replicas\":{replicas}}}"
    );
    let started = Instant::now();
    let mut last_error = String::new();
    while started.elapsed() < STREAM_TIMEOUT {
        let mut client = NatsClient::connect(address)?;
        client.input.get_ref().set_read_timeout(Some(CREATE_TIMEOUT))?;
        client.publish("$JS.API.STREAM.CREATE.Q", config.as_bytes())?;
        match client.read_answer() {
            Ok((answer, _)) if !answer.contains(ERROR) => return Ok(()),
            Ok((answer, _)) => last_error = answer,
            Err(error) => last_error = error.to_string(),
        }
        thread::sleep(RETRY_INTERVAL);
    }
    bail!("NATS created no stream within {STREAM_TIMEOUT:?}: {last_error}")
}

/// Runs all publishers for the given duration. Returns the latency of each acknowledged message.
fn publish_from_all(
    addresses: &[SocketAddr],
    in_flight: usize,
    duration: Duration,
) -> Result<Vec<Duration>> {
    let publishers: Vec<_> = (0..PUBLISHERS as u64)
        .zip(addresses.iter().copied().cycle())
        .map(|(publisher, address)| {
            thread::spawn(move || publish_for(address, publisher, in_flight / PUBLISHERS, duration))
        })
        .collect();
    let mut latencies = Vec::new();
    for publisher in publishers {
        latencies.extend(publisher.join().map_err(|_| anyhow!("a publisher panicked"))??);
    }
    Ok(latencies)
}

/// Publishes messages in a closed loop and returns the latency of each acknowledged message. If the
/// server refuses a message because of too many requests, that message is not counted and the next
/// one is sent.
fn publish_for(
    address: SocketAddr,
    publisher: u64,
    in_flight_max: usize,
    duration: Duration,
) -> Result<Vec<Duration>> {
    let mut client = NatsClient::connect(address)?;
    let started = Instant::now();
    let mut sent = 0;
    let mut in_flight = 0;
    let mut latencies = Vec::new();
    loop {
        while in_flight < in_flight_max && started.elapsed() < duration {
            let user = mix(sent * PUBLISHERS as u64 + publisher) % USERS;
            client.publish(&format!("q.user{user:012}"), &workload::body(user ^ sent))?;
            sent += 1;
            in_flight += 1;
        }
        if in_flight == 0 {
            return Ok(latencies);
        }
        let (answer, latency) = client.read_answer()?;
        in_flight -= 1;
        if !answer.contains(ERROR) {
            latencies.push(latency);
        } else if !answer.contains(TOO_MANY_REQUESTS) {
            bail!("NATS refused a message: {answer}");
        }
    }
}

/// A connection. The subject of an answer is the inbox and the time at which its request was sent.
struct NatsClient {
    input: BufReader<TcpStream>,
    output: BufWriter<TcpStream>,
    /// Unique to the connection. With a shared inbox, each publisher would get every answer.
    inbox: String,
    connected: Instant,
}

impl NatsClient {
    fn connect(address: SocketAddr) -> Result<Self> {
        static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        let input = BufReader::with_capacity(BUFFER_BYTES, stream.try_clone()?);
        let mut output = BufWriter::with_capacity(BUFFER_BYTES, stream);
        let inbox = format!("_INBOX.{}", CONNECTIONS.fetch_add(1, Ordering::Relaxed));
        output.write_all(
            b"CONNECT {\"verbose\":false,\"pedantic\":false,\"lang\":\"rust\",\"version\":\"1\",\
              \"protocol\":1,\"headers\":true,\"no_responders\":true}\r\n",
        )?;
        write!(output, "SUB {inbox}.* 1\r\n")?;
        Ok(Self { input, output, inbox, connected: Instant::now() })
    }

    /// Adds a request to the buffer, which is sent when no more answers are waiting.
    fn publish(&mut self, subject: &str, body: &[u8]) -> Result<()> {
        let sent_us = self.connected.elapsed().as_micros();
        write!(self.output, "PUB {subject} {}.{sent_us} {}\r\n", self.inbox, body.len())?;
        self.output.write_all(body)?;
        Ok(self.output.write_all(b"\r\n")?)
    }

    /// Returns the next answer and its latency. Answers pings meanwhile.
    fn read_answer(&mut self) -> Result<(String, Duration)> {
        loop {
            if self.input.buffer().is_empty() {
                self.output.flush()?;
            }
            let mut line = String::new();
            let read = self.input.read_line(&mut line).context("NATS did not answer in time")?;
            ensure!(read > 0, "NATS closed the connection");
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [kind @ ("MSG" | "HMSG"), subject, .., length] => {
                    let mut body = vec![0; length.parse::<usize>()? + 2];
                    self.input.read_exact(&mut body)?;
                    let text = String::from_utf8_lossy(&body).trim().to_owned();
                    // An answer with headers is always an error. It means that no server handles
                    // the request.
                    let text = if kind == "MSG" { text } else { format!("{ERROR} {text}") };
                    let sent_us = subject.rsplit('.').next().unwrap_or_default().parse()?;
                    let sent = Duration::from_micros(sent_us);
                    return Ok((text, self.connected.elapsed().saturating_sub(sent)));
                }
                ["PING"] => self.output.write_all(b"PONG\r\n")?,
                ["-ERR", ..] => bail!("NATS answered {}", line.trim()),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn publishers_do_not_get_each_others_acknowledgements() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = || NatsClient::connect(listener.local_addr().unwrap()).unwrap();
        assert_ne!(connect().inbox, connect().inbox);
    }
}
