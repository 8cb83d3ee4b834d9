//! Loads in which each caller waits for its answer before it calls again.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use crate::measure::Throughput;
use crate::workload::mix;

/// Runs a task for each of `callers`, and returns the latency of each call. `call` gets its caller and a
/// random number.
pub(crate) async fn call_from_tasks<C: Clone + Send + 'static, F>(
    callers: Vec<C>,
    duration: Duration,
    call: fn(C, u64) -> F,
) -> Result<Vec<Duration>>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let end = Instant::now() + duration;
    let mut tasks = Vec::new();
    for (caller, index) in callers.into_iter().zip(0_u64..) {
        tasks.push(tokio::spawn(async move {
            let mut latencies = Vec::new();
            while Instant::now() < end {
                let sent = Instant::now();
                call(caller.clone(), mix(index << 40 | latencies.len() as u64)).await?;
                latencies.push(sent.elapsed());
            }
            anyhow::Ok(latencies)
        }));
    }
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.map_err(|error| anyhow!("a caller failed: {error}"))??);
    }
    Ok(latencies)
}

/// Measures calls within this process. Only one call in `timed_one_in` is timed, because that costs as
/// much as a fast call. `call` gets a random number.
pub(crate) fn measure_threads(
    threads: u64,
    timed_one_in: u64,
    duration: Duration,
    call: impl Fn(u64) -> Result<()> + Sync,
) -> Result<Throughput> {
    let end = Instant::now() + duration;
    let run_thread = &|index: u64| {
        let mut latencies = Vec::new();
        while Instant::now() < end {
            let first = (index << 40) + latencies.len() as u64 * timed_one_in;
            let started = Instant::now();
            call(mix(first))?;
            latencies.push(started.elapsed());
            (first + 1..first + timed_one_in).try_for_each(|number| call(mix(number)))?;
        }
        anyhow::Ok(latencies)
    };
    Throughput::measure(&[std::process::id()], |latencies| {
        std::thread::scope(|scope| {
            let spawn = |index| scope.spawn(move || run_thread(index));
            for thread in Vec::from_iter((0..threads).map(spawn)) {
                latencies.extend(thread.join().map_err(|_| anyhow!("a caller has panicked"))??);
            }
            Ok(latencies.len() as u64 * timed_one_in)
        })
    })
}
