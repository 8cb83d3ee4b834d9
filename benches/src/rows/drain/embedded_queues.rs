//! Drains mailboxes of queues that are built on embedded stores.

use anyhow::Result;

use super::{FILL_BATCH, MESSAGES_PER_RECIPIENT, measure_batches};
use crate::measure::Throughput;
use crate::peers::embedded_queues::{DurableQueue, NewMessage, WaitingMessage};
use crate::run::BenchRun;
use crate::workload::{body, user};

pub(super) fn measure_drain<Q: DurableQueue>(
    run: &BenchRun,
    recipients: u64,
) -> Result<Throughput> {
    let scratch = run.scratch_dir()?;
    let queue = Q::open(scratch.path())?;
    fill_mailboxes(&queue, recipients)?;
    measure_batches(std::process::id(), recipients, |batch| {
        let mut messages: Vec<WaitingMessage> = Vec::new();
        for n in batch {
            queue.fetch(&user(n), &mut messages)?;
        }
        queue.ack(&messages)?;
        Ok(messages.len() as u64)
    })
}

fn fill_mailboxes<Q: DurableQueue>(queue: &Q, recipients: u64) -> Result<()> {
    let messages = recipients * MESSAGES_PER_RECIPIENT;
    for first in (0..messages).step_by(FILL_BATCH as usize) {
        let numbers = first..(first + FILL_BATCH).min(messages);
        let bodies = Vec::from_iter(numbers.clone().map(body));
        let messages = numbers.zip(&bodies).map(|(n, body)| NewMessage {
            to: user(n % recipients),
            seq: n + 1,
            expires_at_ms: 0,
            body,
        });
        queue.enqueue(&Vec::from_iter(messages))?;
    }
    Ok(())
}
