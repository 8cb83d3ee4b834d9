//! Tests of the append log through its public API, on real and simulated files.

mod basic;
mod corrupt;
mod crash;
mod full;
pub(crate) mod model;
mod recycle;
mod support;
