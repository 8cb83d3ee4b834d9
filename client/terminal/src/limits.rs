//! Bounds of the chat in a terminal.

/// Lines or keys that a chat has read and not handled yet.
pub(crate) const QUEUED_INPUTS_MAX: usize = 256;
/// Earlier lines that the user of a chat can recall.
pub(crate) const RECALLED_LINES_MAX: usize = 1_000;
