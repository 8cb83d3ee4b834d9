//! Starts the worker processes that run the crowd, and adds up their reports.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::crowd_worker::{CrowdOptions, CrowdReport, CrowdResults};
use crate::limits::STORM_DEVICES_PER_WORKER_MAX;
use crate::worker::WorkerProcess;
use crate::{LoadError, LoginTokens};

/// How long the crowd may take to connect before the storm.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval at which the status of the crowd is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long workers may take to acknowledge that the kill is about to happen.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a worker may take for its last report.
const RESULTS_TIMEOUT: Duration = Duration::from_secs(30);

/// The worker processes that run the devices.
#[derive(Debug)]
pub(super) struct Crowd {
    workers: Vec<WorkerProcess<CrowdReport>>,
}

/// Sums over all workers.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CrowdStatus {
    /// Devices that are connected.
    pub(super) online: usize,
    /// Devices that have connected again since the kill.
    pub(super) reconnected: usize,
    /// Messages received.
    pub(super) received: usize,
    /// Workers that have confirmed that they expect the kill.
    workers_prepared: usize,
}

impl Crowd {
    /// Starts the workers and divides the devices of `options` among them.
    pub(super) fn start(
        options: &CrowdOptions,
        tokens: &LoginTokens,
        worker_arguments: impl Fn(&CrowdOptions) -> Vec<String>,
    ) -> Result<Crowd, LoadError> {
        let workers = options.devices.div_ceil(STORM_DEVICES_PER_WORKER_MAX);
        let devices_each = options.devices.div_ceil(workers);
        let start = |first_device| {
            let devices = devices_each.min(options.devices - first_device);
            let share = CrowdOptions { first_device, devices, ..options.clone() };
            WorkerProcess::start(&worker_arguments(&share), tokens.shared_token())
        };
        let workers = (0..options.devices).step_by(devices_each).map(start);
        Ok(Crowd { workers: workers.collect::<Result<_, _>>()? })
    }

    /// The number of worker processes.
    pub(super) fn workers(&self) -> usize {
        self.workers.len()
    }

    fn status(&self) -> CrowdStatus {
        self.workers.iter().fold(CrowdStatus::default(), |sum, worker| {
            let report = worker.latest();
            CrowdStatus {
                online: sum.online + report.online,
                reconnected: sum.reconnected + report.reconnected,
                received: sum.received + report.received,
                workers_prepared: sum.workers_prepared + usize::from(report.is_prepared),
            }
        })
    }

    /// Polls the crowd's status until `condition` holds, calling `on_poll` after each unsuccessful
    /// poll. Returns false on timeout.
    pub(super) async fn wait_until(
        &self,
        timeout: Duration,
        condition: impl Fn(CrowdStatus) -> bool,
        mut on_poll: impl FnMut(CrowdStatus),
    ) -> Result<bool, LoadError> {
        let started = Instant::now();
        loop {
            let status = self.status();
            if condition(status) {
                return Ok(true);
            }
            if self.workers.iter().any(WorkerProcess::has_exited) {
                return Err(LoadError::WorkerExited);
            }
            if started.elapsed() > timeout {
                return Ok(false);
            }
            on_poll(status);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all devices are connected.
    pub(super) async fn wait_until_connected(
        &self,
        devices: usize,
        on_poll: impl FnMut(CrowdStatus),
    ) -> Result<(), LoadError> {
        let all_online = |status: CrowdStatus| status.online >= devices;
        if self.wait_until(LOGIN_TIMEOUT, all_online, on_poll).await? {
            return Ok(());
        }
        let connected = self.status().online;
        Err(LoadError::DevicesMissing { connected, devices, last_error: String::new() })
    }

    /// Announces the kill to all workers, and waits until all of them have confirmed it. Workers
    /// count reconnects only after the announcement.
    pub(super) async fn announce_kill(&mut self, unix_ms: u64) -> Result<(), LoadError> {
        for worker in &mut self.workers {
            worker.send(&unix_ms.to_string())?;
        }
        let workers = self.workers();
        let all_prepared = |status: CrowdStatus| status.workers_prepared == workers;
        if self.wait_until(ANNOUNCEMENT_TIMEOUT, all_prepared, |_| {}).await? {
            Ok(())
        } else {
            Err(LoadError::WorkerUnresponsive)
        }
    }

    /// Ends all workers and merges their results.
    pub(super) async fn finish(mut self) -> Result<CrowdResults, LoadError> {
        // All workers write their results at the same time.
        self.workers.iter_mut().for_each(WorkerProcess::finish);
        let mut merged = CrowdResults::default();
        for worker in &mut self.workers {
            let results = timeout(RESULTS_TIMEOUT, wait_for_results(worker)).await;
            let results = results.map_err(|_| LoadError::WorkerUnresponsive)??;
            merged.reconnected_unix_ms.extend(results.reconnected_unix_ms);
            merged.received.extend(results.received);
            merged.repeats_dropped += results.repeats_dropped;
            for (reason, attempts) in results.refusals {
                *merged.refusals.entry(reason).or_default() += attempts;
            }
        }
        Ok(merged)
    }
}

/// Waits for the last report of a worker, which has the results.
async fn wait_for_results(
    worker: &mut WorkerProcess<CrowdReport>,
) -> Result<CrowdResults, LoadError> {
    loop {
        if let Some(results) = worker.next().await?.results.clone() {
            return Ok(results);
        }
    }
}
