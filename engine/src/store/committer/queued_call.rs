//! A call that waits for its commit, and how such calls fill an entry.

use std::collections::VecDeque;

use futures_channel::oneshot;

use super::dropped_writes::CallResult;
use crate::{
    command::{Command, EntryBuilder, Reply},
    limits::ENTRY_HEAD_BYTES,
    log::Log,
    store::{StoreError, error::has_left_log_unchanged},
};

/// The commands of one call may be spread over several entries.
pub(super) struct QueuedCall {
    pub(super) commands: std::vec::IntoIter<Command>,
    pub(super) replies: Vec<Reply>,
    /// True if the call is refused unless the disk has more space than the reserve.
    pub(super) needs_space: bool,
    /// `None` for the call of the thread that commits.
    pub(super) caller: Option<oneshot::Sender<CallResult>>,
    /// For a batch, the number of its callers beyond the first.
    pub(super) further_callers: usize,
}

impl QueuedCall {
    pub(super) fn new(commands: Vec<Command>) -> Self {
        let replies = Vec::with_capacity(commands.len());
        Self {
            commands: commands.into_iter(),
            replies,
            needs_space: false,
            caller: None,
            further_callers: 0,
        }
    }

    /// Fails if any command is invalid. No entry would take that command.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        let checked = self.commands.as_slice().iter().try_for_each(Command::check);
        checked.map_err(|status| StoreError::Refused { status })
    }

    /// Sends the result to the caller, or puts it into `own` for the thread that commits.
    pub(super) fn finish(self, error: Option<StoreError>, own: &mut Option<CallResult>) {
        let result = match error {
            None => Ok(self.replies),
            // The call is committed up to the refused entry, so it gets the replies of that prefix.
            Some(error) if is_refusal(&error) && !self.replies.is_empty() => Ok(self.replies),
            Some(error) => Err(error),
        };
        match self.caller {
            // Sending fails if the caller has dropped its future.
            Some(caller) => _ = caller.send(result),
            None => *own = Some(result),
        }
    }
}

/// Takes the commands for one entry: at least one, because every valid command fits into an entry.
/// `counts` gets the number of commands of each call.
pub(super) fn take_entry(
    now_ms: u64,
    calls: &mut VecDeque<QueuedCall>,
    counts: &mut Vec<usize>,
    log: &Log,
) -> EntryBuilder {
    let first = calls.front().and_then(|call| call.commands.as_slice().first());
    let capacity = ENTRY_HEAD_BYTES + first.map_or(0, Command::encoded_len);
    let mut builder = EntryBuilder::with_capacity(now_ms, capacity);
    for call in calls {
        let mut count = 0;
        while let Some(command) = call.commands.as_slice().first()
            && builder.push(command).is_ok()
        {
            if is_read_later(command) {
                log.keep_recent_entries();
            }
            call.commands.next();
            count += 1;
        }
        if count > 0 {
            counts.push(count);
        }
        if call.commands.len() > 0 {
            break;
        }
    }
    builder
}

/// True for a message and for a large value, which are read from the log.
fn is_read_later(command: &Command) -> bool {
    command.message().is_some()
        || command.value_writes().iter().any(|write| write.large_value().is_some())
}

/// True if the log has refused an entry and is unchanged, so that the store can go on.
pub(super) fn is_refusal(error: &StoreError) -> bool {
    matches!(error, StoreError::Append(error) if has_left_log_unchanged(error))
}
