//! Sets all clocks of a cluster wrong. That may end lifetimes early, so it happens to a cluster of one
//! or three nodes on loopback, beside the cluster with the traffic.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use serde_json::Value;
use switchboard_harness::{ErrorOutput, TestProcess};

use super::{ServerFaultInjector, choose};
use crate::results::Guarantee;
use crate::testbed::ServerRelease;

/// Names the common clock, and the directory that holds all data until the end of this fault.
const NAME: &str = "wrong-clocks";
const HOUR_S: i64 = 3_600;
/// Steps that must not change any lifetime: back, or ahead by more than a week.
const STEPS_S: [i64; 3] = [-HOUR_S, -9_600 * HOUR_S, 9_600 * HOUR_S];
/// The time within which a store follows its clocks.
const SETTLE_TIME: Duration = Duration::from_secs(30);
const TOLERANCE_MS: u64 = 2_000;
const LIFETIME_MS: u64 = 24 * 3_600_000;

/// The true Unix times before and after a write.
type WriteTimes = (u64, u64);

impl ServerFaultInjector<'_> {
    pub(super) fn set_all_clocks_wrong(&mut self) -> Result<String> {
        let (nodes, step_s) = (choose(&[1, 3], self.random), choose(&STEPS_S, self.random));
        let clocks = &self.servers.clocks;
        clocks.set_offset(NAME, 0)?;
        let mut stores = self.start_cluster_on_one_clock(nodes)?;
        let older = self.put_for_a_day(&stores[0], "older")?;

        clocks.set_offset(NAME, step_s)?;
        sleep(SETTLE_TIME);
        self.check_lifetime(&stores[0], "older", older, step_s)?;

        stores.iter_mut().try_for_each(TestProcess::kill)?;
        // With the step, this is a boot with a clock that is two hours ahead.
        clocks.set_offset(NAME, step_s + 2 * HOUR_S)?;
        stores.iter_mut().try_for_each(TestProcess::respawn)?;
        stores.iter_mut().try_for_each(|store| store.wait_ready().map(drop))?;
        self.put_for_a_day(&stores[0], "early")?;
        clocks.set_offset(NAME, 0)?;
        sleep(SETTLE_TIME);
        let newer = self.put_for_a_day(&stores[0], "newer")?;
        self.check_lifetime(&stores[0], "newer", newer, 0)?;

        stores.iter_mut().try_for_each(TestProcess::kill)?;
        std::fs::remove_dir_all(NAME)?;
        Ok(format!("the clocks of all {nodes} nodes step by {step_s:+} s, and by 2 h at a boot"))
    }

    fn start_cluster_on_one_clock(&self, nodes: u64) -> Result<Vec<TestProcess>> {
        let binary = self.servers.binary(ServerRelease::New);
        let start = |id| {
            let log = ErrorOutput::File(self.servers.logs.path(format!("{NAME}-{id}")));
            let variables = self.servers.clocks.variables_of(NAME);
            let binary = binary.clone().with_wrapper(["env"]).with_wrapper(variables);
            let binary = binary.with_variables([("SWITCHBOARD_SEGMENT_BYTES", "4194304")]);
            binary.with_errors(log).start_store(id, &Path::new(NAME).join(id.to_string()), &[])
        };
        let mut stores = (1..=nodes).map(start).collect::<Result<Vec<_>>>()?;
        binary.init_cluster(&mut stores, 1, &[])?;
        Ok(stores)
    }

    fn put_for_a_day(&self, store: &TestProcess, key: &str) -> Result<WriteTimes> {
        let before_ms = true_unix_ms()?;
        self.run_at(store, &format!("value put {key} x --ttl 1d"))?;
        Ok((before_ms, true_unix_ms()?))
    }

    /// A value must end a day after its write, by clocks that are `offset_s` ahead.
    fn check_lifetime(
        &self,
        store: &TestProcess,
        key: &str,
        (before_ms, after_ms): WriteTimes,
        offset_s: i64,
    ) -> Result<()> {
        let output = self.run_at(store, &format!("value list {key}"))?;
        let list: Value = serde_json::from_str(&output).context("invalid list of values")?;
        let end_ms = list[0]["expires_at_ms"].as_u64().unwrap_or(0);
        let written_ms = end_ms.saturating_sub_signed(offset_s * 1_000).saturating_sub(LIFETIME_MS);
        let is_right = (before_ms - TOLERANCE_MS..after_ms + TOLERANCE_MS).contains(&written_ms);
        self.journal.check(Guarantee::Values, is_right, || {
            format!("`{key}` was written at {before_ms}, and clocks are {offset_s:+} s: {output}")
        });
        Ok(())
    }
}

fn true_unix_ms() -> Result<u64> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?.as_millis().try_into()?)
}
