//! Runs in which the clocks of all nodes are wrong for a while. Odd seeds have three nodes, and even
//! ones a single node. Every third seed keeps a format that cannot correct the date.
//!
//! Half a minute after the clocks are right again, new lifetimes must be right. A value that has
//! expired must stay gone. An older value must keep its lifetime, unless the step looks like passed
//! time.

use std::sync::Arc;

use switchboard_engine::internal::planted::UNCORRECTED_DATE;
use switchboard_engine::{
    Expiry, GroupId,
    internal::{Command, FORMAT_OLDEST_SERVED, RaiseFormat, ValueKey, ValueOperation, WriteValue},
};
use switchboard_raft::limits::LEAP_FOLLOWED_MS_MAX;
use switchboard_raft::{Consistency, Group};

use super::{SimConfig, Simulation};
use crate::sim::faults::{FaultMix, FaultSchedule, SimFault};
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::process::NodeCrash;
use crate::sim::{format_repeat_command, seeds_from_env};

const SHARD: GroupId = 1;
pub(super) const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;
const ERRORS_MS: [u64; 3] = [60_000, 2 * HOUR_MS, YEAR_MS];
/// The time after which lifetimes must be right.
const SETTLE_MS: u64 = 30_000;
const TOLERANCE_MS: u64 = 1_000;

impl Simulation {
    fn run_clock_phases(&mut self, error_ms: i64, is_at_boot: bool) -> CheckResult {
        self.log_time_lead_ms = 2 * YEAR_MS;
        self.create_cluster()?;

        self.commit(SHARD, &Command::RaiseFormat(RaiseFormat { to: FORMAT_OLDEST_SERVED }))?;
        self.put(SHARD, "expired", Expiry::AfterMs(1))?;
        self.let_time_pass(2)?;
        let older_end_ms = self.time.true_unix_ms() + 24 * HOUR_MS;
        self.put(SHARD, "older", Expiry::AfterMs(24 * HOUR_MS))?;
        self.recover()?;

        self.trace_event(format_args!("all clocks step by {error_ms}, at boot: {is_at_boot}"));
        self.processes.iter().for_each(|process| process.clock.set_error_ms(error_ms));
        if is_at_boot {
            self.inject(SimFault::Blackout);
        }
        // The store follows a clock that is steady for 20 s, so it follows only the longer error.
        let wrong_ms = [2_000, 24_000][self.random.below(2) as usize];
        self.run_with_elections(wrong_ms, is_at_boot)?;
        self.put(SHARD, "any", Expiry::Never)?;
        self.processes.iter().for_each(|process| process.clock.set_error_ms(0));
        self.run_with_elections(SETTLE_MS, false)?;

        self.check_new_lifetimes()?;
        if self.find_rest_ms(SHARD, "expired")?.is_some() {
            return violation("lifetimes", "an expired value has returned".to_owned());
        }
        let may_pass = error_ms > 0 && error_ms.unsigned_abs() <= LEAP_FOLLOWED_MS_MAX;
        if !is_at_boot && !may_pass {
            self.check_end(SHARD, "older", older_end_ms)?;
        }
        self.recover()
    }

    /// Runs under the faults that change leaders, except in the last three seconds.
    fn run_with_elections(&mut self, length_ms: u64, has_crashes: bool) -> CheckResult {
        let seed = self.random.next();
        let nodes = self.node_count();
        let start_ms = self.now_ms();
        let mut faults = FaultSchedule::new(seed, nodes, start_ms, FaultMix::Even);
        while self.now_ms() + 3_000 < start_ms + length_ms {
            match faults.next_due(self.now_ms()) {
                Some(
                    fault @ (SimFault::TransferLeader { .. }
                    | SimFault::Checkpoint { .. }
                    | SimFault::HealNetwork),
                ) => self.inject(fault),
                Some(fault @ SimFault::Isolate { neighbour: None, .. }) => {
                    self.network.heal();
                    self.inject(fault);
                }
                Some(fault @ SimFault::Crash { .. }) if has_crashes => self.inject(fault),
                _ => {}
            }
            if self.random.one_in(2_000)
                && let Some(leader) =
                    self.leader_index(SHARD).and_then(|it| self.replica(it, SHARD))
            {
                drop(leader.propose(vec![put_command("any", Expiry::Never)]));
            }
            self.step(false)?;
        }
        self.network.heal();
        self.let_time_pass(start_ms + length_ms - self.now_ms())
    }

    fn check_new_lifetimes(&mut self) -> CheckResult {
        let end_ms = self.time.true_unix_ms() + HOUR_MS;
        for (key, expiry) in
            [("relative", Expiry::AfterMs(HOUR_MS)), ("absolute", Expiry::AtMs(end_ms))]
        {
            self.put(SHARD, key, expiry)?;
            self.check_end(SHARD, key, end_ms)?;
        }
        let date_ms = self.wait_for_leader(SHARD)?.date_now_ms();
        if date_ms.abs_diff(self.time.true_unix_ms()) > TOLERANCE_MS {
            return violation("lifetimes", format!("the date is {date_ms}"));
        }
        Ok(())
    }

