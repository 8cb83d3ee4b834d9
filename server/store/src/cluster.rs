//! Cluster-wide operator requests.

mod backup;
mod bootstrap;
mod cells;
mod compare_replicas;
pub(crate) mod joining;
mod membership_updates;
mod nodes;
mod probe;
pub(crate) mod shards;
mod upgrade;
