//! Ends the connection of a client that answers no ping, unless it is still taking earlier replies.
//!
//! The timeout of HTTP/2 cannot do that. On a narrow link, its ping waits behind those replies.

use std::{pin::Pin, task::Context, time::Duration};

use tokio::time::{Instant, Sleep, sleep};

/// The checks in each interval of pings.
const CHECKS_PER_PING: u32 = 4;

pub(super) struct SilenceWatch {
    check_interval: Duration,
    next_check: Pin<Box<Sleep>>,
    /// The checks since the last byte from the client.
    silent_checks: u32,
    /// What had not reached the client at the last check, and what was written since.
    undelivered_bytes: u64,
    written_bytes: u64,
}

impl SilenceWatch {
    pub(super) fn new(ping_interval: Duration) -> Self {
        let check_interval = ping_interval / CHECKS_PER_PING;
        Self {
            check_interval,
            next_check: Box::pin(sleep(check_interval)),
            silent_checks: 0,
            undelivered_bytes: 0,
            written_bytes: 0,
        }
    }

    pub(super) fn note_read(&mut self) {
        self.silent_checks = 0;
    }

    pub(super) fn note_written(&mut self, bytes: usize) {
        self.written_bytes += bytes as u64;
    }

    /// True once the client has been silent for the interval before a ping, and for one after it.
    pub(super) fn poll_is_lost(
        &mut self,
        context: &mut Context<'_>,
        count_undelivered: impl Fn() -> Option<u64>,
    ) -> bool {
        while self.next_check.as_mut().poll(context).is_ready() {
            self.next_check.as_mut().reset(Instant::now() + self.check_interval);
            let is_busy = self.silent_checks == 0;
            self.check(if is_busy { 0 } else { count_undelivered().unwrap_or(0) });
        }
        self.silent_checks > 2 * CHECKS_PER_PING
    }

    /// The system of a frozen client takes a few bytes at once. So only a queue that moves counts.
    fn check(&mut self, undelivered_bytes: u64) {
        let before = std::mem::replace(&mut self.undelivered_bytes, undelivered_bytes);
        let written = std::mem::take(&mut self.written_bytes);
        let has_queue_moved = before > 0 && before + written > undelivered_bytes;
        self.silent_checks = if has_queue_moved { 1 } else { self.silent_checks + 1 };
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, task::Poll};

    use super::*;

    const PING_INTERVAL: Duration = Duration::from_secs(20);

    /// Returns after how many seconds a silent client is lost, if it takes `bytes_per_s` of a queue.
    async fn measure_loss(queued_bytes: u64, bytes_per_s: u64) -> u64 {
        let began_at = Instant::now();
        let mut watch = SilenceWatch::new(PING_INTERVAL);
        let count =
            || Some(queued_bytes.saturating_sub(began_at.elapsed().as_secs() * bytes_per_s));
        poll_fn(
            |context| {
                if watch.poll_is_lost(context, count) { Poll::Ready(()) } else { Poll::Pending }
            },
        )
        .await;
        began_at.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_is_lost_unless_it_takes_queued_replies() {
        assert_eq!(measure_loss(0, 0).await, 45);
        assert_eq!(measure_loss(1_000_000, 0).await, 45);
        assert_eq!(measure_loss(1_000_000, 1_000).await, 1_000 + 40);
    }
}
