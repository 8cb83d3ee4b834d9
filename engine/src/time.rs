//! Time: where it comes from, and how it becomes the time of the log (`docs/design/shard.md#time`).

mod clock;
pub(crate) mod dates;
mod suspends;
#[allow(missing_docs, reason = "only for the crates of this workspace")]
pub mod timekeeper;

pub use clock::{Clock, ManualClock, SystemClock};
pub use dates::{Calendar, CorrectDate};
pub use suspends::suspended_time;
