//! Devices that send messages to random other devices, and acknowledge what they receive.
//!
//! One loop serves all devices. In each turn it reads once from every connection that has input,
//! and writes once to every connection that has output. Latency counts from the time at which a
//! message was due until its recipient has it.

use std::io::{ErrorKind, Read as _, Write as _};
use std::marker::PhantomData;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bytes::{Buf as _, BytesMut};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use super::alarm::Alarm;
use super::{ChatPacket, ChatProtocol};
use crate::measure::Throughput;
use crate::workload::{self, BODY_BYTES, mix};

const READ_BYTES: usize = 64 * 1024;
const EVENTS_PER_TURN: usize = 256;
/// How soon a write is repeated if the connection took only a part.
const WRITE_RETRY: Duration = Duration::from_millis(1);
const ALARM: Token = Token(usize::MAX);
/// A body starts with two numbers of this many hexadecimal digits: when the message was due, and
/// its sender. They are text, because XMPP carries nothing else.
const NUMBER_DIGITS: usize = 16;

/// When devices send.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MessageLoad {
    /// All devices together send this many messages a second, however late they arrive.
    PerSecond(u32),
    /// Each device has this many messages in flight, and sends again when one has arrived.
    InFlight(usize),
}

impl std::fmt::Display for MessageLoad {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::PerSecond(rate) => write!(formatter, "{rate} messages a second"),
            Self::InFlight(each) => write!(formatter, "{each} in flight per device"),
        }
    }
}

/// The size and length of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessagePlan {
    /// At least two.
    pub(crate) devices: usize,
    pub(crate) load: MessageLoad,
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
}

/// The result of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExchangeFigures {
    /// Messages that arrived.
    pub(crate) throughput: Throughput,
    /// Messages that the server refused, including those of the warm-up.
    pub(crate) refused: u64,
}

struct DeviceConnection {
    stream: TcpStream,
    input: BytesMut,
    output: BytesMut,
}

pub(super) struct MessageExchange<P> {
    plan: MessagePlan,
    poll: Poll,
    alarm: Alarm,
    devices: Vec<DeviceConnection>,
    /// The devices whose output is not empty, each once.
    writers: Vec<usize>,
    read_buffer: Vec<u8>,
    /// All other times count from this one.
    started: Instant,
    /// When the next message of [`MessageLoad::PerSecond`] is due.
    next_due: Duration,
    sent: u64,
    refused: u64,
    protocol: PhantomData<P>,
}

