//! Notices when more shards would let the cluster use more cores.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use switchboard_node::Replicas;
use switchboard_service::event_loops;
use tokio::time::{Instant, sleep};

use super::status::NodeStatuses;
use crate::limits::{LOAD_SAMPLE_INTERVAL, LOAD_SAMPLES, LOOP_BUSY_SHARE};

/// Raises and clears the alarm `split`. Does not return.
pub(crate) async fn watch_shard_load(replicas: Arc<Replicas>, statuses: Arc<NodeStatuses>) {
    let mut samples: VecDeque<(Instant, Vec<Duration>)> = VecDeque::new();
    loop {
        let now = Instant::now();
        let times = event_loops::cpu_times().await;
        let mut advice = None;
        if samples.len() == LOAD_SAMPLES
            && let Some((sampled_at, before)) = samples.pop_front()
        {
            let mut busy_shares = Vec::new();
            for (after, before) in times.iter().zip(before) {
                busy_shares.push(after.saturating_sub(before).div_duration_f64(now - sampled_at));
            }
            advice = advise_shard_count(&replicas, &busy_shares);
        }
        statuses.set_split_advice(advice);
        samples.push_back((now, times));
        sleep(LOAD_SAMPLE_INTERVAL).await;
    }
}

/// The number of shards to split into. `None` if a split would not help, or is running.
fn advise_shard_count(replicas: &Replicas, busy_shares: &[f64]) -> Option<u32> {
    let groups = replicas.shard_replicas();
    let led = groups.iter().filter(|group| group.is_leader()).map(|group| group.id() as usize);
    let nodes = replicas.raft().known_nodes().len();
    let shards = replicas.shard_count()?;
    let would_help = would_split_help(busy_shares, led, replicas.own_shards().len(), nodes);
    if would_help && replicas.active_split().is_none() { Some(2 * shards) } else { None }
}

/// Whether the loop of a group that this node leads is busy, while other loops have no shard to
/// lead. `busy` has the busy share of each loop of this node.
fn would_split_help(
    busy: &[f64],
    mut led_groups: impl Iterator<Item = usize>,
    shards: usize,
    nodes: usize,
) -> bool {
    let has_room = nodes > 1 || busy.iter().any(|share| *share < LOOP_BUSY_SHARE / 2.0);
    let is_busy = |group| busy[group % busy.len()] >= LOOP_BUSY_SHARE;
    has_room && shards < nodes * busy.len() && led_groups.any(is_busy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_helps_if_a_leaders_loop_is_busy_and_another_loop_has_no_shard() {
        for (busy, led, shards, nodes, helps) in [
            (&[0.1, 0.9, 0.1][..], &[1][..], 1, 1, true),
            (&[0.9], &[1], 1, 3, true),
            (&[0.9], &[1], 1, 1, false),
            (&[0.9], &[], 1, 3, false),
            (&[0.9], &[1], 4, 3, false),
            (&[0.9, 0.1], &[1], 1, 1, false),
            (&[0.9, 0.9], &[1], 1, 1, false),
            (&[], &[1], 1, 3, false),
        ] {
            let found = would_split_help(busy, led.iter().copied(), shards, nodes);
            assert_eq!(found, helps, "{busy:?} {led:?} {shards} {nodes}");
        }
    }
}
