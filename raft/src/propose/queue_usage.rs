//! Computes how much room commands take in the proposal queue.

use switchboard_engine::Command;

use crate::limits::COMMAND_OVERHEAD_BYTES;

/// The bounds of a proposal queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueBounds {
    pub(crate) commands_max: usize,
    pub(crate) bytes_max: usize,
}

/// Number and size of queued commands.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct QueueUsage {
    pub(crate) commands: usize,
    pub(crate) bytes: usize,
}

impl QueueUsage {
    pub(super) fn of(commands: &[Command]) -> Self {
        Self { commands: commands.len(), bytes: commands.iter().map(command_bytes).sum() }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.commands += other.commands;
        self.bytes += other.bytes;
    }

    pub(super) fn add_command(&mut self, command: &Command) {
        self.add(Self { commands: 1, bytes: command_bytes(command) });
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.commands = self.commands.saturating_sub(other.commands);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }

    pub(super) fn exceeds(&self, bounds: QueueBounds) -> bool {
        self.commands > bounds.commands_max || self.bytes > bounds.bytes_max
    }
}

/// Estimates the memory that a queued command holds.
fn command_bytes(command: &Command) -> usize {
    COMMAND_OVERHEAD_BYTES + command.encoded_len()
}
