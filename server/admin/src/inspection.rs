//! Reports on nodes and replicas. Nothing here changes the cluster.

pub(crate) mod backup_schedule;
pub(crate) mod comparison;
pub(crate) mod mailbox_search;

pub(crate) mod probe;
pub(crate) mod rebalance_advice;
pub(crate) mod shard_load;
mod snapshot_alarm;
pub(crate) mod status;
