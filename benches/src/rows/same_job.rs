//! C24: Switchboard beside a Redis that does the same job, with the same durability.
//!
//! Switchboard gets the loads of `switchboard bench`: `claim` and `enqueue`, and the visits and
//! logins of C23. Redis gets the [same work](redis_requests) with as many items in flight. Beside
//! three nodes, it is a [primary with two replicas](redis_group). Users have no keys in either system.
//! Redis does a little less: it stores no sender, and expires no message.
//!
//! Short trials find the number of connections with which Redis is fastest. Then the systems run in
//! turns, each time on new servers, and the report shows medians. A run in which Redis stalls is
//! repeated. Stalls of Switchboard stay in its medians.

mod redis_group;
mod redis_requests;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use self::redis_group::{RedisGroup, ReplicaStall};
use self::redis_requests::{StoreJob, measure_job};
use super::DEEP;
use super::end_to_end::ROUNDS;
use super::values_redis::RESP_SETTINGS;
use super::web_traffic::{SECONDS, WARM_UP_SECONDS, WEB_SERVERS, measure_web_load};
use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost, load};
use crate::measure::Throughput;
use crate::peers::PeerOutcome;
use crate::peers::redis::ALONE_AND_DURABLE;
use crate::run::BenchRun;
use crate::slow_disk::SlowDisk;

const TRIAL_MS: u64 = 1_200;
/// If Redis stalls in this many runs in a row, it gets no figure.
const STALLED_RUNS_MAX: u64 = 3;
const REPLICATED_AND_DURABLE: &str = "two replicas, synced";

/// One gateway can divide its batches as it likes.
const GATEWAY_CONNECTIONS: [usize; 3] = [2, 8, 32];
/// Web servers cannot share a connection. The last choice has a connection for each visitor.
const WEB_CONNECTIONS: [usize; 3] = [WEB_SERVERS, 4 * WEB_SERVERS, StoreJob::Visit.in_flight()];

/// A job, and the layouts that it runs on.
struct JobPlan {
    job: StoreJob,
    description: &'static str,
    layouts: &'static [NodeLayout],
    /// The target of three nodes, as a multiple of the rate of Redis.
    times_redis: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct NodeLayout {
    id: &'static str,
    description: &'static str,
    is_replicated: bool,
    has_slow_disk: bool,
}

const ONE: NodeLayout =
    NodeLayout { id: "one", description: "one node", is_replicated: false, has_slow_disk: false };
const THREE: NodeLayout =
    NodeLayout { id: "three", description: "three nodes", is_replicated: true, ..ONE };
const SLOW: NodeLayout =
    NodeLayout { id: "slow", description: "three nodes, slow disk", has_slow_disk: true, ..THREE };

#[rustfmt::skip]
const PLANS: [JobPlan; 4] = [
    JobPlan { job: StoreJob::Claim, description: "claims", layouts: &[ONE, THREE, SLOW], times_redis: 3.0 },
    JobPlan { job: StoreJob::Enqueue, description: "messages stored", layouts: &[ONE, THREE, SLOW], times_redis: 4.0 },
    JobPlan { job: StoreJob::Visit, description: "web visits", layouts: &[THREE, SLOW], times_redis: 1.3 },
    JobPlan { job: StoreJob::Login, description: "web logins", layouts: &[THREE, SLOW], times_redis: 1.3 },
];

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let slow_disk = SlowDisk::compile(run)?;
    let mut entries = Vec::new();
    let mut stalls = 0;
    for plan in &PLANS {
        for &layout in plan.layouts {
            let slow_disk = layout.has_slow_disk.then_some(&slow_disk);
            let mut comparison = JobComparison { run, plan, layout, slow_disk, stalls: 0 };
            entries.extend(comparison.measure()?);
            stalls += comparison.stalls;
        }
    }
    let description = "runs of Redis that stalled, and are in no median";
    entries.push(cost("C24.stalls", description, stalls as f64, ""));
    Ok(entries)
}

/// One job on one layout.
struct JobComparison<'a> {
    run: &'a BenchRun,
    plan: &'a JobPlan,
    layout: NodeLayout,
    slow_disk: Option<&'a SlowDisk>,
    stalls: u64,
}

/// The runs of one form of Redis.
struct RedisRuns {
    is_replicated: bool,
    connections: usize,
    runs: Vec<Throughput>,
}

