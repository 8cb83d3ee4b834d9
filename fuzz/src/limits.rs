//! Replaces the store's limits for its parser, which [`crate::resp_parser`] includes. These limits are
//! so small that short inputs exceed each of them.

pub(crate) const RESP_ARGUMENTS_MAX: usize = 32;
pub(crate) const RESP_LINE_BYTES_MAX: usize = 64;
pub(crate) const RESP_COMMAND_BYTES_MAX: usize = 320;
pub(crate) const RESP_SKIPPED_BYTES_MAX: usize = 1_024;
