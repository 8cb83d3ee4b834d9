//! C9: devices that reconnect and drain their mailboxes; each ack is fsynced.
//!
//! 100,000 recipients have two messages of 256 bytes each, and are connected to the async `Directory`
//! of a `Store` in this process. One thread serves 64 recipients at a time, as a gateway does: `next`
//! and a durable `ack` for each message. The peers sync once per 64 recipients. Redis (`appendfsync
//! always`) has a stream per recipient and gets pipelines of `XRANGE` and `XDEL` over TCP. `redb` and
//! `fjall` read a range per recipient and remove the messages in one durable transaction. Latency
//! is the time for 64 recipients.

mod directory;
#[cfg(feature = "peers")]
mod embedded_queues;

use std::ops::Range;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use switchboard_engine::{Directory, Options, Store};

use self::directory::{connect_all, drain_connections};
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::PeerOutcome;
use crate::peers::redis::{DURABLE, RedisClient, RedisServer, RedisValue, stream_of};
use crate::probe;
use crate::run::{BenchRun, create_scratch_dir};
use crate::workload::{device, send_messages};

const RECIPIENTS: u64 = 100_000;
const MESSAGES_PER_RECIPIENT: u64 = 2;
/// Recipients that are served together.
const BATCH_RECIPIENTS: u64 = 64;
/// Messages per call while mailboxes are filled.
const FILL_BATCH: u64 = 1_000;
/// The target, as a multiple of each peer's rate.
const TIMES_PEER: f64 = 3.0;

#[derive(Serialize, Deserialize)]
pub(super) struct DrainArguments {
    dir: PathBuf,
    recipients: u64,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let recipients = run.scaled(RECIPIENTS);
    let drain = |recipients: u64| -> Result<Throughput> {
        run.print_progress(format_args!("C9: {recipients} recipients"));
        probe::run("drain", &DrainArguments { dir: run.dir().to_owned(), recipients })
    };
    let results = [drain(recipients / 4)?, drain(recipients)?, drain(recipients * 4)?];
    run.print_progress("C9: Redis");
    let redis = PeerOutcome::of_redis("over TCP, synced", measure_redis_drain(run, recipients));
    let throughput = results[1];
    let costs = results.map(|result| 1e6 / result.per_second);
    let [small, base, large] = costs;
    let growth = format!(
        "us per message with 1/4, 1, 4 x {recipients} recipients: {small:.1}, {base:.1}, {large:.1}"
    );
    let compared = |id: &str, peer: &PeerOutcome<Throughput>| {
        let drained = "messages fetched and durably removed, 64 recipients at a time";
        load(id, drained, throughput).peer_load(peer).target_times_peer(TIMES_PEER)
    };
    let [redb, fjall] = measure_embedded_queues(run, recipients);
    Ok(vec![
        compared("C9.rate", &redis),
        compared("C9.rate.redb", &PeerOutcome::new("redb", redb)),
        compared("C9.rate.fjall", &PeerOutcome::new("fjall", fjall)),
        cost("C9.cpu", "CPU per message", throughput.cpu_us, "us"),
        ReportEntry::growth("C9.growth", growth, costs),
    ])
}

/// Measures redb and fjall.
#[cfg(feature = "peers")]
fn measure_embedded_queues(run: &BenchRun, recipients: u64) -> [Result<Throughput>; 2] {
    use crate::peers::embedded_queues::{FjallQueue, RedbQueue};
    run.print_progress("C9: redb and fjall");
    [
        embedded_queues::measure_drain::<RedbQueue>(run, recipients),
        embedded_queues::measure_drain::<FjallQueue>(run, recipients),
    ]
}

#[cfg(not(feature = "peers"))]
fn measure_embedded_queues(_: &BenchRun, _: u64) -> [Result<Throughput>; 2] {
    std::array::from_fn(|_| Err(crate::peers::NotInstalled.into()))
}

pub(super) fn drain_store(arguments: &DrainArguments) -> Result<Throughput> {
    let scratch = create_scratch_dir(&arguments.dir)?;
    let recipients = arguments.recipients;
    let directory = Directory::from(Store::open(scratch.path(), Options::default())?);
    fill_mailboxes(&directory, recipients)?;
    let connections = connect_all(&directory, (0..recipients).map(device))?;
    measure_batches(std::process::id(), recipients, |batch| {
        let batch = &connections[batch.start as usize..batch.end as usize];
        drain_connections(batch, MESSAGES_PER_RECIPIENT)
    })
}

fn fill_mailboxes(directory: &Directory, recipients: u64) -> Result<()> {
    let messages = recipients * MESSAGES_PER_RECIPIENT;
    for first in (0..messages).step_by(FILL_BATCH as usize) {
        send_messages(directory, first..(first + FILL_BATCH).min(messages), |n| n % recipients)?;
    }
    Ok(())
}

/// Calls `drain` for each batch of recipients. It returns the number of messages that it drained.
fn measure_batches(
    server_pid: u32,
    recipients: u64,
    mut drain: impl FnMut(Range<u64>) -> Result<u64>,
) -> Result<Throughput> {
    Throughput::measure(&[server_pid], |latencies| {
        let mut drained = 0;
        for first in (0..recipients).step_by(BATCH_RECIPIENTS as usize) {
            let started = Instant::now();
            drained += drain(first..(first + BATCH_RECIPIENTS).min(recipients))?;
            latencies.push(started.elapsed());
        }
        let expected = recipients * MESSAGES_PER_RECIPIENT;
        ensure!(drained == expected, "only {drained} of {expected} messages were drained");
        Ok(drained)
    })
}

/// Drains mailboxes that are streams in Redis.
fn measure_redis_drain(run: &BenchRun, recipients: u64) -> Result<Throughput> {
    let scratch = run.scratch_dir()?;
    let server = RedisServer::start(scratch.path(), DURABLE)?;
    let mut client = server.connect()?;
    let messages = recipients * MESSAGES_PER_RECIPIENT;
    client.run_batches(messages, |client, n| client.push_message(n % recipients))?;
    measure_batches(server.pid(), recipients, |batch| {
        drain_streams(&mut client, &batch.map(stream_of).collect::<Vec<_>>())
    })
}

/// Reads the messages of streams in one pipeline, and deletes them in another, with one sync.
fn drain_streams(client: &mut RedisClient, streams: &[Vec<u8>]) -> Result<u64> {
    for stream in streams {
        client.push(&[b"XRANGE", stream, b"-", b"+", b"COUNT", b"100"])?;
    }
    client.flush()?;
    let mut messages = 0;
    for stream in streams {
        let ids = parse_entry_ids(client.read_answer()?)?;
        let mut command: Vec<&[u8]> = vec![b"XDEL", stream];
        command.extend(ids.iter().map(Vec::as_slice));
        client.push(&command)?;
        messages += ids.len() as u64;
    }
    client.complete()?;
    Ok(messages)
}

/// The ids in an answer to `XRANGE`.
fn parse_entry_ids(answer: RedisValue) -> Result<Vec<Vec<u8>>> {
    let RedisValue::List(entries) = answer else { bail!("the answer to XRANGE is not a list") };
    let id = |entry| match entry {
        RedisValue::List(parts) => match parts.into_iter().next() {
            Some(RedisValue::Bytes(id)) => Ok(id),
            _ => Err(anyhow!("an entry in the answer to XRANGE has no id")),
        },
        _ => Err(anyhow!("an entry in the answer to XRANGE is not a list")),
    };
    entries.into_iter().map(id).collect()
}
