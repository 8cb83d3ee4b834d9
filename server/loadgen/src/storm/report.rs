//! The report of a storm, in JSON and human-readable form.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde::Serialize;

use super::bystanders::TimedCall;
use crate::checker::{ExpectedMessage, MessageChecker, MessageFault, body_hash};
use crate::{ReportRows, RunReport};

/// Width of the time buckets (steps) in which reconnects are counted.
pub(super) const RECONNECT_STEP_MS: u64 = 100;
/// Width of the time buckets (steps) for the bystanders' p99 latency.
pub(super) const BYSTANDER_STEP_MS: u64 = 500;

/// The report. Field names are JSON keys.
#[derive(Debug, Serialize)]
pub struct StormReport {
    /// Devices of the crowd.
    pub devices: usize,
    /// Gateways that were killed. The same number of other gateways took over.
    pub gateways: usize,
    /// Worker processes that ran the simulated devices.
    pub worker_processes: usize,
    /// Logins per second of the whole crowd before the storm.
    pub logins_per_s: f64,
    /// How long bystanders were measured before the kill.
    pub calm_seconds: f64,
    /// For each device, the time from the kill until it had reconnected.
    pub back_ms: TimeSummary,
    /// Devices that reconnected.
    pub back: usize,
    /// Devices that did not reconnect in time.
    pub missing: usize,
    /// The width of each time bucket in `back_by_step`.
    pub step_ms: u64,
    /// Reconnects in each step after the kill.
    pub back_by_step: Vec<u64>,
    /// Failed attempts to reconnect, by reason.
    pub refusals: BTreeMap<String, u64>,
    /// Look-ups by bystanders.
    pub lookups: LatencyComparison,
    /// Messages between bystanders.
    pub messages: LatencyComparison,
    /// The width of each time bucket in `others_by_step`.
    pub others_step_ms: u64,
    /// Latencies of bystanders in each step. Steps are relative to the kill.
    pub others_by_step: Vec<LatencyStep>,
    /// Samples of the crowd's sessions, taken while the crowd reconnected.
    pub ghosts_by_time: Vec<StaleSessionSample>,
    /// Time from the kill until look-ups stopped returning sessions on killed gateways.
    pub ghosts_gone_ms: Option<u64>,
    /// Sessions still on killed gateways, according to the final look-up of the whole crowd.
    pub ghosts: usize,
    /// Devices with a session on a surviving gateway, according to the final look-up.
    pub found: usize,
    /// Accepted messages to the crowd, before and after the kill.
    pub sent: usize,
    /// Accepted messages to the crowd that did not arrive.
    pub lost: usize,
    /// Repeated deliveries that the device library dropped.
    pub repeats_dropped: u64,
    /// Repeated deliveries that reached the application.
    pub shown_twice: usize,
}

/// Quantiles of a set of durations, in milliseconds.
#[derive(Debug, Clone, Default, Serialize)]
pub struct TimeSummary {
    /// The number of samples.
    pub count: usize,
    /// The number of failed calls. Their durations are included in the quantiles.
    pub failed: usize,
    /// The median.
    pub p50: f64,
    /// The 90th percentile.
    pub p90: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The longest.
    pub max: f64,
}

/// The bystanders' latency before the kill, compared with their latency between the kill and the
/// last reconnect.
#[derive(Debug, Serialize)]
pub struct LatencyComparison {
    /// Before the kill.
    pub calm_ms: TimeSummary,
    /// From the kill on.
    pub storm_ms: TimeSummary,
    /// The p99 during the storm divided by the p99 before it.
    pub p99_ratio: Option<f64>,
}

/// The bystanders' latency in one time bucket (step).
#[derive(Debug, Serialize)]
pub struct LatencyStep {
    /// The start of the step, relative to the kill.
    pub at_ms: i64,
    /// The p99 of look-ups.
    pub lookup_p99_ms: Option<f64>,
    /// The p99 of messages.
    pub message_p99_ms: Option<f64>,
}

/// The result of looking up a sample of the crowd's devices.
#[derive(Debug, Serialize)]
pub struct StaleSessionSample {
    /// The time at which the look-up was made, relative to the kill.
    pub at_ms: u64,
    /// Devices looked up.
    pub asked: usize,
    /// Sessions on killed gateways.
    pub ghosts: usize,
    /// Devices with a session on a surviving gateway.
    pub live: usize,
}

