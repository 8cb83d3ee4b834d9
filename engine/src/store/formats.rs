//! The format of an embedded store.
//!
//! | the store | gets |
//! |---|---|
//! | is new | the newest format |
//! | is older than [`FORMAT_OLDEST_SERVED`] | that format when it is opened for writing; on a full disk, before its first write |
//! | has that format | the newest one at the first write that needs it. Until then, the release before opens it |

use super::Store;
use crate::{
    command::{ClaimWithToken, Command, DeviceId, PRIMARY_DEVICE},
    format::{
        FORMAT_DEADLINES, FORMAT_KEPT_EXPIRIES, FORMAT_OLDEST, FORMAT_OLDEST_SERVED,
        FORMAT_RESUMED_TABS, FORMAT_UNUSED_PRIMARY, FORMAT_USER_TOKENS,
    },
    shard::Shard,
};

/// The format that a store must have before it commits `command`.
pub(super) fn needed_format(command: &Command, shard: &Shard) -> u32 {
    match command {
        Command::Init(_) | Command::RequireFormat(_) => FORMAT_OLDEST,
        Command::ClaimWithUserToken(_) | Command::ClaimSharedWithUserToken(_) => FORMAT_USER_TOKENS,
        Command::SetExpiryRule(_) | Command::AckNotices(_) => FORMAT_KEPT_EXPIRIES,
        Command::EnqueueWithDeadline(_) => FORMAT_DEADLINES,
        // The end of a tab must find the format in which it can be resumed.
        Command::ClaimShared(_) | Command::ResumeTab(_) => FORMAT_RESUMED_TABS,
        Command::Claim(claim) | Command::ClaimWithToken(ClaimWithToken { claim, .. })
            if lacks_format_for_mark(&claim.device, shard) =>
        {
            FORMAT_UNUSED_PRIMARY
        }
        _ => FORMAT_OLDEST_SERVED,
    }
}

/// True if a later format would mark the primary device as unused at a claim of `device`.
fn lacks_format_for_mark(device: &DeviceId, shard: &Shard) -> bool {
    device.device != PRIMARY_DEVICE
        && shard.format() < FORMAT_UNUSED_PRIMARY
        && !shard.has_used_device(&device.user)
}

/// The format that a store has now.
#[must_use]
pub fn store_format(store: &Store) -> u32 {
    store.shard.format()
}
