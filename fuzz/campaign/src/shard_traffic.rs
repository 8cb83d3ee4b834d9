//! Steady traffic between all shards, with the latency of each message. Scripts run it while they
//! split shards, move them, or upgrade a cluster.

use std::io::{BufWriter, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::value_parser;
use futures::stream::{StreamExt as _, poll_fn, select_all};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use switchboard_api::shard_of;
use switchboard_device::{Device, DeviceOptions, Event, GatewayAddress, Outgoing, new_message_id};
use switchboard_harness::checker::{ExpectedMessage, MessageChecker, body_hash};

use crate::limits::{SHARD_TRAFFIC_DRAIN_TIMEOUT, SHARD_TRAFFIC_RATE_MAX, SHARDS};

/// User `n` lives in shard `n` of this many shards.
const USERS: usize = *SHARDS.end() as usize;
const BODY: &[u8] = &[b'x'; 256];

/// The options of `switchboard-benches shard-traffic`.
#[derive(Debug, clap::Args)]
#[command(after_help = "User N of 64 lives in shard N of 64. The users get a message in turn, each
from a random other user. SIGTERM ends the writing. The command then waits for all messages and
receipts, and fails if one is lost, doubled or out of order.")]
pub struct ShardTrafficArgs {
    /// Gateways; each gets an equal range of the users
    #[arg(long, value_name = "A[,A]", value_delimiter = ',', required = true)]
    gateway: Vec<GatewayAddress>,
    /// Messages per second
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=SHARD_TRAFFIC_RATE_MAX))]
    rate: u32,
    /// Gets a line for each message: sender, recipient, Unix time of writing in s, latency in ms
    #[arg(long, value_name = "FILE")]
    latencies: PathBuf,
}

struct TimedMessage {
    from: usize,
    to: usize,
    written: Duration,
    latency_us: Option<u64>,
}

struct ShardTraffic {
    names: Vec<Bytes>,
    devices: Vec<Device>,
    checker: MessageChecker,
    /// In the order of the checker.
    messages: Vec<TimedMessage>,
    random: StdRng,
    began: Instant,
}

/// Sends messages until SIGTERM, and checks that all arrive once and in order.
pub fn run_shard_traffic(args: &ShardTrafficArgs) -> Result<()> {
    let file = std::fs::File::create(&args.latencies);
    let file = file.with_context(|| format!("cannot write {}", args.latencies.display()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ShardTraffic { checker, messages, devices, .. } = runtime.block_on(exchange(args))?;
    let mut file = BufWriter::new(file);
    for TimedMessage { from, to, written, latency_us } in messages {
        if let Some(us) = latency_us {
            writeln!(file, "{from} {to} {:.3} {:.3}", written.as_secs_f64(), us as f64 / 1e3)?;
        }
    }
    file.flush()?;
    let counts = checker.counts();
    let is_complete = checker.is_complete();
    let faults = checker.finish();
    ensure!(is_complete && faults.is_empty(), "the traffic has faults: {counts:?} {faults:#?}");
    let logins: u64 = devices.iter().map(|device| device.stats().connects).sum();
    println!(
        "all {} messages arrived once, in order and with receipts; {USERS} devices made {logins} logins",
        counts.delivered
    );
    Ok(())
}

async fn exchange(args: &ShardTrafficArgs) -> Result<ShardTraffic> {
    let mut stop = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    let names: Vec<Bytes> = (0..USERS).map(name_in_shard).collect();
    let start = |(user, name): (usize, &Bytes)| {
        let gateway = args.gateway[user * args.gateway.len() / USERS].clone();
        let mut options = DeviceOptions::new(name.clone(), 1, vec![gateway]);
        // Otherwise the checker could see a receipt while its message still waits in another channel.
        options.manual_ack = true;
        let (device, mut events) = Device::start(options);
        (device, poll_fn(move |context| events.poll_recv(context)).map(move |it| (user, it)))
    };
    let (devices, events): (Vec<_>, Vec<_>) = names.iter().enumerate().map(start).unzip();
    let mut events = select_all(events);
    let mut traffic = ShardTraffic {
        names,
        devices,
        checker: MessageChecker::new(Vec::new()),
        messages: Vec::new(),
        random: StdRng::seed_from_u64(1),
        began: Instant::now(),
    };
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / args.rate);
    loop {
        tokio::select! {
            due = ticks.tick() => traffic.write(due.into_std()),
            Some((user, event)) = events.next() => traffic.handle(user, event),
            _ = stop.recv() => break,
        }
    }
    let deadline = tokio::time::Instant::now() + SHARD_TRAFFIC_DRAIN_TIMEOUT;
    while !traffic.checker.is_complete()
        && let Ok(Some((user, event))) = tokio::time::timeout_at(deadline, events.next()).await
    {
        traffic.handle(user, event);
    }
    Ok(traffic)
}

fn name_in_shard(shard: usize) -> Bytes {
    let mut names = (0..u32::MAX).map(|number| Bytes::from(format!("timed-{number}")));
    names.find(|name| shard_of(name, USERS as u32) as usize == shard).expect("no shard is empty")
}

impl ShardTraffic {
    /// Latency counts from `due`, also if this process is late.
    fn write(&mut self, due: Instant) {
        let to = self.messages.len() % USERS;
        let from = (to + self.random.random_range(1..USERS)) % USERS;
        let expected =
            ExpectedMessage { from, to, body_hash: body_hash(BODY), is_marked_as_read: false };
        let message_id = new_message_id();
        self.checker.submit(expected, message_id, (due - self.began).as_micros() as u64);
        let written = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.messages.push(TimedMessage { from, to, written, latency_us: None });
        let to_user = self.names[to].clone();
        let body = BODY.into();
        // The result arrives as an event too.
        drop(self.devices[from].send(Outgoing {
            message_id,
            to_user,
            to_device: 0,
            ttl_ms: 0,
            body,
        }));
    }

    fn handle(&mut self, user: usize, event: Event) {
        let Self { names, checker, messages, .. } = self;
        let now_us = self.began.elapsed().as_micros() as u64;
        let index_of = |name: &Bytes| names.iter().position(|it| it == name);
        match event {
            Event::Accepted { message_id, .. } => {
                if let Some(message) = checker.index_of(&message_id) {
                    checker.on_accepted(message, now_us);
                }
            }
            Event::Refused { message_id, message: reason, .. } => {
                if let Some(message) = checker.index_of(&message_id) {
                    checker.on_refused(message, &reason);
                }
            }
            Event::Message(it) => {
                let from = index_of(&it.from_user);
                if let Some(shown) =
                    checker.on_delivered(user, &it.message_id, from, &it.body, now_us)
                {
                    messages[shown.message].latency_us = Some(shown.latency_us);
                }
                self.devices[user].acknowledge(it.seq);
            }
            Event::Receipt { message_id, state, by_user, .. } => {
                checker.on_receipt(user, &message_id, index_of(&by_user), state, now_us);
            }
            _ => {}
        }
    }
}
