//! Drains mailboxes that are streams in Redis.

use anyhow::{Result, anyhow, bail};

use super::{BATCH_RECIPIENTS, MESSAGES_PER_RECIPIENT, measure_drain_rate};
use crate::peers::redis::{DURABLE, RedisClient, RedisServer, RedisValue, stream_of};
use crate::run::BenchRun;

/// Returns the number of messages drained per second, or `None` if Redis is not installed.
pub(super) fn measure_drain(run: &BenchRun, recipients: u64) -> Result<Option<f64>> {
    let scratch = run.scratch_dir()?;
    let Some(server) = RedisServer::start(scratch.path(), DURABLE)? else { return Ok(None) };
    let mut clients: Vec<RedisClient> =
        (0..BATCH_RECIPIENTS).map(|_| server.connect()).collect::<Result<_>>()?;
    let messages = recipients * MESSAGES_PER_RECIPIENT;
    clients[0].run_batches(messages, |client, n| client.push_message(n % recipients))?;
    let drain_all = || {
        let mut drained = 0;
        for first in (0..recipients).step_by(BATCH_RECIPIENTS as usize) {
            let batch = first..(first + BATCH_RECIPIENTS).min(recipients);
            drained += drain_streams(&mut clients, &batch.map(stream_of).collect::<Vec<_>>())?;
        }
        Ok(drained)
    };
    measure_drain_rate("Redis", recipients, drain_all).map(Some)
}

/// Reads and then deletes the messages of streams, each on its own connection.
fn drain_streams(clients: &mut [RedisClient], streams: &[Vec<u8>]) -> Result<u64> {
    for (client, stream) in clients.iter_mut().zip(streams) {
        client.push(&[b"XRANGE", stream, b"-", b"+", b"COUNT", b"100"])?;
        client.flush()?;
    }
    let mut messages = 0;
    for (client, stream) in clients.iter_mut().zip(streams) {
        let ids = parse_entry_ids(client.read_answer()?)?;
        let mut command: Vec<&[u8]> = vec![b"XDEL", stream];
        command.extend(ids.iter().map(Vec::as_slice));
        client.push(&command)?;
        client.flush()?;
        messages += ids.len() as u64;
    }
    clients.iter_mut().try_for_each(RedisClient::complete)?;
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
