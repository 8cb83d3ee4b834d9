//! Joins the reports of several nodes.

use std::collections::BTreeMap;

use switchboard_api::v1;

use super::{busiest::sum_busiest, slow_calls::keep_slowest};
use crate::limits::LOAD_ROWS_MAX;

pub(super) fn merge(reports: Vec<v1::LoadReport>) -> v1::LoadReport {
    let mut all = v1::LoadReport::default();
    for report in reports {
        all.requests = all.requests.saturating_add(report.requests);
        all.shards.extend(report.shards);
        all.keys.extend(report.keys);
        all.users.extend(report.users);
        all.clients.extend(report.clients);
        all.slow_calls.extend(report.slow_calls);
        all.silent_node_ids.extend(report.silent_node_ids);
    }
    v1::LoadReport {
        shards: merge_shards(all.shards),
        keys: merge_targets(all.keys),
        users: merge_targets(all.users),
        clients: merge_clients(&all.clients),
        slow_calls: keep_slowest(all.slow_calls),
        ..all
    }
}

fn merge_shards(loads: Vec<v1::ShardLoad>) -> Vec<v1::ShardLoad> {
    let mut sums = BTreeMap::new();
    for load in loads {
        let shard = load.shard;
        let sum = sums.entry(shard).or_insert(v1::ShardLoad { shard, ..Default::default() });
        sum.requests_per_second += load.requests_per_second;
        sum.requests = sum.requests.saturating_add(load.requests);
        // This is too much if the nodes have different busiest keys in the shard.
        sum.indivisible_requests =
            sum.indivisible_requests.saturating_add(load.indivisible_requests);
    }
    sums.into_values().collect()
}

fn merge_targets(targets: Vec<v1::BusyTarget>) -> Vec<v1::BusyTarget> {
    let counts = targets.into_iter().map(|it| ((it.target, it.shard), it.requests));
    let busiest = sum_busiest(counts, LOAD_ROWS_MAX).into_iter();
    busiest.map(|((target, shard), requests)| v1::BusyTarget { target, shard, requests }).collect()
}

fn merge_clients(parts: &[v1::BusyClient]) -> Vec<v1::BusyClient> {
    let counts = parts.iter().map(|part| (&part.client, part.requests));
    let mut clients = Vec::new();
    for (client, requests) in sum_busiest(counts, LOAD_ROWS_MAX) {
        let own_parts = parts.iter().filter(|part| part.client == *client);
        let connections = own_parts.filter_map(|part| part.busiest_connection.as_ref());
        let busiest_connection = connections.max_by_key(|it| it.requests).cloned();
        clients.push(v1::BusyClient { client: client.clone(), requests, busiest_connection });
    }
    clients
}
