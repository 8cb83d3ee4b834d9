//! Tests of one node on a simulated disk.

mod checkpoints;
mod faults;
mod imports;
mod node;
mod released;
mod support;
mod time;
