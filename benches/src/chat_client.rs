//! One client for all messengers that are measured, so that none gets a cheaper or kinder load.
//!
//! Only the bytes on the wire differ, and a [`ChatProtocol`] supplies them.

mod alarm;
mod exchange;
mod switchboard;

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::{Bytes, BytesMut};
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::measure::{Throughput, anonymous_bytes};
use exchange::MessageExchange;

pub(crate) use exchange::{ExchangeFigures, MessageLoad, MessagePlan};
pub(crate) use switchboard::DeviceProtocol;

/// Devices that log in before logins are measured.
const WARM_UP_DEVICES: usize = 100;
/// Logins in progress where their rate is not measured. mosquitto's listen backlog is 100.
pub(crate) const FEW_LOGINS: usize = 64;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause after the logins, so that short-lived buffers do not count as memory.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Devices per source address. One address has too few ports for all devices.
const DEVICES_PER_ADDRESS: usize = 10_000;

/// How devices talk to a messenger. Devices have numbers from 0.
pub(crate) trait ChatProtocol {
    /// Creates the account of a device, if the server needs one.
    async fn register(_server: SocketAddr, _device: usize) -> Result<()> {
        Ok(())
    }

    /// Connects a device and logs it in.
    async fn log_in(server: SocketAddr, device: usize) -> Result<TcpStream>;

    /// Asks for the device's messages, if its login did not.
    async fn subscribe(_stream: &mut TcpStream, _device: usize) -> Result<()> {
        Ok(())
    }

    /// Appends a message to `output`. `number` is unique for each message.
    fn write_message(output: &mut BytesMut, to: usize, number: u64, body: &[u8]) -> Result<()>;

    /// Takes a packet from `input` and appends its acknowledgement to `output`. Returns `None` if
    /// the packet is incomplete.
    fn take_packet(input: &mut BytesMut, output: &mut BytesMut) -> Result<Option<ChatPacket>>;
}

/// What a server sent to a device.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChatPacket {
    /// A message, with its body.
    Message(Bytes),
    /// The refusal of a message that this device sent.
    Refusal,
    /// Anything else, such as a receipt.
    Other,
}

/// The running servers of a messenger.
#[derive(Debug)]
pub(crate) struct ChatServers {
    /// Devices are spread evenly over these addresses.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The processes whose CPU time and memory count.
    pub(crate) pids: Vec<u32>,
}

impl ChatServers {
    /// Measures devices that send each other messages.
    pub(crate) fn measure_messages<P: ChatProtocol>(
        &self,
        plan: MessagePlan,
    ) -> Result<ExchangeFigures> {
        let runtime = create_runtime()?;
        self.for_each_device(&runtime, 0..plan.devices, FEW_LOGINS, P::register)?;
        let log_in = async |server, device| {
            let mut stream = P::log_in(server, device).await?;
            P::subscribe(&mut stream, device).await?;
            Ok((device, stream.into_std()?))
        };
        let mut streams = self.for_each_device(&runtime, 0..plan.devices, FEW_LOGINS, log_in)?;
        streams.sort_unstable_by_key(|(device, _)| *device);
        let streams = streams.into_iter().map(|(_, stream)| stream);
        MessageExchange::<P>::new(streams, plan)?.measure(&self.pids)
    }

    /// Measures the logins of `count` devices, `in_flight` at a time.
    pub(crate) fn measure_logins<P: ChatProtocol>(
        &self,
        count: usize,
        in_flight: usize,
    ) -> Result<Throughput> {
        let runtime = create_runtime()?;
        let (_warm_up, devices) = self.prepare_logins::<P>(&runtime, count)?;
        let log_in = async |server, device| {
            let started = Instant::now();
            Ok((P::log_in(server, device).await?, started.elapsed()))
        };
        // The connections outlive the measurement, so that closing them does not count.
        let mut logins = Vec::new();
        Throughput::measure(&self.pids, |latencies| {
            logins = self.for_each_device(&runtime, devices, in_flight, log_in)?;
            latencies.extend(logins.iter().map(|(_, latency)| *latency));
            Ok(count as u64)
        })
    }

    /// Returns the anonymous memory of the servers per device that logs in and sends nothing.
    pub(crate) fn measure_idle_bytes<P: ChatProtocol>(&self, count: usize) -> Result<f64> {
        let runtime = create_runtime()?;
        let (_warm_up, devices) = self.prepare_logins::<P>(&runtime, count)?;
        let bytes = || self.pids.iter().map(|pid| anonymous_bytes(*pid)).sum::<Result<u64>>();
        let before = bytes()?;
        let _streams = self.for_each_device(&runtime, devices, FEW_LOGINS, P::log_in)?;
        std::thread::sleep(SETTLE_TIME);
        Ok(bytes()?.saturating_sub(before) as f64 / count as f64)
    }

    /// Registers devices and logs a few in. Returns their connections, and `count` other devices.
    fn prepare_logins<P: ChatProtocol>(
        &self,
        runtime: &Runtime,
        count: usize,
    ) -> Result<(Vec<TcpStream>, Range<usize>)> {
        let end = WARM_UP_DEVICES + count;
        self.for_each_device(runtime, 0..end, FEW_LOGINS, P::register)?;
        let warm_up = self.for_each_device(runtime, 0..WARM_UP_DEVICES, FEW_LOGINS, P::log_in)?;
        Ok((warm_up, WARM_UP_DEVICES..end))
    }

    /// Runs `action` for `in_flight` devices at a time. The results are in the order of completion.
    fn for_each_device<T>(
        &self,
        runtime: &Runtime,
        devices: Range<usize>,
        in_flight: usize,
        action: impl AsyncFn(SocketAddr, usize) -> Result<T>,
    ) -> Result<Vec<T>> {
        let act = async |device: usize| {
            let server = self.addresses[device % self.addresses.len()];
            let result = timeout(LOGIN_TIMEOUT, action(server, device)).await;
            result.with_context(|| format!("a login got no answer in {LOGIN_TIMEOUT:?}"))?
        };
        runtime.block_on(iter(devices.map(act)).buffer_unordered(in_flight).try_collect())
    }
}

/// The client has one thread, and leaves the other cores to the servers.
fn create_runtime() -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

/// Opens a device's connection. Closed connections keep their ports for a minute, so each load gets
/// other source addresses than the one before.
pub(crate) async fn connect(server: SocketAddr) -> Result<TcpStream> {
    static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
    let socket = TcpSocket::new_v4()?;
    let address =
        u8::try_from(CONNECTIONS.fetch_add(1, Ordering::Relaxed) / DEVICES_PER_ADDRESS % 256)?;
    socket.bind(SocketAddr::from((Ipv4Addr::new(127, 2, address, 1), 0)))?;
    let stream = socket.connect(server).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The name of the user who owns this device.
pub(crate) fn user_of(device: usize) -> String {
    format!("u{device}")
}
