//! Measures what a client of one Redis address notices of a sickness.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::limits::{PROBE_KEYS, PROBE_PAUSE, SERVICE_PAUSE_MAX};
use crate::testbed::{RedisCli, TestHost};

/// The key of a large value that is only read.
pub(super) const KEPT_KEY: &str = "kept";

#[derive(Debug, Default)]
pub(super) struct ProbeResult {
    /// The longest time that one request took, with its repeats.
    pub(super) longest_pause: Duration,
    pub(super) failed_requests: u64,
}

/// Writes large values and reads the kept one until `is_over`, and repeats each request that fails.
///
/// A store has to answer only while it passes `PING`. The load balancer always has to.
pub(super) fn probe(
    host: TestHost,
    api_key: &str,
    kept: &str,
    is_over: &AtomicBool,
) -> Result<ProbeResult> {
    let mut client = RedisCli::start(host, api_key)?;
    let mut result = ProbeResult::default();
    let writes =
        (0..PROBE_KEYS).map(|key| (format!("SET probe-{key} {}", "p".repeat(kept.len())), "OK"));
    let requests = Vec::from_iter(writes.chain([(format!("GET {KEPT_KEY}"), kept)]));
    for (command, expected) in requests.iter().cycle() {
        let mut began = Instant::now();
        loop {
            std::thread::sleep(PROBE_PAUSE);
            if is_over.load(Ordering::Relaxed) || result.longest_pause > SERVICE_PAUSE_MAX {
                return Ok(result);
            }
            let is_answered = client.call(command, expected, SERVICE_PAUSE_MAX)?;
            result.longest_pause = result.longest_pause.max(began.elapsed());
            if is_answered == Some(true) {
                break;
            }
            result.failed_requests += 1;
            if host.is_store() && client.call("PING", "PONG", SERVICE_PAUSE_MAX)? != Some(true) {
                began = Instant::now();
            }
        }
    }
    Ok(result)
}