impl TimeSummary {
    fn new(mut times_ms: Vec<f64>, failed: usize) -> TimeSummary {
        times_ms.sort_by(f64::total_cmp);
        let at = |quantile: f64| crate::quantile(&times_ms, quantile);
        let p50 = at(0.5);
        let p90 = at(0.9);
        let p99 = at(0.99);
        let max = at(1.0);
        TimeSummary { count: times_ms.len(), failed, p50, p90, p99, max }
    }

    /// Summarizes the latencies of `calls`. Failed calls count with their time to failure: leaving
    /// them out would make a failing server look fast.
    fn of_calls<'a>(calls: impl Iterator<Item = &'a TimedCall>) -> TimeSummary {
        let mut times_ms = Vec::new();
        let mut failed = 0;
        for call in calls {
            times_ms.push(call.latency_us as f64 / 1e3);
            failed += usize::from(!call.has_succeeded);
        }
        TimeSummary::new(times_ms, failed)
    }
}

impl std::fmt::Display for TimeSummary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let TimeSummary { count, failed, p50, p90, p99, max } = self;
        write!(f, "p50 {p50:.2}  p90 {p90:.2}  p99 {p99:.2}  max {max:.2}  ({count}")?;
        if *failed > 0 {
            write!(f, ", {failed} failed")?;
        }
        f.write_str(")")
    }
}

impl LatencyComparison {
    pub(super) fn new(
        calls: &[TimedCall],
        killed: Instant,
        all_reconnected: Instant,
    ) -> LatencyComparison {
        let calm_ms = TimeSummary::of_calls(calls.iter().filter(|call| call.due < killed));
        let is_in_storm = |call: &&TimedCall| (killed..all_reconnected).contains(&call.due);
        let storm_ms = TimeSummary::of_calls(calls.iter().filter(is_in_storm));
        let p99_ratio = (calm_ms.p99 > 0.0).then(|| storm_ms.p99 / calm_ms.p99);
        LatencyComparison { calm_ms, storm_ms, p99_ratio }
    }
}

/// The p99 of look-ups and messages in each step.
pub(super) fn compute_latency_steps(
    lookups: &[TimedCall],
    messages: &[TimedCall],
    killed: Instant,
) -> Vec<LatencyStep> {
    let by_step = |calls: &[TimedCall]| {
        let mut steps: BTreeMap<i64, Vec<f64>> = BTreeMap::new();
        for TimedCall { due, latency_us, .. } in calls {
            let due_ms = match due.checked_duration_since(killed) {
                Some(after) => after.as_millis() as i64,
                None => -(killed.duration_since(*due).as_millis() as i64) - 1,
            };
            let step = due_ms.div_euclid(BYSTANDER_STEP_MS as i64);
            steps.entry(step).or_default().push(*latency_us as f64 / 1e3);
        }
        steps
    };
    let mut lookups = by_step(lookups);
    let mut messages = by_step(messages);
    let steps: BTreeSet<i64> = lookups.keys().chain(messages.keys()).copied().collect();
    let p99 = |times: &mut BTreeMap<i64, Vec<f64>>, step| {
        times.remove(&step).map(|times_ms| TimeSummary::new(times_ms, 0).p99)
    };
    steps
        .into_iter()
        .map(|step| LatencyStep {
            at_ms: step * BYSTANDER_STEP_MS as i64,
            lookup_p99_ms: p99(&mut lookups, step),
            message_p99_ms: p99(&mut messages, step),
        })
        .collect()
}

/// Counts the reconnects in each step after the kill, and summarizes how long they took.
pub(super) fn summarize_reconnects(
    reconnected_unix_ms: &[u64],
    killed_unix_ms: u64,
) -> (Vec<u64>, TimeSummary) {
    let times_ms: Vec<u64> =
        reconnected_unix_ms.iter().map(|at| at.saturating_sub(killed_unix_ms)).collect();
    let steps = times_ms.iter().max().map_or(0, |last| last / RECONNECT_STEP_MS + 1);
    let mut by_step = vec![0; usize::try_from(steps).unwrap_or(0)];
    for ms in &times_ms {
        if let Some(reconnects) = by_step.get_mut((ms / RECONNECT_STEP_MS) as usize) {
            *reconnects += 1;
        }
    }
    let times_ms = times_ms.into_iter().map(|ms| ms as f64).collect();
    (by_step, TimeSummary::new(times_ms, 0))
}

