//! Checks whether other processes can reach this process.
//!
//! Gateways and chat processes open streams to each other, one in each direction. An outbound
//! stream without a matching inbound stream means that the peer cannot reach the address that this
//! process advertises.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// Only streams of at least this age are counted. A younger stream may serve a single request.
const LONG_LIVED_AGE_MIN: Duration = Duration::from_millis(500);
/// How often the streams are counted.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long streams may be missing before they are reported. A new process opens its streams within
/// a second.
const MISSING_MAX: Duration = Duration::from_secs(2);

/// The open streams from other processes to this process.
#[derive(Debug, Default)]
pub struct InboundStreams(Mutex<OpenStreams>);

#[derive(Debug, Default)]
struct OpenStreams {
    last_id: u64,
    opened_at: BTreeMap<u64, Instant>,
}

/// An open stream. It is counted until this value is dropped.
#[derive(Debug)]
pub struct InboundStream {
    streams: Arc<InboundStreams>,
    id: u64,
}

impl Drop for InboundStream {
    fn drop(&mut self) {
        self.streams.0.lock().opened_at.remove(&self.id);
    }
}

impl InboundStreams {
    /// Counts a stream that has just been opened.
    #[must_use]
    pub fn opened(self: &Arc<Self>) -> InboundStream {
        let mut open = self.0.lock();
        open.last_id += 1;
        let id = open.last_id;
        open.opened_at.insert(id, Instant::now());
        InboundStream { streams: self.clone(), id }
    }

    fn count_long_lived(&self) -> usize {
        let open = self.0.lock();
        open.opened_at
            .values()
            .filter(|opened_at| opened_at.elapsed() >= LONG_LIVED_AGE_MIN)
            .count()
    }

    /// Reports twice a second how many processes cannot reach this process: the outbound stream
    /// count (from `outbound`) minus the inbound stream count. Does not return.
    pub async fn report_missing(
        &self,
        outbound: impl Fn() -> usize,
        mut report: impl FnMut(usize),
    ) {
        let mut complete_at = Instant::now();
        loop {
            let missing = outbound().saturating_sub(self.count_long_lived());
            if missing == 0 {
                complete_at = Instant::now();
            }
            report(if complete_at.elapsed() >= MISSING_MAX { missing } else { 0 });
            sleep(CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_process_is_missing_when_it_keeps_no_stream_open() {
        let streams = Arc::new(InboundStreams::default());
        let missing = Cell::new(0);
        let run_for = async |seconds| {
            let report = streams.report_missing(|| 2, |count| missing.set(count));
            let _ = timeout(Duration::from_secs(seconds), report).await;
            missing.get()
        };
        assert_eq!(run_for(1).await, 0, "the streams may still be opened");
        assert_eq!(run_for(3).await, 2);
        let first = streams.opened();
        assert_eq!(run_for(3).await, 1);
        let _second = streams.opened();
        assert_eq!(run_for(3).await, 0);
        drop(first);
        assert_eq!(run_for(3).await, 1);
    }
}
