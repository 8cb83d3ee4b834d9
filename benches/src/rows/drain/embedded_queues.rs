//! Drains mailboxes of queues that are built on embedded stores.

use anyhow::Result;

use super::{BATCH_RECIPIENTS, FILL_BATCH, MESSAGES_PER_RECIPIENT, measure_drain_rate};
use crate::peers::embedded_queues::{DurableQueue, NewMessage, WaitingMessage};
use crate::run::BenchRun;
use crate::workload::{BODY_BYTES, user};

/// Returns the number of messages drained per second.
pub(super) fn measure_drain<Q: DurableQueue>(run: &BenchRun, recipients: u64) -> Result<f64> {
    let scratch = run.scratch_dir()?;
    let queue = Q::open(scratch.path())?;
    fill_mailboxes(&queue, recipients)?;
    measure_drain_rate(Q::NAME, recipients, || {
        let mut drained = 0;
        for first in (0..recipients).step_by(BATCH_RECIPIENTS as usize) {
            let mut messages: Vec<WaitingMessage> = Vec::new();
            for n in first..(first + BATCH_RECIPIENTS).min(recipients) {
                queue.fetch(&user(n), &mut messages)?;
            }
            queue.ack(&messages)?;
            drained += messages.len() as u64;
        }
        Ok(drained)
    })
}

fn fill_mailboxes<Q: DurableQueue>(queue: &Q, recipients: u64) -> Result<()> {
    let body = [b'x'; BODY_BYTES];
    let messages = recipients * MESSAGES_PER_RECIPIENT;
    for first in (0..messages).step_by(FILL_BATCH as usize) {
        let numbers = first..(first + FILL_BATCH).min(messages);
        let message =
            |n| NewMessage { to: user(n % recipients), seq: n + 1, expires_at_ms: 0, body: &body };
        queue.enqueue(&numbers.map(message).collect::<Vec<_>>())?;
    }
    Ok(())
}
