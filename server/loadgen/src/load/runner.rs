//! Runs workers on every connection, shows their progress, and collects the results.

use std::{
    future::Future,
    sync::Arc,
    time::{Duration, Instant},
};

use clap::Args;
use tokio::task::JoinSet;

use super::{
    schedule::{CallSchedule, ScheduledCall},
    totals::{CallTotals, LoadCallResult, MeasuredWindow, SharedCallTotals},
};
use crate::{
    limits::LOAD_IN_FLIGHT_MAX,
    options::{number, seconds},
    progress::Progress,
    usage::processes::{self, ProcessUsage, UsageDelta},
};

/// Minimum length of the measured window.
const MEASURED_MIN: Duration = Duration::from_millis(100);
/// How long calls may take after the end of the run.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause of a worker after a call in which no item was done. Without the pause, a worker would
/// repeat refused calls in a busy loop.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_millis(5);
/// Maximum number of `SharedCallTotals` in a run. Using several reduces lock contention between
/// workers.
const TOTALS_MAX: usize = 8;
/// Interval between updates.
pub(crate) const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between progress lines when standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// A connection over which a benchmark makes its calls.
pub(crate) trait LoadTarget: Send + Sync + 'static {
    /// Makes one call. `number` counts from 0 and is unique within the run.
    fn call(&self, number: u64) -> impl Future<Output = LoadCallResult> + Send;
}

/// Length and shape of a run.
#[derive(Debug, Clone, Args)]
pub struct LoadPlan {
    /// How long to measure, in seconds or with a unit
    #[arg(
        long = "seconds",
        value_name = "TIME",
        default_value = "10",
        value_parser = parse_measured_time
    )]
    pub measured: Duration,
    /// How long to run before measuring, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "2", value_parser = seconds)]
    pub warmup: Duration,
    /// Offer this many items per second, however slow the answers are; latency is measured from the
    /// time at which a call was due. Without this option, each call waits for the answer to the
    /// previous call
    #[arg(long = "rate", value_name = "N", value_parser = number(0.1, 1e9))]
    pub items_per_second: Option<f64>,
    /// Calls in flight on each connection
    #[arg(long, value_name = "N", default_value_t = 16)]
    #[arg(value_parser = number(1, LOAD_IN_FLIGHT_MAX))]
    pub in_flight: usize,
    /// Server processes whose CPU time and memory are reported [default: the servers of the cluster
    /// that run on this machine]
    #[arg(long = "pid", value_name = "P[,P]", value_delimiter = ',')]
    pub server_pids: Vec<u32>,
    /// Show no progress
    #[arg(long, short)]
    pub quiet: bool,
}

fn parse_measured_time(text: &str) -> Result<Duration, String> {
    seconds(text).map(|time| time.max(MEASURED_MIN))
}

/// The result of a run.
#[derive(Debug)]
pub(crate) struct LoadResult {
    pub(crate) totals: CallTotals,
    /// The time in which the items were done.
    pub(crate) measured: Duration,
    /// Calls that were due and never started.
    pub(crate) calls_missed: u64,
    /// Calls that were not answered within [`DRAIN_TIMEOUT`] after the end.
    pub(crate) calls_unanswered: usize,
    /// CPU and memory usage of the server processes during the measured window.
    pub(crate) servers: Vec<UsageDelta>,
    /// CPU time of this process during the measured window.
    pub(crate) own_cpu_seconds: f64,
}

