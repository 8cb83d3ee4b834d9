//! Limits the notices of a namespace to a quarter of the memory for values.
//!
//! A shard may grow into all free memory, so its own limit says nothing about that quarter. Each node
//! adds up its replicas instead, and marks the full namespaces in them. A leader puts the mark into
//! the writes that it proposes, so replicas agree even while their nodes know different figures.

use std::collections::BTreeMap;

use bytes::Bytes;
use switchboard_engine::internal::limits::NOTICE_MEMORY_DIVISOR;

use super::{memory_allowance::has_both_halves, replicas::Replicas};

/// For each namespace with a rule, how much of their limit its notices take on this node, in percent.
pub(crate) fn measure_notices(replicas: &Replicas) -> BTreeMap<Bytes, u64> {
    let mut totals = BTreeMap::<Bytes, u64>::new();
    for group in replicas.shard_replicas().iter().filter(|it| it.shard().has_expiry_rules()) {
        let copies = if has_both_halves(group) { 2 } else { 1 };
        for rule in group.shard().list_expiry_rules() {
            *totals.entry(rule.namespace).or_default() += rule.memory_bytes / copies;
        }
    }
    if totals.is_empty() {
        return totals;
    }
    let shard_bytes_max =
        replicas.memory_shares().total_bytes_max / replicas.own_shards().len().max(1) as u64;
    let node_bytes_max = shard_bytes_max.saturating_mul(replicas.local_shards().len() as u64);
    let bytes_max = (node_bytes_max / NOTICE_MEMORY_DIVISOR).max(1);
    let to_percent =
        |(namespace, bytes): (Bytes, u64)| (namespace, bytes.saturating_mul(100) / bytes_max);
    totals.into_iter().map(to_percent).collect()
}

/// Call it regularly, and after notices were deleted.
pub(crate) fn mark_full_namespaces(replicas: &Replicas) {
    let _marking = replicas.notice_marking.lock();
    let mut percents = measure_notices(replicas);
    percents.retain(|_, percent| *percent >= 100);
    for group in replicas.shard_replicas() {
        group.shard().mark_full_namespaces(percents.keys().cloned().collect());
    }
}
