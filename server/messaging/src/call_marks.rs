//! Marks the commands of a call that has a `request_id`, so that each takes effect once.
//!
//! The id of a mark comes from the request's id and from the command, not from the item's place in
//! the request. A client or a node may divide a batch anew for each attempt.

use std::collections::HashMap;

use bytes::Bytes;
use switchboard_api::v1::ItemStatus;
use switchboard_engine::{
    CommandStatus,
    internal::{Command, MarkId},
};

use crate::errors;

/// Marks the commands of one attempt. Without an id, it leaves them as they are.
pub(crate) struct CallMarker {
    request_id: Option<Bytes>,
    /// How often each command has occurred so far, by the id of its first occurrence.
    occurrences: HashMap<MarkId, u32>,
}

impl CallMarker {
    pub(crate) fn new(request_id: Bytes) -> Self {
        let request_id = if request_id.is_empty() { None } else { Some(request_id) };
        Self { request_id, occurrences: HashMap::new() }
    }

    pub(crate) fn mark(&mut self, command: Command) -> Command {
        match self.next_id(&command) {
            Some(id) => command.with_mark(id),
            None => command,
        }
    }

    /// Gives `substitute` the mark of `command`. Attempts that choose different substitutes then still
    /// exclude each other.
    pub(crate) fn substitute(&mut self, command: &Command, substitute: Command) -> Command {
        match self.next_id(command) {
            Some(id) => substitute.with_mark(id),
            None => substitute,
        }
    }

    /// For a command that the leader answers with `status` instead of running it. Returns what to
    /// propose, so that no other attempt runs the command either. If an earlier attempt has run the
    /// command, the caller gets that attempt's reply.
    ///
    /// # Errors
    /// `status` itself, if the call has no marks.
    pub(crate) fn answer(
        &mut self,
        command: Command,
        status: CommandStatus,
    ) -> Result<Command, ItemStatus> {
        match self.next_id(&command) {
            Some(id) => Ok(command.answered_with(id, status)),
            None => Err(errors::item_status(status)),
        }
    }

    fn next_id(&mut self, command: &Command) -> Option<MarkId> {
        let request_id = self.request_id.as_ref()?;
        // An invalid command cannot be encoded, and is refused in every attempt.
        command.check().ok()?;
        let first = MarkId::of_call(request_id, command, 0);
        let count = self.occurrences.entry(first).or_default();
        *count += 1;
        Some(if *count == 1 { first } else { MarkId::of_call(request_id, command, *count - 1) })
    }
}