/// Runs `plan.in_flight` workers on each connection. Each call has `batch` items.
pub(crate) async fn run_load<T: LoadTarget>(
    connections: Vec<Arc<T>>,
    batch: usize,
    plan: &LoadPlan,
) -> LoadResult {
    let start = Instant::now();
    let measured_from = start + plan.warmup;
    let window = MeasuredWindow { start: measured_from, end: measured_from + plan.measured };
    let schedule = match plan.items_per_second {
        Some(rate) => {
            let interval = Duration::from_secs_f64(batch as f64 / rate);
            CallSchedule::open_loop(start, window.end, interval)
        }
        None => CallSchedule::closed_loop(start, window.end),
    };
    // Several connections share totals, because each histogram needs much memory.
    let totals: Vec<Arc<SharedCallTotals>> = (0..connections.len().clamp(1, TOTALS_MAX))
        .map(|_| Arc::new(SharedCallTotals::new(window)))
        .collect();
    let mut workers = JoinSet::new();
    for (connection, totals) in connections.into_iter().zip(totals.iter().cycle()) {
        for _ in 0..plan.in_flight {
            workers.spawn(make_calls(connection.clone(), schedule.clone(), totals.clone()));
        }
    }
    let observer = tokio::spawn(observe(totals.clone(), schedule.clone(), window, plan.clone()));
    let drained = tokio::time::timeout_at((window.end + DRAIN_TIMEOUT).into(), async {
        while workers.join_next().await.is_some() {}
    });
    // In an open loop, workers wait for calls until the schedule is closed.
    let close_schedule = async {
        tokio::time::sleep_until(window.end.into()).await;
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while schedule.has_calls_left() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let missed = schedule.count_overdue();
        schedule.close();
        missed
    };
    let (calls_missed, _) = tokio::join!(close_schedule, drained);
    let calls_unanswered = workers.len();
    workers.abort_all();
    let (servers, own_cpu_seconds) = observer.await.unwrap_or_default();
    let mut totals = sum_totals(&totals);
    let mut measured = plan.measured;
    // A server that answers only after the window is slow, but it has a rate.
    if totals.items == 0 && totals.late_items > 0 {
        totals.items = totals.late_items;
        measured = window.start.elapsed();
    }
    LoadResult { totals, measured, calls_missed, calls_unanswered, servers, own_cpu_seconds }
}

async fn make_calls<T: LoadTarget>(
    connection: Arc<T>,
    schedule: CallSchedule,
    totals: Arc<SharedCallTotals>,
) {
    while let Some(ScheduledCall { number, due }) = schedule.next().await {
        let result = connection.call(number).await;
        let did_nothing = result.items_done == 0;
        totals.record(due, result);
        if did_nothing {
            tokio::time::sleep(PAUSE_AFTER_REFUSAL).await;
        }
    }
}

/// Shows progress, and samples CPU and memory usage at both ends of the measured window.
async fn observe(
    totals: Vec<Arc<SharedCallTotals>>,
    schedule: CallSchedule,
    window: MeasuredWindow,
    plan: LoadPlan,
) -> (Vec<UsageDelta>, f64) {
    let mut progress = LoadProgress::new(plan.warmup + plan.measured, plan.quiet);
    let read_usage = || -> (Vec<ProcessUsage>, Duration) {
        let own = processes::usage(std::process::id());
        (processes::usages(&plan.server_pids), own.map_or(Duration::ZERO, |own| own.cpu))
    };
    tokio::time::sleep_until(window.start.into()).await;
    let (servers_before, own_cpu_before) = read_usage();
    while Instant::now() < window.end {
        let next = (Instant::now() + UPDATE_INTERVAL).min(window.end);
        tokio::time::sleep_until(next.into()).await;
        if !progress.is_hidden() {
            progress.update(&sum_totals(&totals), schedule.count_overdue());
        }
    }
    let (servers_after, own_cpu_after) = read_usage();
    progress.clear();
    let own_cpu = own_cpu_after.saturating_sub(own_cpu_before);
    (processes::deltas(&servers_before, &servers_after), own_cpu.as_secs_f64())
}

fn sum_totals(totals: &[Arc<SharedCallTotals>]) -> CallTotals {
    let mut sum = CallTotals::new();
    for totals in totals {
        sum.add(&totals.copy());
    }
    sum
}

/// Shows the rate since the last update, and totals.
#[derive(Debug)]
pub(crate) struct LoadProgress {
    progress: Progress,
    started: Instant,
    /// The instant of the last update, and the items done by then.
    last_update: (Instant, u64),
}

impl LoadProgress {
    pub(crate) fn new(run_length: Duration, quiet: bool) -> LoadProgress {
        let seconds = run_length.as_secs().max(1);
        let template = "{elapsed_precise} {bar:24} {msg}";
        let progress = Progress::new(quiet, seconds, template, LINE_INTERVAL);
        let now = Instant::now();
        LoadProgress { progress, started: now, last_update: (now, 0) }
    }