impl<P: ChatProtocol> MessageExchange<P> {
    /// `streams` are logged in and do not block. They are in the order of the devices' numbers.
    pub(super) fn new(
        streams: impl Iterator<Item = std::net::TcpStream>,
        plan: MessagePlan,
    ) -> Result<Self> {
        let poll = Poll::new()?;
        let register = |(device, stream)| {
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(device), Interest::READABLE)?;
            Ok(DeviceConnection { stream, input: BytesMut::new(), output: BytesMut::new() })
        };
        Ok(Self {
            plan,
            devices: streams.enumerate().map(register).collect::<Result<_>>()?,
            alarm: Alarm::new(&poll, ALARM)?,
            poll,
            writers: Vec::new(),
            read_buffer: vec![0; READ_BYTES],
            started: Instant::now(),
            next_due: Duration::ZERO,
            sent: 0,
            refused: 0,
            protocol: PhantomData,
        })
    }

    pub(super) fn measure(mut self, server_pids: &[u32]) -> Result<ExchangeFigures> {
        if let MessageLoad::InFlight(each) = self.plan.load {
            for number in 0..each * self.devices.len() {
                self.send(number % self.devices.len(), Duration::ZERO)?;
            }
        }
        self.run_for(self.plan.warm_up, &mut Vec::new())?;
        let throughput = Throughput::measure(server_pids, |latencies| {
            self.run_for(self.plan.measured, latencies)?;
            Ok(latencies.len() as u64)
        })?;
        Ok(ExchangeFigures { throughput, refused: self.refused })
    }

    /// Adds the latency of each message that arrives to `latencies`.
    fn run_for(&mut self, duration: Duration, latencies: &mut Vec<Duration>) -> Result<()> {
        let end = self.started.elapsed() + duration;
        let mut events = Events::with_capacity(EVENTS_PER_TURN);
        while self.started.elapsed() < end {
            let wake_at = self.send_due()?.unwrap_or(end);
            self.write_outputs()?;
            let wait = wake_at.saturating_sub(self.started.elapsed());
            let wait = if self.writers.is_empty() { wait } else { wait.min(WRITE_RETRY) };
            match self.poll.poll(&mut events, Some(wait)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result?,
            }
            for event in events.iter().filter(|event| event.token() != ALARM) {
                self.read_input(event.token().0)?;
                self.handle_input(event.token().0, latencies)?;
            }
        }
        Ok(())
    }

    /// Under a fixed rate, sends the messages that are due, and returns when the next one is.
    fn send_due(&mut self) -> Result<Option<Duration>> {
        let MessageLoad::PerSecond(rate) = self.plan.load else { return Ok(None) };
        let now = self.started.elapsed();
        if self.next_due <= now {
            while self.next_due <= now {
                let sender = mix(!self.sent) as usize % self.devices.len();
                self.send(sender, self.next_due)?;
                self.next_due += Duration::from_secs(1) / rate;
            }
            self.alarm.set(self.next_due.saturating_sub(self.started.elapsed()))?;
        }
        Ok(Some(self.next_due))
    }

    fn send(&mut self, sender: usize, due: Duration) -> Result<()> {
        self.sent += 1;
        let number = self.sent;
        let count = self.devices.len();
        let recipient = (sender + 1 + mix(number) as usize % (count - 1)) % count;
        let body = encode_body(due, sender)?;
        self.append(sender, |device| P::write_message(&mut device.output, recipient, number, &body))
    }

    /// Runs `write`, which may append to the output of a device.
    fn append<T>(&mut self, device: usize, write: impl FnOnce(&mut DeviceConnection) -> T) -> T {
        let connection = &mut self.devices[device];
        let was_empty = connection.output.is_empty();
        let result = write(connection);
        if was_empty && !connection.output.is_empty() {
            self.writers.push(device);
        }
        result
    }

    fn write_outputs(&mut self) -> Result<()> {
        for &device in &self.writers {
            let DeviceConnection { stream, output, .. } = &mut self.devices[device];
            match stream.write(output) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                written => output.advance(written.context("cannot write to the server")?),
            }
        }
        self.writers.retain(|device| !self.devices[*device].output.is_empty());
        Ok(())
    }

    fn read_input(&mut self, device: usize) -> Result<()> {
        let DeviceConnection { stream, input, .. } = &mut self.devices[device];
        loop {
            let bytes = match stream.read(&mut self.read_buffer) {
                Ok(0) => bail!("the server closed a connection"),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                read => read.context("cannot read from the server")?,
            };
            input.extend_from_slice(&self.read_buffer[..bytes]);
            if bytes < READ_BYTES {
                return Ok(());
            }
        }
    }

    fn handle_input(&mut self, device: usize, latencies: &mut Vec<Duration>) -> Result<()> {
        let take =
            |device: &mut DeviceConnection| P::take_packet(&mut device.input, &mut device.output);
        while let Some(packet) = self.append(device, take)? {
            match packet {
                ChatPacket::Message(body) => {
                    let (due, sender) = decode_body(&body)
                        .filter(|(_, sender)| *sender < self.devices.len())
                        .context("the server changed the body of a message")?;
                    let now = self.started.elapsed();
                    latencies.push(now.saturating_sub(due));
                    if let MessageLoad::InFlight(_) = self.plan.load {
                        self.send(sender, now)?;
                    }
                }
                ChatPacket::Refusal => self.refused += 1,
                ChatPacket::Other => {}
            }
        }
        Ok(())
    }
}

fn encode_body(due: Duration, sender: usize) -> Result<[u8; BODY_BYTES]> {
    let mut body: [u8; BODY_BYTES] = workload::body(due.as_nanos() as u64)[..].try_into()?;
    write!(&mut body[..], "{:0NUMBER_DIGITS$x}{sender:0NUMBER_DIGITS$x}", due.as_nanos())?;
    Ok(body)
}

fn decode_body(body: &[u8]) -> Option<(Duration, usize)> {
    let mut numbers = body.as_chunks::<NUMBER_DIGITS>().0.iter();
    let mut next = || u64::from_str_radix(str::from_utf8(numbers.next()?).ok()?, 16).ok();
    Some((Duration::from_nanos(next()?), usize::try_from(next()?).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_says_when_it_was_due_and_who_sent_it() {
        let due = Duration::from_nanos(5_000_000_123);
        assert_eq!(decode_body(&encode_body(due, 1_999).unwrap()), Some((due, 1_999)));
        assert_eq!(decode_body(&[b'x'; BODY_BYTES]), None);
        assert_eq!(decode_body(b"00"), None);
    }
}
