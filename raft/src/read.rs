//! Reads of a replica: how fresh they are, and how a caller requests a fresher read.
//!
//! A read on the leader first waits at a [`barrier`]. A read on a follower sees the state that the
//! follower has applied, and [`staleness`] says how old this state may be.

pub(crate) mod barrier;
pub(crate) mod staleness;
