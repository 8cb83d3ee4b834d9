//! Notices when more shards would let the cluster use more cores.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use switchboard_api::v1;
use switchboard_node::{LoadMonitor, Replicas};
use switchboard_service::event_loops;
use tokio::time::{Instant, sleep};

use super::status::NodeStatuses;
use crate::limits::{LOAD_SAMPLE_INTERVAL, LOAD_SAMPLES, LOOP_BUSY_SHARE};

/// Raises and clears the alarm `split`. Does not return.
pub(crate) async fn watch_shard_load(
    replicas: Arc<Replicas>,
    load: Arc<LoadMonitor>,
    statuses: Arc<NodeStatuses>,
) {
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
            // The other nodes are asked only if their answers can change the advice.
            if advise_shard_count(&replicas, &busy_shares, &[]).is_some() {
                advice = advise_shard_count(&replicas, &busy_shares, &load.collect().await.shards);
            }
        }
        statuses.set_split_advice(advice);
        samples.push_back((now, times));
        sleep(LOAD_SAMPLE_INTERVAL).await;
    }
}

/// The number of shards to split into. `None` if a split would not help, has no room, or is running.
fn advise_shard_count(
    replicas: &Replicas,
    busy_shares: &[f64],
    loads: &[v1::ShardLoad],
) -> Option<u32> {
    let mut groups = replicas.local_shards();
    groups.retain(|(shard, group)| group.is_leader() && !has_hot_key(loads, *shard));
    let led = groups.iter().map(|(_, group)| group.id() as usize);
    let nodes = replicas.raft().known_nodes().len();
    let shards = replicas.shard_count()?;
    let would_help = would_split_help(busy_shares, led, replicas.own_shards().len(), nodes);
    let is_possible =
        replicas.active_split().is_none() && replicas.raft().split_memory().check(2).is_ok();
    (would_help && is_possible).then_some(2 * shards)
}

/// Whether one key, hash tag or user has half of the requests of `shard`, or of the whole cluster.
/// In the second case, its clients keep the loops busy, whichever shards those lead.
fn has_hot_key(loads: &[v1::ShardLoad], shard: u32) -> bool {
    let total: u64 = loads.iter().map(|load| load.requests).sum();
    loads.iter().any(|load| {
        let requests = if load.shard == shard { load.requests } else { total };
        2 * load.indivisible_requests >= requests
    })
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
    fn one_hot_key_gets_no_advice_to_split() {
        let load = |shard, requests, indivisible_requests| v1::ShardLoad {
            shard,
            requests,
            indivisible_requests,
            ..Default::default()
        };
        let hot_in_its_shard = [load(0, 100, 60), load(1, 100, 1)];
        assert!(has_hot_key(&hot_in_its_shard, 0) && !has_hot_key(&hot_in_its_shard, 1));
        assert!(has_hot_key(&[load(0, 1_000, 990), load(1, 100, 1)], 1));
        assert!(!has_hot_key(&[load(0, 1_000, 300)], 0));
        assert!(!has_hot_key(&[], 0), "no node has reported its load");
    }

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
