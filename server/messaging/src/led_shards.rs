//! Confirms once for a batch that this node leads the shards of its devices.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use switchboard_api::v1::ItemStatus;
use switchboard_engine::{DeviceId, GroupId};
use switchboard_node::Replicas;
use switchboard_raft::{Consistency, Group};
use tokio::time::timeout;
use tonic::Status;

use crate::{errors, limits};

/// The shards that this node is sure to lead, each with its date in Unix milliseconds.
pub(crate) struct LedShards<'a> {
    replicas: &'a Replicas,
    dates_ms: BTreeMap<GroupId, u64>,
}

impl<'a> LedShards<'a> {
    /// Waits until the shards of `devices` have applied all entries of earlier leaders. Fails if this
    /// node leads none of them.
    pub(crate) async fn confirm(
        replicas: &'a Replicas,
        devices: &[DeviceId],
    ) -> Result<Self, Status> {
        let groups = devices.iter().filter_map(|device| replicas.shard_for(&device.user));
        let groups: BTreeMap<_, _> = groups.map(|group| (group.id(), group)).collect();
        // A shard that has stalled must not delay the others.
        let wait_max =
            if groups.len() > 1 { limits::BATCH_BARRIER_WAIT_MAX } else { Duration::MAX };
        let mut confirmations = Vec::new();
        for group in groups.values() {
            confirmations.push(confirm_group(group, wait_max));
        }
        let confirmations = join_all(confirmations).await;
        let dates_ms: BTreeMap<_, _> = confirmations.iter().flatten().copied().collect();
        match confirmations.into_iter().find_map(Result::err) {
            Some(error) if dates_ms.is_empty() => Err(error),
            _ => Ok(Self { replicas, dates_ms }),
        }
    }

    pub(crate) fn contains(&self, group: &Group) -> bool {
        self.dates_ms.contains_key(&group.id())
    }

    /// The replica for a device, and the time at which a call was made `waited` ago.
    pub(crate) fn find(
        &self,
        device: &DeviceId,
        waited: Duration,
    ) -> Result<(Arc<Group>, u64), ItemStatus> {
        let group = self.replicas.shard_for(&device.user).filter(|it| it.owns(&device.user));
        let group = group.ok_or(ItemStatus::Unavailable)?;
        let now_ms = self.dates_ms.get(&group.id()).ok_or(ItemStatus::Unavailable)?;
        Ok((group, now_ms.saturating_sub(waited.as_millis() as u64)))
    }
}

/// Returns the id and the date of a group that this node leads.
async fn confirm_group(group: &Group, wait_max: Duration) -> Result<(GroupId, u64), Status> {
    match timeout(wait_max, group.barrier(Consistency::Lease)).await {
        Ok(Ok(_)) => Ok((group.id(), group.date_now_ms())),
        Ok(Err(error)) => Err(errors::from_barrier_error(&error)),
        Err(_) => Err(errors::no_leader_in_time()),
    }
}