/// Counts accepted messages that did not arrive, and repeated deliveries.
pub(super) fn count_lost_and_repeated(accepted: &[u64], received: &[u64]) -> (usize, usize) {
    // Workers report only the numbers of messages, so all count as empty ones between two users.
    let body_hash = body_hash(&[]);
    let expected = ExpectedMessage { from: 0, to: 1, body_hash, is_marked_as_read: false };
    let id = |number: &u64| u128::from(*number).to_be_bytes();
    let mut checker = MessageChecker::default();
    for id in accepted.iter().map(id) {
        let message = checker.submit(expected, id, 0);
        checker.on_accepted(message, 0);
    }
    for id in received.iter().map(id) {
        // A message may arrive although its sender has got no answer.
        if checker.index_of(&id).is_none() {
            checker.submit(expected, id, 0);
        }
        checker.on_delivered(expected.to, &id, Some(expected.from), &[], 0);
    }
    let faults = BTreeMap::from_iter(checker.finish());
    let count = |fault| faults.get(&fault).map_or(0, |found| found.count as usize);
    (count(MessageFault::Lost), count(MessageFault::DeliveredTwice))
}

impl StormReport {
    fn reconnects_per_second_max(&self) -> u64 {
        let steps = (1_000 / RECONNECT_STEP_MS) as usize;
        let seconds = self.back_by_step.windows(steps.min(self.back_by_step.len()).max(1));
        seconds.map(|second| second.iter().sum()).max().unwrap_or(0)
    }
}

impl RunReport for StormReport {
    fn faults(&self) -> Option<String> {
        crate::join_faults([
            (self.missing, "devices did not reconnect"),
            (self.ghosts, "look-ups returned a session on a killed gateway"),
            (self.lost, "accepted messages were lost"),
            (self.shown_twice, "messages were delivered twice"),
            (self.devices.saturating_sub(self.found), "devices were not found by look-ups"),
        ])
    }

    fn rows(&self) -> ReportRows {
        let mut rows = Vec::new();
        let mut row = |label: &str, value: String| rows.push((label.to_owned(), value));
        let devices = self.devices;
        let gateways = self.gateways;
        row("affected devices", format!("{devices}, on {gateways} killed gateways"));
        row("logins per second before the kill", format!("{:.0}", self.logins_per_s));
        row("reconnected after, ms", self.back_ms.to_string());
        row("most reconnects in a second", self.reconnects_per_second_max().to_string());
        for (calls, latency) in [("look-ups", &self.lookups), ("messages", &self.messages)] {
            row(&format!("{calls} of unaffected devices before, ms"), latency.calm_ms.to_string());
            row(&format!("{calls} of unaffected devices during, ms"), latency.storm_ms.to_string());
        }
        let gone = self.ghosts_gone_ms.map_or("never".to_owned(), |ms| format!("after {ms} ms"));
        row("killed gateways gone from look-ups", gone);
        row("sessions on killed gateways", self.ghosts.to_string());
        row("messages to affected devices", format!("{} accepted, {} lost", self.sent, self.lost));
        for (reason, attempts) in &self.refusals {
            row(&format!("failed attempts: {reason}"), attempts.to_string());
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn reconnects_are_counted_from_the_kill() {
        let (by_step, times) = summarize_reconnects(&[1_050, 1_060, 1_350], 1_000);
        assert_eq!(by_step, [2, 0, 0, 1]);
        assert_eq!((times.count, times.p50, times.max), (3, 60.0, 350.0));
        assert!(summarize_reconnects(&[], 1_000).0.is_empty());
    }

    #[test]
    fn an_accepted_message_that_did_not_arrive_is_lost() {
        assert_eq!(count_lost_and_repeated(&[1, 2, 3], &[1, 3, 3, 9]), (1, 1));
    }

    #[test]
    fn calls_before_and_after_the_kill_are_compared() {
        let killed = Instant::now() + Duration::from_secs(10);
        let call = |seconds: u64, latency_us| TimedCall {
            due: killed + Duration::from_secs(5) - Duration::from_secs(seconds),
            latency_us,
            has_succeeded: true,
        };
        let calls = [call(7, 1_000), call(6, 1_000), call(4, 3_000), call(0, 90_000)];
        let all_reconnected = killed + Duration::from_secs(4);
        let comparison = LatencyComparison::new(&calls, killed, all_reconnected);
        assert_eq!((comparison.calm_ms.count, comparison.storm_ms.count), (2, 1));
        assert_eq!(comparison.p99_ratio, Some(3.0));
        let steps = compute_latency_steps(&calls, &[], killed);
        let starts: Vec<i64> = steps.iter().map(|step| step.at_ms).collect();
        assert_eq!(starts, [-2_500, -1_500, 1_000, 5_000]);
    }
}