    pub(crate) fn is_hidden(&self) -> bool {
        self.progress.is_hidden()
    }

    pub(crate) fn update(&mut self, totals: &CallTotals, calls_overdue: u64) {
        let now = Instant::now();
        let (last, items_before) =
            std::mem::replace(&mut self.last_update, (now, totals.items_since_start));
        let seconds = (now - last).as_secs_f64().max(1e-3);
        let rate = totals.items_since_start.saturating_sub(items_before) as f64 / seconds;
        let elapsed = self.started.elapsed();
        let prefix = format_args!("{:3.0} s: ", elapsed.as_secs_f64());
        self.progress.update(
            elapsed.as_secs(),
            prefix,
            format_progress(rate, totals, calls_overdue),
        );
    }

    pub(crate) fn clear(&self) {
        self.progress.clear();
    }
}

fn format_progress(rate: f64, totals: &CallTotals, calls_overdue: u64) -> String {
    let at = |quantile: f64| totals.latency_us.value_at_quantile(quantile) as f64 / 1e3;
    let mut message = format!("{rate:.0}/s");
    if totals.calls > 0 {
        message += &format!(", p50 {:.2} ms, p99 {:.2} ms", at(0.5), at(0.99));
    } else {
        message += ", warming up";
    }
    if calls_overdue > 0 {
        message += &format!(", {calls_overdue} calls overdue");
    }
    let refused: u64 = totals.refused.values().sum();
    if refused > 0 {
        message += &format!(", {refused} refused");
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEASURED: Duration = Duration::from_millis(100);

    /// Answers at once, except for the first call, which outlasts the run.
    struct OneSlowCall;

    impl LoadTarget for OneSlowCall {
        async fn call(&self, number: u64) -> LoadCallResult {
            if number == 0 {
                tokio::time::sleep(2 * MEASURED).await;
            }
            LoadCallResult { items_done: 1, ..LoadCallResult::default() }
        }
    }

    fn test_plan(items_per_second: Option<f64>) -> LoadPlan {
        LoadPlan {
            warmup: Duration::ZERO,
            measured: MEASURED,
            in_flight: 1,
            items_per_second,
            server_pids: vec![std::process::id()],
            quiet: true,
        }
    }

    #[tokio::test]
    async fn in_an_open_loop_a_slow_answer_delays_all_calls_due_meanwhile() {
        let result = run_load(vec![Arc::new(OneSlowCall)], 1, &test_plan(Some(1000.0))).await;
        assert_eq!((result.calls_missed, result.calls_unanswered), (0, 0));
        assert_eq!(result.totals.latency_us.len(), 100);
        assert!(result.totals.latency_us.min() >= 100_000);
        assert_eq!(result.servers.len(), 1);
    }

    #[tokio::test]
    async fn in_a_closed_loop_a_slow_answer_delays_one_call() {
        let result = run_load(vec![Arc::new(OneSlowCall)], 1, &test_plan(None)).await;
        assert_eq!(result.calls_unanswered, 0);
        assert_eq!(result.totals.latency_us.len(), 1);
        assert!(result.totals.latency_us.max() >= 200_000);
    }

    #[tokio::test]
    async fn a_run_without_an_answer_in_its_window_lasts_until_the_late_answers() {
        let result = run_load(vec![Arc::new(OneSlowCall)], 1, &test_plan(None)).await;
        assert_eq!(result.totals.items, 1);
        assert!(result.measured >= 2 * MEASURED);
    }

    #[test]
    fn overdue_calls_and_refusals_are_shown() {
        let mut totals = CallTotals::new();
        assert_eq!(format_progress(0.0, &totals, 0), "0/s, warming up");
        totals.calls = 1;
        totals.latency_us.saturating_record(1500);
        totals.refused.insert("OVERLOADED", 7);
        let line = format_progress(100_000.4, &totals, 3);
        assert_eq!(line, "100000/s, p50 1.50 ms, p99 1.50 ms, 3 calls overdue, 7 refused");
    }
}
