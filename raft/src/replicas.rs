//! Which nodes have replicas of a group, which of them vote, and which leads.

pub(crate) mod bootstrap;
pub(crate) mod disk_replacement;
pub(crate) mod leadership;
pub(crate) mod placement;
pub(crate) mod rebuild;
pub(crate) mod relief;
