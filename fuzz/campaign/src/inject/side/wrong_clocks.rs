//! Sets all clocks of a cluster wrong: of one node, of three nodes, and of one of three cells. All
//! three run at once, because most of the time is spent waiting.

use std::thread::sleep;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use rand::rngs::StdRng;
use switchboard_api::v1::ValueWrite;

use super::{CELL_NAMES, SideContext, SideSystem, key_in};
use crate::inject::choose;
use crate::results::Guarantee;
use crate::testbed::SideCluster;

const CLUSTER_CLOCK: &str = "side-clusters";
const CELL_CLOCK: &str = "side-cell";
const HOUR_S: i64 = 3_600;
/// Steps that must not change any lifetime: back, or ahead by more than a week.
const STEPS_S: [i64; 3] = [-HOUR_S, -9_600 * HOUR_S, 9_600 * HOUR_S];
/// No difference between two cells may change a lifetime. An hour ahead is the hardest.
const CELL_ERRORS_S: [i64; 4] = [HOUR_S, HOUR_S, -HOUR_S, 9_600 * HOUR_S];
/// The time within which a store follows its clocks.
const SETTLE_TIME: Duration = Duration::from_secs(30);
const TOLERANCE_MS: u64 = 2_000;
const LIFETIME_MS: u64 = 24 * 3_600_000;

/// A value in shard 0, with the true Unix times before and after its write.
struct TimedValue {
    name: &'static str,
    before_ms: u64,
    after_ms: u64,
}

pub(crate) fn set_clocks_wrong(context: SideContext<'_>, random: &mut StdRng) -> Result<String> {
    let step_s = choose(&STEPS_S, random);
    let cell_error_s = choose(&CELL_ERRORS_S, random);
    let servers = context.servers;
    let clocks = &context.servers.clocks;
    clocks.set_offset(CLUSTER_CLOCK, 0)?;
    clocks.set_offset(CELL_CLOCK, cell_error_s)?;
    let create = |name, size| SideCluster::create(servers, name, size, Some(CLUSTER_CLOCK));
    let mut clusters = [create("one", 1)?, create("three", 3)?];
    let cells = CELL_NAMES.into_iter().zip([None, Some(CELL_CLOCK), None]);
    let cells = cells.map(|(name, clock)| SideCluster::create(servers, name, 1, clock));
    let mut cells = SideSystem::new(context, cells.collect::<Result<_>>()?)?;
    let put_in_all = |clusters: &[SideCluster], name| -> Result<Vec<_>> {
        clusters.iter().map(|cluster| TimedValue::put(context, cluster, name)).collect()
    };
    let check_all = |clusters: &[SideCluster], values: Vec<TimedValue>, offset_s| {
        clusters.iter().zip(values).try_for_each(|(at, value)| value.check(context, at, offset_s))
    };

    let older = put_in_all(&clusters, "older")?;
    let moved = TimedValue::put(context, &cells.clusters[0], "moved")?;
    clocks.set_offset(CLUSTER_CLOCK, step_s)?;
    cells.move_shard(0, 1)?;
    sleep(SETTLE_TIME);
    check_all(&clusters, older, step_s)?;
    moved.check(context, &cells.clusters[1], cell_error_s)?;
    let abroad = TimedValue::put(context, &cells.clusters[1], "abroad")?;

    clusters.iter_mut().try_for_each(SideCluster::kill)?;
    // With the step, this is a boot with a clock that is two hours ahead.
    clocks.set_offset(CLUSTER_CLOCK, step_s + 2 * HOUR_S)?;
    clusters.iter_mut().try_for_each(SideCluster::respawn)?;
    clusters.iter_mut().try_for_each(SideCluster::wait_ready)?;
    put_in_all(&clusters, "early")?;
    clocks.set_offset(CLUSTER_CLOCK, 0)?;
    cells.move_shard(0, 2)?;
    sleep(SETTLE_TIME);
    check_all(&clusters, put_in_all(&clusters, "newer")?, 0)?;
    [moved, abroad].iter().try_for_each(|value| value.check(context, &cells.clusters[2], 0))?;
    Ok(format!(
        "the clocks of one node and of three step by {step_s:+} s, and by 2 h at a boot; a shard \
         moves through a cell whose clock is off by {cell_error_s:+} s"
    ))
}

impl TimedValue {
    fn put(context: SideContext<'_>, cluster: &SideCluster, name: &'static str) -> Result<Self> {
        let before_ms = true_unix_ms()?;
        let write = ValueWrite::put(key_in(0, name), "x");
        context.write(cluster, &write.with_ttl(Duration::from_millis(LIFETIME_MS)))?;
        Ok(Self { name, before_ms, after_ms: true_unix_ms()? })
    }

    /// The value must end a day after its write, by clocks that are `offset_s` ahead.
    fn check(&self, context: SideContext<'_>, cluster: &SideCluster, offset_s: i64) -> Result<()> {
        let Self { name, before_ms, after_ms } = *self;
        let end_ms = context.read(cluster, &key_in(0, name))?.map_or(0, |it| it.expires_at_ms);
        let written_ms = end_ms.saturating_sub_signed(offset_s * 1_000).saturating_sub(LIFETIME_MS);
        let is_right = (before_ms - TOLERANCE_MS..after_ms + TOLERANCE_MS).contains(&written_ms);
        context.journal.check(Guarantee::Values, is_right, || {
            format!(
                "`{name}` was written for a day at {before_ms}. It ends at {end_ms} in cluster \
                 `{}`, whose clocks are off by {offset_s:+} s",
                cluster.name
            )
        });
        Ok(())
    }
}

fn true_unix_ms() -> Result<u64> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?.as_millis().try_into()?)
}
