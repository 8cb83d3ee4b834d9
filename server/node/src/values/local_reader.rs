//! Reads small values of the shards that this node leads, without any wait.

use std::{sync::Arc, time::Instant};

use switchboard_engine::{
    Value, ValueKind,
    internal::{ShardRange, ValueKey, planted::PlantedBug},
};
use switchboard_raft::{Group, shard_of};

use super::{
    NodeValues, is_expired,
    traffic::{AnsweredCalls, TrafficHistory},
};
use crate::cluster::replicas::Replicas;

/// Any replica answers a read of the Redis protocol, also without a lease.
const STALE_REDIS_READ: PlantedBug = PlantedBug("stale-redis-read");

/// Answers reads that need no waiting, on the caller's task. It checks the lease of each shard only
/// once, so use it only for requests that arrived before it was created.
pub struct LocalReader<'a> {
    replicas: &'a Replicas,
    shards: Arc<[Option<Arc<Group>>]>,
    /// The shards whose lease was checked, each with its clock. A clock is 0 until a read needs it.
    leased: Vec<(u32, u64)>,
    traffic: &'a TrafficHistory,
    created_at: Instant,
    answered: AnsweredCalls,
}

impl Drop for LocalReader<'_> {
    fn drop(&mut self) {
        if self.answered.reads > 0 {
            self.traffic.count_calls(self.answered, self.created_at.elapsed());
        }
    }
}

impl<'a> LocalReader<'a> {
    pub fn new(values: &'a NodeValues) -> Self {
        Self {
            replicas: &values.replicas,
            shards: values.replicas.shard_table(),
            leased: Vec::new(),
            traffic: &values.traffic,
            created_at: Instant::now(),
            answered: AnsweredCalls::default(),
        }
    }

    /// Reads a small value. Returns `None` if the read has to wait; the caller
    /// then uses [`NodeValues::get_values`].
    pub fn get(&mut self, key: &ValueKey) -> Option<Option<Value>> {
        let found = self.find(key)?;
        // The caller refuses other kinds on the usual way, where they are counted.
        if found.as_ref().is_none_or(|value| value.info().kind() == ValueKind::String) {
            self.answered.add_read(found.is_some());
        }
        Some(found)
    }

    fn find(&mut self, key: &ValueKey) -> Option<Option<Value>> {
        let shard = shard_of(self.replicas.route_value(key), self.shards.len().max(1) as u32);
        let group = self.shards.get(shard as usize)?.as_ref()?;
        let index = self.leased.iter().take_while(|(leased, _)| *leased != shard).count();
        if index == self.leased.len() {
            let range = ShardRange::new(shard, self.shards.len() as u32)?;
            let has_lease = group.has_lease() || STALE_REDIS_READ.is_planted();
            let can_read = has_lease && group.shard().range().covers(range);
            if !can_read {
                return None;
            }
            self.leased.push((shard, 0));
        }
        let Some(info) = group.shard().find_value(key) else {
            return group.owns_value(key).then_some(None);
        };
        let (_, now_ms) = &mut self.leased[index];
        if *now_ms == 0 && info.expires_at_ms().is_some() {
            *now_ms = group.known_time_ms()?;
        }
        info.into_small_value().ok().filter(|it| !is_expired(it.info(), *now_ms)).map(Some)
    }
}
