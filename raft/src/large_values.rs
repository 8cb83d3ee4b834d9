//! Reads values from their files, a few at a time.
//!
//! Each read in flight has a blocking thread. The allocator keeps megabytes for a thread that has
//! read a large value, so the threads of a burst would take more memory than its replies.

use std::sync::Arc;

use switchboard_engine::{FetchError, Shard, Value, ValueInfo};
use tokio::sync::Semaphore;

use crate::tasks;

/// The size of the values that a process reads at the same time. A larger value is read alone.
const BYTES_IN_FLIGHT_MAX: usize = 4 << 20;

static BYTES_IN_FLIGHT: Semaphore = Semaphore::const_new(BYTES_IN_FLIGHT_MAX);

/// Runs [`Shard::load_value`] on a thread that may block.
#[doc(hidden)]
pub async fn load_large_value(
    shard: Arc<Shard>,
    info: ValueInfo,
) -> Result<Option<Value>, FetchError> {
    run_read(info.size(), move || shard.load_value(info)).await
}

async fn run_read<T: Send + 'static>(bytes: usize, read: impl FnOnce() -> T + Send + 'static) -> T {
    // A simulation must not depend on the other simulations of its process.
    if !tasks::has_threads() {
        return tasks::run_or_panic(read).await;
    }
    let permit = BYTES_IN_FLIGHT.acquire_many(bytes.min(BYTES_IN_FLIGHT_MAX) as u32).await;
    // The thread keeps the permit, because it reads on after its caller has given up.
    tasks::run_or_panic(move || {
        let _permit = permit;
        read()
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    #[tokio::test]
    async fn a_burst_of_large_reads_keeps_few_threads_busy() {
        static READING: AtomicUsize = AtomicUsize::new(0);
        let count_readers = || {
            let readers = READING.fetch_add(1, SeqCst) + 1;
            (0..100).for_each(|_| std::thread::yield_now());
            READING.fetch_sub(1, SeqCst);
            readers
        };
        for (bytes, readers_max) in [(BYTES_IN_FLIGHT_MAX / 2, 2), (BYTES_IN_FLIGHT_MAX + 1, 1)] {
            let reads = (0..50).map(|_| run_read(bytes, count_readers));
            let readers = futures::future::join_all(reads).await;
            assert!(readers.iter().all(|count| *count <= readers_max), "{readers:?}");
        }
    }
}
