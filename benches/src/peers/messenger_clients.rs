//! Measures clients of other messengers: idle clients, and clients that exchange messages in a
//! closed loop.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::BytesMut;
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use super::server::PeerProcess;
use crate::measure::{Throughput, anonymous_bytes, cpu_seconds};
use crate::run::BenchRun;
use crate::workload::mix;

/// Clients that log in before idle clients are measured.
const WARM_UP_CLIENTS: usize = 100;
/// Maximum number of logins in progress.
const CONCURRENT_LOGINS: usize = 64;
/// Pause before the server's memory is read, so that short-lived buffers do not count.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Clients per source address. One address has too few ports for all clients.
const CLIENTS_PER_ADDRESS: usize = 10_000;
const READ_BUFFER_BYTES: usize = 16 * 1024;

/// Figures of idle clients.
#[derive(Clone, Copy, Debug)]
pub struct IdleClients {
    /// Logins per second.
    pub logins_per_second: f64,
    /// Anonymous memory of the server per client.
    pub bytes_per_client: f64,
}

/// A messenger server, and how its clients talk to it. Clients have numbers from 0.
pub(crate) trait PeerMessenger: 'static {
    /// Starts a server with its files in `dir`. `None` if it is not installed.
    fn start(dir: &Path) -> Result<Option<(PeerProcess, SocketAddr)>>;

    /// Creates the account of a client, if the server needs one.
    async fn register(_server: SocketAddr, _client: usize) -> Result<()> {
        Ok(())
    }

    /// Connects a client and logs it in.
    async fn log_in(server: SocketAddr, client: usize) -> Result<TcpStream>;

    /// Appends to `output` the packet that a client must send before it can receive messages.
    fn write_first_packet(_output: &mut BytesMut, _client: usize) {}

    /// Appends to `output` a message for `recipient`. `number` is unique for each message.
    fn write_message(output: &mut BytesMut, recipient: usize, number: u64);

    /// Takes a packet from the input and appends the answer to the output. Returns whether the
    /// packet was a message, or `None` if the packet is incomplete.
    fn take_packet(input: &mut BytesMut, output: &mut BytesMut) -> Option<bool>;
}

/// Runs `action`, which registers or logs in a client, for several clients at a time.
async fn for_each_client<T, F: Future<Output = Result<T>>>(
    clients: Range<usize>,
    action: impl Fn(usize) -> F,
) -> Result<Vec<T>> {
    iter(clients.map(action)).buffer_unordered(CONCURRENT_LOGINS).try_collect().await
}

/// Opens a connection for the client with this number.
pub(super) async fn connect(server: SocketAddr, client: usize) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    let address = u8::try_from(client / CLIENTS_PER_ADDRESS).unwrap_or(0);
    socket.bind(SocketAddr::from((Ipv4Addr::new(127, 2, address, 1), 0)))?;
    let stream = socket.connect(server).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Measures clients that log in and then send nothing. `None` if the server is not installed.
pub(crate) fn measure_idle<P: PeerMessenger>(
    run: &BenchRun,
    count: usize,
) -> Result<Option<IdleClients>> {
    let scratch = run.scratch_dir()?;
    let Some((server, address)) = P::start(scratch.path())? else { return Ok(None) };
    let log_in = |client| P::log_in(address, client);
    tokio::runtime::Runtime::new()?.block_on(async {
        let clients = 0..WARM_UP_CLIENTS + count;
        for_each_client(clients.clone(), |client| P::register(address, client)).await?;
        let _warm_up = for_each_client(0..WARM_UP_CLIENTS, log_in).await?;
        let before = anonymous_bytes(server.pid())?;
        let started = Instant::now();
        let _streams = for_each_client(WARM_UP_CLIENTS..clients.end, log_in).await?;
        let logins_per_second = count as f64 / started.elapsed().as_secs_f64();
        tokio::time::sleep(SETTLE_TIME).await;
        let bytes = anonymous_bytes(server.pid())?.saturating_sub(before);
        Ok(Some(IdleClients { logins_per_second, bytes_per_client: bytes as f64 / count as f64 }))
    })
}

