//! GETs and SETs in turns, at a fixed rate. Latency counts from the moment at which a request was due.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use crate::measure::percentile;
use crate::peers::redis::RedisClient;

const REQUESTS_PER_SECOND: u32 = 600;
const VALUE_BYTES: usize = 256;
const FILL_BATCH_KEYS: u64 = 2_000;
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Multiplying by it scatters consecutive numbers.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

fn name_key(number: u64) -> String {
    format!("sess:{:016x}", number.wrapping_mul(GOLDEN_RATIO))
}

pub(in crate::rows) fn fill_keys(address: SocketAddr, keys: u64) -> Result<()> {
    let mut client = RedisClient::connect(address)?;
    for number in 0..keys {
        client.push(&[b"SET", name_key(number).as_bytes(), &[b'v'; VALUE_BYTES]])?;
        if number % FILL_BATCH_KEYS == 0 {
            client.complete()?;
        }
    }
    client.complete()
}

pub(in crate::rows) struct AnsweredRequest {
    due_at: Instant,
    latency: Duration,
}

/// Of the requests that were due within `span`.
pub(in crate::rows) fn latency_ms(
    requests: &[AnsweredRequest],
    span: Range<Instant>,
    quantile: f64,
) -> f64 {
    let own = requests.iter().filter(|request| span.contains(&request.due_at));
    percentile(&mut Vec::from_iter(own.map(|it| it.latency)), quantile).as_secs_f64() * 1e3
}

pub(in crate::rows) struct SteadyTraffic {
    /// Dropping it ends the traffic.
    stop: Sender<()>,
    writer: JoinHandle<Result<()>>,
    readers: Vec<JoinHandle<Result<Vec<AnsweredRequest>>>>,
}

impl SteadyTraffic {
    /// Opens a connection for each address.
    pub(in crate::rows) fn start(addresses: &[SocketAddr], keys: u64) -> Result<Self> {
        let mut connections = Vec::new();
        let mut readers = Vec::new();
        for address in addresses {
            let socket = TcpStream::connect(address)?;
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
            let (due_times, expected) = mpsc::channel();
            connections.push((socket.try_clone()?, due_times));
            readers.push(thread::spawn(move || read_replies(socket, expected)));
        }
        let (stop, stopped) = mpsc::channel();
        let writer = thread::spawn(move || send_requests(&mut connections, keys, &stopped));
        Ok(Self { stop, writer, readers })
    }

    /// Fails if a request has failed.
    pub(in crate::rows) fn stop(self) -> Result<Vec<AnsweredRequest>> {
        drop(self.stop);
        let mut requests = Vec::new();
        for reader in self.readers {
            requests.extend(reader.join().map_err(|_| anyhow!("a reader panicked"))??);
        }
        self.writer.join().map_err(|_| anyhow!("the writer panicked"))??;
        Ok(requests)
    }
}

fn send_requests(
    connections: &mut [(TcpStream, Sender<Instant>)],
    keys: u64,
    stopped: &Receiver<()>,
) -> Result<()> {
    let value = "v".repeat(VALUE_BYTES);
    let mut due_at = Instant::now();
    for number in 0_u64.. {
        let wait = due_at.saturating_duration_since(Instant::now());
        if stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout) {
            break;
        }
        let key = name_key(number.wrapping_mul(GOLDEN_RATIO) % keys);
        let line = if number % 2 == 0 {
            format!("GET {key}\r\n")
        } else {
            format!("SET {key} {value}\r\n")
        };
        let (socket, due_times) = &mut connections[number as usize / 2 % connections.len()];
        due_times.send(due_at)?;
        socket.write_all(line.as_bytes())?;
        due_at += Duration::from_secs(1) / REQUESTS_PER_SECOND;
    }
    Ok(())
}

fn read_replies(socket: TcpStream, expected: Receiver<Instant>) -> Result<Vec<AnsweredRequest>> {
    let mut input = BufReader::new(socket);
    let value_head = format!("${VALUE_BYTES}\r\n");
    let read_reply = |due_at: Instant| {
        let mut line = String::new();
        input.read_line(&mut line)?;
        if line == value_head {
            input.read_exact(&mut [0; VALUE_BYTES + 2])?;
        } else {
            ensure!(line == "+OK\r\n", "a request has failed: {line:?}");
        }
        Ok(AnsweredRequest { due_at, latency: due_at.elapsed() })
    };
    expected.into_iter().map(read_reply).collect()
}
