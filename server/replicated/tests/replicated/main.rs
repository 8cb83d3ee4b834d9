//! Clusters of copies in one process.

mod backup;
mod copies;
mod directory;
mod failover;
mod formation;
mod growth;
mod guest;
mod identity;
mod remote;
mod suite;
mod values;