impl JobComparison<'_> {
    fn measure(&mut self) -> Result<Vec<ReportEntry>> {
        let mut own = Vec::new();
        let mut equal = self.choose_connections(self.layout.is_replicated);
        // One load also shows what replication costs. Its Redis does less than Switchboard.
        let is_also_unequal = self.plan.job == StoreJob::Visit && self.layout == THREE;
        let mut unequal = is_also_unequal.then(|| self.choose_connections(false));
        for _ in 0..self.run.scaled(ROUNDS).max(1) {
            let figures = self.measure_switchboard()?;
            self.print_run("Switchboard", figures);
            own.push(figures);
            equal = self.add_redis_run(equal);
            unequal = unequal.map(|redis| self.add_redis_run(redis));
        }

        let id = format!("C24.{}.{}", self.plan.job.name(), self.layout.id);
        let entry = |id: &str| load(id, self.describe(), Throughput::median_of(&own));
        let mut first = add_redis(entry(&id), self.layout.is_replicated, equal);
        if self.layout.is_replicated {
            first = first.target_times_peer(self.plan.times_redis);
        }
        let second = unequal.map(|redis| add_redis(entry(&format!("{id}.alone")), false, redis));
        Ok([first].into_iter().chain(second).collect())
    }

    fn describe(&self) -> String {
        format!("{}, {}", self.plan.description, self.layout.description)
    }

    fn print_run(&self, system: &str, figures: Throughput) {
        self.run.print_progress(format_args!("C24: {}, {system}: {figures}", self.describe()));
    }

    fn measure_switchboard(&self) -> Result<Throughput> {
        let run = self.run;
        let variable = self.slow_disk.map(SlowDisk::variable);
        let settings = Vec::from_iter(variable.into_iter().chain(RESP_SETTINGS));
        let shards = StoreCluster::DEFAULT_SHARDS;
        let cluster = if self.layout.is_replicated {
            StoreCluster::start_with_settings::<3>(run, shards, &settings)?
        } else {
            StoreCluster::start_with_settings::<1>(run, shards, &settings)?
        };
        let addresses = cluster.resp_addresses()?;
        if self.slow_disk.is_some() {
            SlowDisk::ensure_used_by(addresses[0])?;
        }
        let job = self.plan.job;
        if job.is_of_web_servers() {
            return measure_web_load(run, job.name(), &addresses, &cluster.pids());
        }
        let mut arguments =
            DEEP.arguments(job.name(), WARM_UP_SECONDS, run.scaled_seconds(SECONDS));
        arguments.push(format!("--users={}", job.users()));
        let report = cluster.bench(&arguments)?;
        let refused = &report.0["refused"];
        let is_complete = refused.as_object().is_some_and(serde_json::Map::is_empty);
        ensure!(is_complete, "the store refused items: {refused}");
        Ok(report.throughput())
    }

    /// Finds the fastest form of Redis. The trials are not among its runs.
    fn choose_connections(&mut self, is_replicated: bool) -> Result<RedisRuns> {
        let is_of_web_servers = self.plan.job.is_of_web_servers();
        let choices = if is_of_web_servers { WEB_CONNECTIONS } else { GATEWAY_CONNECTIONS };
        let duration = Duration::from_millis(self.run.scaled(TRIAL_MS));
        let mut trials = Vec::new();
        for connections in choices {
            let form = RedisRuns { is_replicated, connections, runs: Vec::new() };
            trials.push((self.measure_redis(&form, duration)?.per_second, form));
        }
        let fastest = trials.into_iter().max_by(|(one, _), (other, _)| one.total_cmp(other));
        fastest.map(|(_, form)| form).context("Redis had no trial")
    }

    /// Runs Redis once more, unless it has failed.
    fn add_redis_run(&mut self, redis: Result<RedisRuns>) -> Result<RedisRuns> {
        let mut redis = redis?;
        let duration = Duration::from_secs(self.run.scaled_seconds(SECONDS));
        let figures = self.measure_redis(&redis, duration)?;
        redis.runs.push(figures);
        Ok(redis)
    }

    fn measure_redis(&mut self, form: &RedisRuns, duration: Duration) -> Result<Throughput> {
        let RedisRuns { is_replicated, connections, .. } = *form;
        let figures = repeat_stalled(&mut self.stalls, || {
            let group = RedisGroup::start(self.run, is_replicated, self.slow_disk)?;
            measure_job(&group, self.plan.job, connections, duration)
        })?;
        let setup = name_setup(is_replicated);
        self.print_run(&format!("Redis, {setup}, {connections} connections"), figures);
        Ok(figures)
    }
}

fn name_setup(is_replicated: bool) -> &'static str {
    if is_replicated { REPLICATED_AND_DURABLE } else { ALONE_AND_DURABLE }
}

fn add_redis(mut entry: ReportEntry, is_replicated: bool, redis: Result<RedisRuns>) -> ReportEntry {
    if let Ok(RedisRuns { connections, .. }) = &redis {
        entry = entry.limit(&format!("Redis was fastest with {connections} connections"));
    }
    let figures = redis.map(|redis| Throughput::median_of(&redis.runs));
    entry.peer_load(&PeerOutcome::of_redis(name_setup(is_replicated), figures))
}

/// Returns the first run that has no [`ReplicaStall`], and adds the others to `stalls`.
fn repeat_stalled<T>(stalls: &mut u64, mut measure: impl FnMut() -> Result<T>) -> Result<T> {
    for _ in 0..STALLED_RUNS_MAX {
        match measure() {
            Err(error) if error.is::<ReplicaStall>() => *stalls += 1,
            result => return result,
        }
    }
    Err(ReplicaStall).with_context(|| format!("stalled in {STALLED_RUNS_MAX} runs in a row"))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn a_stalled_run_is_repeated_and_gives_no_figure() {
        let mut stalls = 0;
        let mut runs = [Err(ReplicaStall.into()), Ok(7)].into_iter();
        assert_eq!(repeat_stalled(&mut stalls, || runs.next().unwrap()).unwrap(), 7);
        assert_eq!(stalls, 1);

        assert!(repeat_stalled::<()>(&mut stalls, || Err(ReplicaStall.into())).is_err());
        assert_eq!(stalls, 1 + STALLED_RUNS_MAX);
    }

    #[test]
    fn another_failure_is_not_repeated() {
        let mut stalls = 0;
        let error = repeat_stalled::<()>(&mut stalls, || Err(anyhow!("refused"))).unwrap_err();
        assert_eq!((error.to_string().as_str(), stalls), ("refused", 0));
    }

    #[test]
    fn each_form_of_redis_has_all_items_in_flight() {
        for (job, choices) in
            [(StoreJob::Claim, GATEWAY_CONNECTIONS), (StoreJob::Visit, WEB_CONNECTIONS)]
        {
            assert_eq!(choices.map(|connections| job.in_flight() % connections), [0; 3]);
        }
    }
}