/// Measures clients that send each other messages. `in_flight` is the number of messages per client
/// that are sent and not yet received. `None` if the server is not installed.
pub(crate) fn measure_messages<P: PeerMessenger>(
    run: &BenchRun,
    clients: usize,
    in_flight: usize,
    duration: Duration,
) -> Result<Option<Throughput>> {
    let scratch = run.scratch_dir()?;
    let Some((server, address)) = P::start(scratch.path())? else { return Ok(None) };
    tokio::runtime::Runtime::new()?.block_on(async {
        for_each_client(0..clients, |client| P::register(address, client)).await?;
        let streams = for_each_client(0..clients, |client| P::log_in(address, client)).await?;
        exchange_messages::<P>(server.pid(), streams, in_flight, duration).await.map(Some)
    })
}

async fn exchange_messages<P: PeerMessenger>(
    server_pid: u32,
    streams: Vec<TcpStream>,
    in_flight: usize,
    duration: Duration,
) -> Result<Throughput> {
    let exchange = Arc::new(MessageExchange {
        received: AtomicU64::new(0),
        sent: AtomicU64::new(0),
        is_over: AtomicBool::new(false),
        outputs: streams.iter().map(|_| Mutex::default()).collect(),
    });
    let mut tasks = JoinSet::new();
    for (client, stream) in streams.into_iter().enumerate() {
        let (reader, writer) = stream.into_split();
        let mut output = exchange.outputs[client].lock();
        P::write_first_packet(&mut output.bytes, client);
        for _ in 0..in_flight {
            exchange.write_message::<P>(&mut output.bytes);
        }
        drop(output);
        tasks.spawn(write_output(Arc::clone(&exchange), client, writer));
        tasks.spawn(read_input::<P>(Arc::clone(&exchange), client, reader));
    }
    // Warm-up.
    tokio::time::sleep(duration / 4).await;
    let (received, cpu) = (exchange.received.load(Ordering::Relaxed), cpu_seconds(server_pid)?);
    let started = Instant::now();
    tokio::time::sleep(duration).await;
    let received = exchange.received.load(Ordering::Relaxed) - received;
    let (seconds, cpu) = (started.elapsed().as_secs_f64(), cpu_seconds(server_pid)? - cpu);
    exchange.is_over.store(true, Ordering::Relaxed);
    ensure!(received > 0, "the server delivered no messages");
    Ok(Throughput::new(received, seconds, cpu))
}

/// State shared by the clients of one measurement.
struct MessageExchange {
    received: AtomicU64,
    sent: AtomicU64,
    is_over: AtomicBool,
    /// Bytes to send, by client.
    outputs: Vec<Mutex<ClientOutput>>,
}

#[derive(Default)]
struct ClientOutput {
    bytes: BytesMut,
    changed: Arc<tokio::sync::Notify>,
}

impl MessageExchange {
    /// Appends to `output` a message whose recipient is a random client.
    fn write_message<P: PeerMessenger>(&self, output: &mut BytesMut) {
        let number = self.sent.fetch_add(1, Ordering::Relaxed);
        let recipient = (mix(number) % self.outputs.len() as u64) as usize;
        P::write_message(output, recipient, number);
    }
}

async fn write_output(exchange: Arc<MessageExchange>, client: usize, mut writer: OwnedWriteHalf) {
    let changed = Arc::clone(&exchange.outputs[client].lock().changed);
    loop {
        let bytes = exchange.outputs[client].lock().bytes.split();
        if bytes.is_empty() {
            changed.notified().await;
        } else if writer.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

/// Answers packets, and sends a new message for each message received.
async fn read_input<P: PeerMessenger>(
    exchange: Arc<MessageExchange>,
    client: usize,
    mut reader: OwnedReadHalf,
) {
    let mut input = BytesMut::with_capacity(READ_BUFFER_BYTES);
    while matches!(reader.read_buf(&mut input).await, Ok(1..)) {
        let mut output = exchange.outputs[client].lock();
        while let Some(is_message) = P::take_packet(&mut input, &mut output.bytes) {
            if is_message {
                exchange.received.fetch_add(1, Ordering::Relaxed);
                if !exchange.is_over.load(Ordering::Relaxed) {
                    exchange.write_message::<P>(&mut output.bytes);
                }
            }
        }
        output.changed.notify_one();
    }
}