    /// Checks that a value ends at the true time `end_ms`.
    pub(super) fn check_end(&mut self, group: GroupId, key: &str, end_ms: u64) -> CheckResult {
        let rest_ms = self.find_rest_ms(group, key)?;
        let expected_ms = end_ms - self.time.true_unix_ms();
        if rest_ms.is_some_and(|it| it.abs_diff(expected_ms) <= TOLERANCE_MS) {
            return Ok(());
        }
        violation("lifetimes", format!("`{key}` has {rest_ms:?} ms left, not {expected_ms}"))
    }

    fn find_rest_ms(&mut self, group: GroupId, key: &str) -> Result<Option<u64>, Violation> {
        let leader = self.wait_for_leader(group)?;
        let found = leader.shard().find_value(&value_key(key));
        Ok(found.and_then(|it| it.expires_at_log_time_ms()?.checked_sub(leader.log_time_now_ms())))
    }

    /// Waits for a leader that may answer reads.
    fn wait_for_leader(&mut self, group: GroupId) -> Result<Arc<Group>, Violation> {
        self.call_leader(group, |leader| async move {
            leader.barrier(Consistency::Linearizable).await.ok().map(|_| leader)
        })
    }

    pub(super) fn put(&mut self, group: GroupId, key: &str, expiry: Expiry) -> CheckResult {
        self.commit(group, &put_command(key, expiry))
    }

    pub(super) fn commit(&mut self, group: GroupId, command: &Command) -> CheckResult {
        self.call_leader(group, |leader| {
            let replies = leader.propose(vec![command.clone()]);
            async move { replies.ok()?.await.ok().map(drop) }
        })
    }

    /// Repeats a call until it succeeds.
    fn call_leader<T: Send + 'static, F: Future<Output = Option<T>> + Send + 'static>(
        &mut self,
        group: GroupId,
        call: impl Fn(Arc<Group>) -> F,
    ) -> Result<T, Violation> {
        let (sender, results) = std::sync::mpsc::channel();
        let mut result = None;
        let mut next_ms = 0;
        self.run_until("a leader answers", |it| {
            result = results.try_recv().ok();
            if result.is_none()
                && it.now_ms() >= next_ms
                && let Some(index) = it.leader_index(group)
                && let Some(leader) = it.replica(index, group)
            {
                let attempt = call(leader);
                let sender = sender.clone();
                it.processes[index]
                    .spawn(async move { drop(attempt.await.map(|it| sender.send(it))) });
                next_ms = it.now_ms() + 200;
            }
            result.is_some()
        })?;
        Ok(result.expect("it was awaited"))
    }

    pub(super) fn let_time_pass(&mut self, length_ms: u64) -> CheckResult {
        (0..length_ms).try_for_each(|_| self.step(false))
    }
}

fn value_key(key: &str) -> ValueKey {
    ValueKey::new(b"", b"", key.as_bytes()).expect("a short key")
}

fn put_command(key: &str, expiry: Expiry) -> Command {
    Command::WriteValue(WriteValue::new(value_key(key), ValueOperation::Put("v".into()), expiry))
}

fn config(seed: u64) -> SimConfig {
    SimConfig { seed, fault_ms: 0, fault_mix: FaultMix::Even }
}

/// `accident` is the error of the clocks, and whether the nodes start with it. By default, the seed
/// chooses both.
fn run_with_wrong_clocks(seed: u64, accident: Option<(i64, bool)>) -> CheckResult {
    let _guard = switchboard_raft::simulation::enter(seed);
    let mut it = Simulation::new(config(seed));
    it.processes.truncate(if seed.is_multiple_of(2) { 1 } else { 3 });
    let error_ms = ERRORS_MS[it.random.below(3) as usize].cast_signed();
    let chosen = (if it.random.one_in(2) { error_ms } else { -error_ms }, it.random.one_in(2));
    let (error_ms, is_at_boot) = accident.unwrap_or(chosen);
    let result = it.run_clock_phases(error_ms, is_at_boot);
    for process in &mut it.processes {
        process.crash(NodeCrash::Kill, u64::MAX);
    }
    result
}

const AHEAD_AT_BOOT: Option<(i64, bool)> = Some((2 * HOUR_MS.cast_signed(), true));

#[test]
fn lifetimes_are_right_after_all_clocks_were_wrong() {
    for seed in seeds_from_env() {
        if let Err(violation) = run_with_wrong_clocks(seed, None) {
            panic!("{violation}\n{}", format_repeat_command("lifetimes_are_right", config(seed)));
        }
    }
}

#[test]
fn a_boot_with_a_clock_that_is_ahead_harms_no_later_lifetime() {
    for seed in [2, 6] {
        run_with_wrong_clocks(seed, AHEAD_AT_BOOT).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
    }
}

#[test]
fn leaving_the_date_uncorrected_is_found() {
    let _guard = UNCORRECTED_DATE.plant();
    assert!(run_with_wrong_clocks(2, AHEAD_AT_BOOT).is_err_and(|it| it.invariant == "lifetimes"));
}
