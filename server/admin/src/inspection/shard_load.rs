//! Notices when more shards would let the cluster use more cores.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use switchboard_node::Replicas;
use switchboard_service::event_loops;
use tokio::time::{Instant, sleep};

use super::status::NodeStatuses;
use crate::limits::{LOAD_SAMPLE_INTERVAL, LOAD_SAMPLES, LOOP_BUSY_SHARE};

/// Raises and clears the alarm `split`. Does not return.
pub(crate) async fn watch_shard_load(replicas: Arc<Replicas>, statuses: Arc<NodeStatuses>) {
    let mut samples = VecDeque::new();
    loop {
        let now = Instant::now();
        let times = event_loops::cpu_times().await;
        let first = (samples.len() == LOAD_SAMPLES).then(|| samples.pop_front()).flatten();
        let advice = first.and_then(|(at, before): (Instant, Vec<Duration>)| {
            let share = |(after, before): (&Duration, Duration)| {
                after.saturating_sub(before).div_duration_f64(now - at)
            };
            let busy: Vec<f64> = times.iter().zip(before).map(share).collect();
            let groups = replicas.shard_replicas();
            let led = groups.iter().filter(|it| it.is_leader()).map(|it| it.id() as usize);
            let nodes = replicas.raft().known_nodes().len();
            let shards = replicas.shard_count()?;
            would_split_help(&busy, led, replicas.own_shards().len(), nodes).then_some(2 * shards)
        });
        statuses.set_split_advice(advice.filter(|_| replicas.active_split().is_none()));
        samples.push_back((now, times));
        sleep(LOAD_SAMPLE_INTERVAL).await;
    }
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
