//! A simulation of people and their devices over years. It checks that a tick never lies, and that
//! no removed device or unconfirmed key reads anything new.
//!
//! ```text
//!  history   what happens, chosen by a seed
//!  conversations   the same for everyday life, with a model of the result
//!  world     what people and operators can do ──▶ oracle: what they have seen
//!  device    the real runtime and protocol, on rows in memory
//!  server    the real engine, behind the rules of a gateway
//! ```
//! The seed decides all events. Keys are random, and do not change the course of a history.

#![forbid(unsafe_code)]

mod conversations;
mod device;
mod history;
mod oracle;
mod rows;
mod server;
mod world;

pub use conversations::run_conversation;
pub use device::DeviceIndex;
pub use history::run_history;
pub use oracle::Tally;
pub use server::PlantedBug;
pub use world::World;
