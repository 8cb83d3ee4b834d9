//! Tests of one node on a simulated disk.

mod checkpoints;
mod faults;
mod imports;
mod node;
mod support;
mod time;
