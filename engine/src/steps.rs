//! The values as the leader's executor sees them (`docs/design/shard.md#steps`). This module has no stable API.
//!
//! ```text
//!  a step reads   its own effects ─▶ the open round ─▶ the sealed round ─▶ the applied state
//! ```
//! A *step* is a command, a transaction or a script. A *round* has the steps that one command of the log
//! commits. While the sealed round is being committed, further steps join the open one.

mod effects;
mod values;

pub use self::{
    effects::{PendingEffects, PendingRounds},
    values::{NOT_ABSENT, StepContext, StepHalt, StepValues},
};
pub use crate::{
    command::step_effects::{NewStoredReplies, OriginId},
    state::StoredReplies,
};
use crate::{shard::Shard, value::ValueKey};

#[must_use]
pub fn find_stored_replies(shard: &Shard, origin: &OriginId) -> StoredReplies {
    let info = shard.peek_value(&ValueKey::of_stored_replies(origin));
    StoredReplies::read(info.as_ref().map(|info| &info.0))
}
