//! Changes of the meta group's state.

use switchboard_engine::{Command, CommandStatus, Reply};
use switchboard_raft::Group;

use crate::error::PlacementError;

/// Commits commands together. Fails unless the first of them has taken effect.
pub(crate) async fn commit(meta: &Group, commands: Vec<Command>) -> Result<(), PlacementError> {
    let not_yet =
        |cause: String| PlacementError::NotYet(format!("placement not recorded: {cause}"));
    let pending = meta.propose(commands).map_err(|error| not_yet(error.to_string()))?;
    let replies = pending.await.map_err(|error| not_yet(error.to_string()))?;
    match replies.first() {
        Some(Reply::Done(CommandStatus::Ok)) => Ok(()),
        _ => Err(not_yet("it has changed meanwhile".to_owned())),
    }
}
